//! An update rebuilds only what it touches, and yet leaves nothing for a whole comparison to do.

use std::{net::IpAddr, process::Command, sync::Arc};

use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};

use super::{TestHost, peer};
use crate::{
    AccessPolicy, Algorithm, Endpoint, HostAccess, Interface, Keyring, NetNs, Network, Phase,
    Protocol, PublishOn, PublishedPort, Service, State, Vni, Workload, driver::check::create_netns,
    model::topology::Topology,
};

#[test(namespaces, programs("ip"))]
fn a_whole_comparison_finds_nothing_to_do_after_random_updates() {
    let seed = std::env::var("SEED").map_or(1, |seed| seed.parse().unwrap());
    let mut host = TestHost::new();
    let mut updates = RandomUpdates::new(seed);

    for round in 0..12 {
        let mut history = Vec::new();
        for _ in 0..6 {
            for _ in 0..updates.rng.random_range(1..4) {
                history.push(updates.apply_one(&mut host.state));
            }

            let comparisons = host.reconciler.rules.comparisons;
            let before = host.reconciler.applied().cloned().unwrap();
            host.sync();

            let has_compared = host.reconciler.rules.comparisons > comparisons;
            let may_compare = changes_existing_link(&before.topology, &host.desired().topology);
            assert!(
                !has_compared || may_compare,
                "seed {seed}, round {round}: {history:?}"
            );
            history.push("pass".to_owned());
        }
        assert_eq!(
            host.compare().changes,
            0,
            "seed {seed}, round {round}: {history:?}"
        );
    }
}

#[test(namespaces)]
fn a_job_takes_as_much_work_beside_many_workloads_and_networks_as_beside_few() {
    let mut host = TestHost::new();

    let [few, many] = [11..13, 13..40].map(|numbers| {
        for number in numbers {
            host.state
                .set_network(number.to_string(), network(number, number % 2 == 0))
                .unwrap();
            start_job(&mut host.state, number);
        }
        host.sync();

        let steps: [&dyn Fn(&mut State); 4] = [
            &|state| state.set_network("10", network(10, true)).unwrap(),
            &|state| start_job(state, 10),
            &|state| {
                state.remove_endpoint("10", "10");
                state.remove_workload("10");
            },
            &|state| state.remove_network("10"),
        ];
        steps.map(|step| {
            let built = host.reconciler.rules.built_fragments();
            step(&mut host.state);
            (
                host.sync().changes,
                host.reconciler.rules.built_fragments() - built,
            )
        })
    });

    assert!(few.iter().all(|(changes, _)| *changes > 0), "{few:?}");
    assert_eq!(many, few);
}

/// A set with a fixed size has room for 256 elements at first, and each network is an element of several.
#[test(namespaces)]
fn a_set_that_outgrows_its_size_needs_no_whole_comparison() {
    let mut host = TestHost::new();
    let comparisons = host.reconciler.rules.comparisons;

    for number in 0..260_u16 {
        let [high, low] = number.to_be_bytes();
        let subnet = format!("10.{}.{low}.0/24", 1 + high).parse().unwrap();
        let mut network = network(10, true);
        (network.vni, network.subnets) =
            (Vni::new(5000 + u32::from(number)).unwrap(), vec![subnet]);
        host.state
            .set_network(format!("n{number}"), network)
            .unwrap();
    }
    host.sync();

    assert_eq!(host.reconciler.rules.comparisons, comparisons);
    assert_eq!(host.compare().changes, 0);
}

/// Whether a gateway link gets or loses the addresses for published ports or for IPv6. Links are only added and
/// deleted without reading them.
fn changes_existing_link(before: &Topology, after: &Topology) -> bool {
    before.namespaces.iter().any(|(inode, old)| {
        let new = after.namespaces.get(inode);
        new.is_some_and(|new| {
            old.has_published_ports() != new.has_published_ports() || old.ipv6 != new.ipv6
        })
    })
}

/// Attaches a workload with a policy and a host port to the network with this number.
fn start_job(state: &mut State, number: u8) {
    let id = number.to_string();
    let interface = Interface::new(id.as_str(), address(number, 2));
    state
        .set_endpoint(id.as_str(), Endpoint::new("1", interface.clone()))
        .unwrap();

    let policy = AccessPolicy::default().allow_to("203.0.113.1:7".parse().unwrap());
    let mut workload = Workload::new(create_netns().unwrap(), [interface]);
    workload.access = Some(policy.publish_from("192.0.2.9".parse().unwrap()));
    workload.host_ports.push(PublishedPort::new(
        Protocol::Tcp,
        7000 + u16::from(number),
        80,
    ));
    state.set_workload(id, workload).unwrap();
}

fn network(number: u8, is_encrypted: bool) -> Network {
    let vni = Vni::new(4096 + u32::from(number)).unwrap();
    let mut network = Network::new(vni, format!("10.0.{number}.0/24").parse().unwrap());
    network.keys = is_encrypted.then(|| Keyring::new(Algorithm::Aes128Gcm, 1, &[7; 16]).unwrap());
    network
}

fn address(network: u8, last: u8) -> IpAddr {
    [10, 0, network, last].into()
}

/// Changes a few objects of each kind, so that they often meet. The state refuses some of the changes.
struct RandomUpdates {
    rng: StdRng,
    /// Fewer than there are workloads, so that some share one.
    namespaces: Vec<Arc<NetNs>>,
}

impl RandomUpdates {
    fn new(seed: u64) -> Self {
        for number in TAPS {
            let added = Command::new("ip")
                .args(["tuntap", "add", &format!("tap{number}"), "mode", "tap"])
                .status();
            assert!(added.unwrap().success());
        }
        Self {
            rng: StdRng::seed_from_u64(seed),
            namespaces: (0..4).map(|_| create_netns().unwrap()).collect(),
        }
    }

    /// Returns a description of the update.
    fn apply_one(&mut self, state: &mut State) -> String {
        let network_number = self.rng.random_range(4..8);
        let service = self.rng.random_range(0..2);
        let host = self.rng.random_range(3..5);
        let workload = self.rng.random_range(20..=27);

        match self.rng.random_range(0..24) {
            0 => {
                state.remove_network(network_number.to_string());
                format!("remove network {network_number}")
            }
            1..4 => {
                let network = network(network_number, network_number % 2 == 0);
                state
                    .set_network(network_number.to_string(), network)
                    .unwrap();
                format!("network {network_number}")
            }
            4 => {
                state.remove_host(host.to_string());
                format!("remove host {host}")
            }
            5..7 => {
                let mut peer = peer(host);
                peer.is_down = self.rng.random_bool(0.2);
                state.set_host(host.to_string(), peer);
                format!("host {host}")
            }
            7 => {
                state.remove_service(format!("s{service}"));
                format!("remove service {service}")
            }
            8..10 => self.set_service(state, service),
            10..14 => self.set_remote_endpoint(state, host),
            14..17 => {
                remove_endpoints(state, workload);
                state.remove_workload(workload.to_string());
                format!("remove workload {workload}")
            }
            _ => self.set_workload(state, workload),
        }
    }

    fn set_service(&mut self, state: &mut State, number: u8) -> String {
        let network = self.rng.random_range(1..8);
        let mut service = Service::new(format!("s{number}"))
            .with_vip(network.to_string(), address(network, 110 + number))
            .with_port(Protocol::Tcp, self.port(), 80);
        service.access = self.policy();
        service.publish_on = self.rng.random_bool(0.3).then(on_uplink);

        state.set_service(format!("s{number}"), service);
        format!("service {number}")
    }

    fn set_remote_endpoint(&mut self, state: &mut State, host: u8) -> String {
        let number = self.rng.random_range(40..43);
        let network = self.rng.random_range(0..8);
        if self.rng.random_bool(0.25) {
            remove_endpoints(state, number);
            return format!("remove endpoints {number}");
        }

        let interface = Interface::new(network.to_string(), address(network, number));
        let mut endpoint = Endpoint::new(host.to_string(), interface);
        endpoint.service = self.service();
        endpoint.phase = *[Phase::Starting, Phase::Ready, Phase::Draining]
            .choose(&mut self.rng)
            .unwrap();
        let outcome = state.set_endpoint(number.to_string(), endpoint);
        format!("endpoint {number} in {network} on {host}: {outcome:?}")
    }

    /// A workload that exists keeps its interfaces, and changes everything else in place.
    fn set_workload(&mut self, state: &mut State, number: u8) -> String {
        let id = number.to_string();
        let present = state.workload(id.as_str()).cloned();
        let mut workload = present.unwrap_or_else(|| self.new_workload(state, number));

        workload.access = self.rng.random_bool(0.7).then(|| self.policy());
        workload.is_guarded = self.rng.random_bool(0.5);
        workload.host_ports.clear();
        workload.publish_on.clear();
        if number.is_multiple_of(3) {
            let port = PublishedPort::new(Protocol::Tcp, self.port(), 80);
            workload
                .publish_on
                .extend(self.rng.random_bool(0.3).then(|| (port.key(), on_uplink())));
            workload.host_ports.push(port);
        }

        let outcome = state.set_workload(id.as_str(), workload.clone());
        for interface in workload.interfaces.iter().filter(|_| outcome.is_ok()) {
            let mut endpoint = Endpoint::new("1", interface.clone());
            endpoint.service.clone_from(&workload.service);
            drop(state.set_endpoint(id.as_str(), endpoint));
        }
        let networks = Vec::from_iter(
            workload
                .interfaces
                .iter()
                .map(|interface| &interface.network),
        );
        format!(
            "workload {number} in {:?} and {networks:?}: {outcome:?}",
            workload.netns()
        )
    }

    fn new_workload(&mut self, state: &State, number: u8) -> Workload {
        let overlays = state
            .networks()
            .filter(|(_, network)| !network.is_ingress());
        let overlays = Vec::from_iter(overlays.map(|(id, _)| id.as_str().parse::<u8>().unwrap()));
        let mut networks = vec![*overlays.choose(&mut self.rng).unwrap()];
        networks.extend(self.rng.random_bool(0.3).then_some(0));
        let interfaces = networks
            .iter()
            .map(|network| Interface::new(network.to_string(), address(*network, number)));

        if TAPS.contains(&number) {
            return Workload::tap(format!("tap{number}").parse().unwrap(), interfaces);
        }
        let netns = Arc::clone(self.namespaces.choose(&mut self.rng).unwrap());
        let mut workload = Workload::new(netns, interfaces);
        workload.interface_names.insert(
            networks[0].to_string().into(),
            format!("net{number}").parse().unwrap(),
        );
        workload.service = self.service();
        if self.rng.random_bool(0.3) {
            workload.host_access = HostAccess::Addresses;
        }
        workload
    }

    fn policy(&mut self) -> AccessPolicy {
        let mut policy = AccessPolicy::default();
        policy.allow_from = self
            .list(&["none", "s0", "s1:80, web"])
            .map(|list| list.parse().unwrap());
        policy.allow_to = self
            .list(&["none", "internet", "192.0.2.9:7"])
            .map(|list| list.parse().unwrap());
        policy.publish_from = self
            .list(&["none", "192.0.2.9"])
            .map(|list| list.parse().unwrap());
        policy.is_audit = self.rng.random_bool(0.2);
        policy
    }

    fn list(&mut self, lists: &[&'static str]) -> Option<&'static str> {
        let list = lists.choose(&mut self.rng).copied();
        list.filter(|_| self.rng.random_bool(0.5))
    }

    fn service(&mut self) -> Option<crate::ServiceId> {
        self.list(&["s0", "s1", "web"]).map(Into::into)
    }

    /// Services and workloads draw from the same ports, so that they sometimes conflict.
    fn port(&mut self) -> u16 {
        self.rng.random_range(7000..7006)
    }
}

fn remove_endpoints(state: &mut State, workload: u8) {
    for network in 0..8 {
        state.remove_endpoint(workload.to_string(), network.to_string());
    }
}

fn on_uplink() -> PublishOn {
    PublishOn {
        interfaces: ["eth1".to_owned()].into(),
        networks: [].into(),
    }
}

/// The workloads that are virtual machines.
const TAPS: [u8; 2] = [26, 27];
