//! Virtual IPs, published ports and names from the same tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use overlay_lb::swarm::dns::{Answer, Kind, Question, answer};
use overlay_lb::swarm::{Endpoint, Phase, PublishedPort, ServicePolicy, View};
use overlay_lb::{Protocol, swarm::PortKey};
use proptest::prelude::*;

proptest! {
    #[test]
    fn the_order_of_records_does_not_matter(tasks in tasks().prop_shuffle()) {
        let mut sorted = tasks.clone();
        sorted.sort();
        let (view, other) = (View::new(tasks.clone()), View::new(sorted.into_iter().chain(tasks)));
        prop_assert_eq!(view, other);
    }

    #[test]
    fn a_view_that_is_changed_task_by_task_equals_a_new_one(before in tasks(), changes in tasks()) {
        let mut view = View::new(before.clone());
        let mut tasks: BTreeMap<String, Endpoint> = view.endpoints().map(|task| (task.id.clone(), task.clone())).collect();
        for task in changes {
            prop_assert_eq!(view.insert(task.clone()), tasks.insert(task.id.clone(), task));
            tasks.retain(|_, task| task.phase != Phase::Gone);
            tasks = View::new(tasks.into_values()).endpoints().map(|task| (task.id.clone(), task.clone())).collect();
            prop_assert_eq!(&view, &View::new(tasks.values().cloned()));
        }
        for id in tasks.keys() {
            prop_assert!(view.remove(id).is_some() && view.remove(id).is_none());
        }
        prop_assert_eq!(view, View::default());
    }

    #[test]
    fn only_ready_tasks_get_new_flows(tasks in tasks()) {
        let view = View::new(tasks);
        let ready: BTreeSet<IpAddr> =
            view.endpoints().filter(|task| task.takes_new_flows()).flat_map(|task| task.addresses.clone()).collect();
        for vip in view.vips() {
            prop_assert!(view.virtual_ip(vip).unwrap().slots.iter().all(|addr| ready.contains(addr)));
        }
        let claimed: BTreeSet<IpAddr> = view.endpoints().flat_map(|task| task.vips.iter().copied()).collect();
        prop_assert_eq!(view.vips().collect::<BTreeSet<_>>(), claimed, "each VIP is listed");
        let discoverable: BTreeSet<IpAddr> =
            view.endpoints().filter(|task| task.is_discoverable()).flat_map(|task| task.addresses.clone()).collect();
        for task in view.endpoints() {
            let name = format!("tasks.{}", task.service_name);
            if let Answer::Addresses { addrs, .. } = answer(&[&view], Question::new(&name, Kind::A)) {
                prop_assert!(addrs.iter().all(|addr| discoverable.contains(addr)));
            }
        }
    }

    #[test]
    fn a_port_is_served_by_the_ready_tasks_or_else_the_draining_ones(tasks in tasks()) {
        let view = View::new(tasks);
        for port in view.ports() {
            let table = view.port_table(port).unwrap();
            let target = |task: &Endpoint| task.ports.iter().filter(|published| published.key() == port).map(|port| port.target).min();
            let in_phase = |phase| -> Vec<(String, u16)> {
                view.endpoints()
                    .filter(|task| task.service_id == table.service && task.phase == phase)
                    .filter_map(|task| Some((task.id.clone(), target(task)?)))
                    .collect()
            };

            let ready = in_phase(Phase::Ready);
            let expected = if ready.is_empty() { in_phase(Phase::Draining) } else { ready };
            prop_assert_eq!(table.slots(|task| Some((task.id.clone(), task.port))), expected);
        }
    }

    #[test]
    fn an_ended_task_does_not_return(tasks in tasks(), index in any::<prop::sample::Index>()) {
        prop_assume!(!tasks.is_empty());
        let mut tasks = tasks;
        let ended = Endpoint::new(index.get(&tasks).id.clone(), "n1", Phase::Gone);
        tasks.push(ended.clone());
        prop_assert!(View::new(tasks).endpoints().all(|task| task.id != ended.id));
    }

    #[test]
    fn any_name_can_be_asked_for(tasks in tasks(), name in "\\PC{0,300}|[0-9a-f.]{0,80}(.ip6.arpa|.in-addr.arpa)|_?[a-z]{0,3}\\._tcp\\.[a-c.]{0,4}", rotation: u64) {
        let view = View::new(tasks).named("net");
        for kind in [Kind::A, Kind::Aaaa, Kind::Ptr, Kind::Srv, Kind::Other] {
            let _ = answer(&[&view, &view], Question::new(&name, kind).with_stack("a").with_rotation(rotation));
        }
    }
}

#[test]
fn a_vip_without_a_ready_task_refuses() {
    let mut web = task(1, "web");
    web.phase = Phase::Draining;
    let vip = web.vips[0];
    assert!(View::new([web]).virtual_ip(vip).unwrap().slots.is_empty());
    assert_eq!(View::new([]).virtual_ip(vip), None);
}

#[test]
fn a_vip_leads_to_addresses_of_its_own_family() {
    let mut web = task(1, "web");
    web.addresses.push("fd00::3".parse().unwrap());
    web.vips.push("fd00::2".parse().unwrap());
    let view = View::new([web.clone()]);
    for (vip, addr) in web.vips.into_iter().zip(web.addresses) {
        assert_eq!(view.virtual_ip(vip).unwrap().backends, [addr]);
    }
}

#[test]
fn with_affinity_a_task_has_the_same_slots_at_its_vip_and_its_ports() {
    let view = View::new((0..4).map(|index| {
        let mut task = task(index, "web");
        task.policy = ServicePolicy::ClientAddress;
        task.ports = vec![PublishedPort::new(Protocol::Tcp, 8080, 80)];
        task
    }));

    let vip = view.virtual_ip(view.vips().next().unwrap()).unwrap();
    let port = view.port_table(PortKey::new(Protocol::Tcp, 8080)).unwrap();
    assert_eq!(vip.slots.len(), 1024);
    assert_eq!(port.slots(|task| Some(task.addresses[0])), vip.slots);
}

#[test]
fn a_port_whose_tasks_start_is_known_and_refuses() {
    let mut web = task(1, "web");
    web.phase = Phase::Starting;
    web.ports = vec![PublishedPort::new(Protocol::Udp, 53, 53)];
    let table = View::new([web]).port_table(PortKey::new(Protocol::Udp, 53));
    assert!(table.unwrap().serving.is_empty());
}

#[test]
fn what_two_services_claim_stays_with_the_one_that_works() {
    let (mut blue, mut green) = (task(1, "blue"), task(2, "green"));
    blue.phase = Phase::Starting;
    green.vips = blue.vips.clone();
    for both in [&mut blue, &mut green] {
        both.ports = vec![PublishedPort::new(Protocol::Tcp, 80, 80)];
    }
    let vip = blue.vips[0];
    let view = View::new([blue, green.clone()]);
    assert_eq!(view.virtual_ip(vip).unwrap().backends, green.addresses);
    assert_eq!(
        view.port_table(PortKey::new(Protocol::Tcp, 80))
            .unwrap()
            .service,
        "id-green"
    );
}

#[test]
fn protocols_have_names() {
    for protocol in [Protocol::Tcp, Protocol::Udp, Protocol::Sctp] {
        assert_eq!(protocol.to_string().parse(), Ok(protocol));
    }
    assert!("TCP".parse::<Protocol>().is_err());
}

fn task(index: u8, service: &str) -> Endpoint {
    let mut task = Endpoint::new(
        format!("{service}-{index}"),
        format!("n{}", index % 4),
        Phase::Ready,
    );
    task.service_id = format!("id-{service}");
    task.service_name = service.into();
    task.container_name = format!("{service}.{index}.x");
    task.addresses = vec![IpAddr::from([
        10,
        0,
        u8::try_from(service.len()).unwrap(),
        index,
    ])];
    task.vips = vec![IpAddr::from([
        10,
        0,
        u8::try_from(service.len()).unwrap(),
        200,
    ])];
    task
}

fn tasks() -> impl Strategy<Value = Vec<Endpoint>> {
    let phase = prop_oneof![
        1 => Just(Phase::Starting),
        1 => Just(Phase::Discoverable),
        3 => Just(Phase::Ready),
        1 => Just(Phase::Draining),
        1 => Just(Phase::Gone)
    ];
    let port = (8080_u16..8083, 80_u16..82);
    let port =
        port.prop_map(|(published, target)| PublishedPort::new(Protocol::Tcp, published, target));
    let service = prop::sample::select(vec!["a", "bb", "ccc"]);
    let drawn = (
        0u8..12,
        service,
        phase,
        prop::collection::vec(port, 0..4),
        any::<bool>(),
    );
    let tasks = drawn.prop_map(|(index, service, phase, ports, has_vip)| {
        let mut task = task(index, service);
        (task.phase, task.ports) = (phase, ports);
        if !has_vip {
            task.vips.clear();
        }
        task
    });
    prop::collection::vec(tasks, 0..30)
}
