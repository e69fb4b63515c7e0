use nix::sys::resource::{Resource, getrlimit, setrlimit};
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::*;
use crate::{Endpoint, Interface, Phase, Protocol, Vni, Workload, model::gateway::GatewayBridge};

/// The tables are changed entry by entry. They must not depend on the order of the changes.
#[test(slow)]
fn the_tables_after_random_changes_are_those_of_a_new_state() {
    for seed in 0..50 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut state = empty_state();
        let mut replaced = empty_state();

        for step in 0..200 {
            change(&mut state, &mut rng);
            state.finish_update();
            let expected = (state.tables(), contradictions(&state));
            let new = copy(&state);
            assert_eq!(
                (new.tables(), contradictions(&new)),
                expected,
                "seed {seed}, step {step}"
            );

            // A replacement gives the same result, whatever was described before.
            match replaced.replaced_by(state.description()) {
                Ok(next) => replaced = next,
                Err(error) => {
                    let refusals = error.refusals.iter().map(ToString::to_string);
                    assert_eq!(
                        Vec::from_iter(refusals),
                        expected.1,
                        "seed {seed}, step {step}"
                    );
                    continue;
                }
            }
            assert_eq!(
                (replaced.tables(), Vec::new()),
                expected,
                "seed {seed}, step {step}"
            );
        }
        assert!(state.versions().latest() > 0);
    }
}

#[test]
fn a_change_of_an_endpoint_changes_neither_the_topology_nor_other_services() {
    let mut state = empty_state();
    state.set_network("0", network(0, true)).unwrap();
    state.set_host("1", Host::new([192, 0, 2, 1].into()));
    for number in 0..1000_u16 {
        let service = Service::new("web").with_port(Protocol::Tcp, number, 80);
        state.set_service(number.to_string(), service);

        let interface = Interface::new("0", [10, 0, 0, 9].into());
        let endpoint = Endpoint::new("1", interface).member_of(number.to_string());
        state.set_endpoint(number.to_string(), endpoint).unwrap();
    }
    state.finish_update();
    let before = state.tables();
    let version = state.versions().latest();

    state.remove_endpoint("7", "0");
    assert_eq!(state.changed_ports.len(), 1);
    state.finish_update();

    assert_eq!(before.ports.changed_keys(&state.tables().ports).len(), 1);
    assert_eq!(state.versions().latest(), version);
}

#[test]
fn a_service_without_members_keeps_its_names_from_hostnames() {
    use overlay_lb::swarm::dns::{Answer, Kind, Question, answer};

    let id = NetworkId::from("1");
    let mut service = Service::new("db");
    service.aliases.insert(id.clone(), vec!["sql".into()]);
    let mut impostor = Endpoint::new("0", Interface::new("1", [10, 0, 1, 9].into()));
    impostor.hostnames = vec!["db".into(), "sql".into()];
    let resolved = |state: &State| {
        let views = [&state.networks[&id].view];
        ["db", "sql"].map(|name| answer(&views, Question::new(name, Kind::A)) != Answer::NxDomain)
    };

    let mut state = empty_state();
    state.set_host("0", Host::new([192, 0, 2, 1].into()));
    state.set_service("s", service.clone());
    state.set_network("1", network(1, false)).unwrap();
    state.set_endpoint("w", impostor).unwrap();
    assert_eq!(resolved(&state), [false, false]);

    state.remove_service("s");
    assert_eq!(resolved(&state), [true, true]);
    state.set_service("s", service);
    assert_eq!(resolved(&state), [false, false]);
}

#[test(slow, namespaces)]
fn a_full_gateway_bridge_refuses_only_the_workloads_that_need_another_port() {
    let mut state = empty_state();
    let mut internal = network(1, false);
    internal.kind = crate::NetworkKind::Internal;
    state.set_network("internal", internal).unwrap();
    let new_netns = || Arc::new(NetNs::create().unwrap());

    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, most, most).unwrap();
    for number in 0..GatewayBridge::MAX_NAMESPACES {
        state
            .set_workload(number.to_string(), Workload::new(new_netns(), []))
            .unwrap();
    }
    let refused = state.set_workload("late", Workload::new(new_netns(), []));
    assert!(matches!(
        refused,
        Err(UpdateError::HostFull { limit: 1021 })
    ));

    let shared = Arc::clone(state.workload("0").unwrap().netns().unwrap());
    state
        .set_workload("sidecar", Workload::new(shared, []))
        .unwrap();
    state
        .set_workload("1", Workload::new(new_netns(), []))
        .unwrap();

    let interface = Interface::new("internal", [10, 0, 1, 5].into());
    let mut isolated = Workload::new(new_netns(), [interface]);
    state.set_workload("isolated", isolated.clone()).unwrap();
    isolated.host_ports = vec![crate::PublishedPort::new(Protocol::Tcp, 8080, 80)];
    assert!(state.set_workload("isolated", isolated.clone()).is_err());

    state.remove_workload("2");
    state.set_workload("isolated", isolated).unwrap();
}

fn contradictions(state: &State) -> Vec<String> {
    state
        .contradictions()
        .map(|contradiction| contradiction.to_string())
        .collect()
}

fn empty_state() -> State {
    let gateway = GatewayAddresses::new(GatewayBridge::DEFAULT_ADDRESS, &[]);
    State::new("0".into(), NetNs::current().unwrap(), true, gateway)
}

fn network(number: u8, is_ingress: bool) -> Network {
    let vni = Vni::new(number.into()).unwrap();
    let subnet = format!("10.0.{number}.0/24").parse().unwrap();
    if is_ingress {
        Network::ingress(vni, subnet)
    } else {
        Network::new(vni, subnet)
    }
}

/// Makes one change to one of three objects of a kind. Some changes are refused.
fn change(state: &mut State, rng: &mut StdRng) {
    let number: u8 = rng.random_range(0..3);
    let other: u8 = rng.random_range(0..3);
    let id = number.to_string();

    match rng.random_range(0..30) {
        0 => state.remove_host(id),
        1 => state.remove_network(id),
        2 => state.remove_service(id),
        3..6 => state.remove_endpoint(id, other.to_string()),
        6..10 => state.set_host(id, Host::new([192, 0, other, number].into())),
        10..14 => drop(state.set_network(id, network(number, other == 0))),
        14..18 => {
            let service = Service::new(&id)
                .with_vip(other.to_string(), [10, 0, other, 100 + number].into())
                .with_port(Protocol::Tcp, rng.random_range(80..83), 80);
            state.set_service(id, service);
        }
        _ => {
            let interface = Interface::new(other.to_string(), [10, 0, other, 1 + number].into());
            let mut endpoint = Endpoint::new(rng.random_range(0..3).to_string(), interface)
                .member_of(rng.random_range(0..3).to_string());
            let phases = [Phase::Starting, Phase::Ready, Phase::Draining, Phase::Gone];
            endpoint.phase = phases[rng.random_range(0..4)];
            drop(state.set_endpoint(id, endpoint));
        }
    }
}

fn copy(state: &State) -> State {
    let mut copy = empty_state();
    for (id, host) in state.hosts() {
        copy.set_host(id, host.clone());
    }
    for (id, network) in state.networks() {
        copy.set_network(id, network.clone()).unwrap();
    }
    for (id, service) in state.services() {
        copy.set_service(id, service.clone());
    }
    for (id, endpoint) in state.endpoints() {
        copy.set_endpoint(id, endpoint.clone()).unwrap();
    }

    copy.finish_update();
    copy
}
