//! Virtual IPs, published ports and names from the same tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use overlay_lb::swarm::dns::{Answer, Kind, Question, answer};
use overlay_lb::swarm::{Endpoint, Phase, PublishedPort, View};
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
        let table = view.virtual_ip_table();
        prop_assert!(table.vips.values().flatten().all(|addr| ready.contains(addr)));
        let claimed: BTreeSet<IpAddr> = view.endpoints().flat_map(|task| task.vips.iter().copied()).collect();
        prop_assert_eq!(table.vips.keys().copied().collect::<BTreeSet<_>>(), claimed, "each VIP is listed");
        for task in view.endpoints() {
            let name = format!("tasks.{}", task.service_name);
            if let Answer::Addresses { addrs, .. } = answer(&[&view], Question::new(&name, Kind::A)) {
                prop_assert!(addrs.iter().all(|addr| ready.contains(addr)));
            }
        }
    }

    #[test]
    fn all_nodes_select_the_same_nodes_and_each_has_a_task(tasks in tasks()) {
        let view = View::new(tasks);
        let tables: BTreeMap<String, _> =
            (0..4).map(|node| (format!("n{node}"), view.mesh_table(&format!("n{node}")))).collect();
        let first = &tables["n0"];
        for table in tables.values() {
            prop_assert!(table.ports.keys().eq(first.ports.keys()));
            for (port, here) in &table.ports {
                prop_assert_eq!(&here.nodes, &first.ports[port].nodes);
                prop_assert!(here.nodes.keys().all(|node| !tables[node].ports[port].local.is_empty()));
            }
        }
        // A node prefers ready tasks to draining ones, and those to tasks that start.
        for (node, table) in &tables {
            for (port, here) in &table.ports {
                let has_port = |task: &Endpoint| task.ports.iter().any(|it| PortKey::new(it.protocol, it.published) == *port);
                let own: Vec<_> = view
                    .endpoints()
                    .filter(|task| task.node == *node && task.service_id == here.service && has_port(task))
                    .collect();
                let phases = [Phase::Ready, Phase::Draining, Phase::Starting];
                let best = phases.into_iter().find(|phase| own.iter().any(|task| task.phase == *phase));
                let expected: BTreeSet<&str> =
                    own.iter().filter(|task| Some(task.phase) == best).map(|task| task.id.as_str()).collect();
                let local: BTreeSet<&str> = here.local.iter().map(|(id, _)| id.as_str()).collect();
                prop_assert_eq!(local, expected, "{} {:?}", node, port);
            }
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
    assert_eq!(
        View::new([web.clone()]).virtual_ip_table().vips,
        BTreeMap::from([(web.vips[0], vec![])])
    );
    web.phase = Phase::Ready;
    assert_eq!(View::new([]).virtual_ip_table().vips, BTreeMap::new());
}

#[test]
fn a_vip_leads_to_addresses_of_its_own_family() {
    let mut web = task(1, "web");
    web.addresses.push("fd00::3".parse().unwrap());
    web.vips.push("fd00::2".parse().unwrap());
    let table = View::new([web.clone()]).virtual_ip_table();
    assert_eq!(table.vips[&web.vips[0]], [web.addresses[0]]);
    assert_eq!(table.vips[&web.vips[1]], [web.addresses[1]]);
}

#[test]
fn the_mesh_follows_the_number_of_ready_tasks() {
    let tasks = (0..4).map(|index| {
        let mut task = task(index, "web");
        task.node = if index == 0 { "n1" } else { "n2" }.into();
        task.ports = vec![PublishedPort::new(Protocol::Tcp, 8080, 80)];
        task
    });
    let table = View::new(tasks).mesh_table("n1");
    let port = &table.ports[&PortKey::new(Protocol::Tcp, 8080)];
    assert_eq!(port.service, "id-web");
    assert_eq!(port.local, [("web-0".to_owned(), 80)]);
    assert_eq!(
        port.nodes,
        [("n1".to_owned(), 1), ("n2".to_owned(), 3)].into()
    );
}

#[test]
fn a_port_whose_tasks_start_is_known_and_refuses() {
    let mut web = task(1, "web");
    web.phase = Phase::Starting;
    web.ports = vec![PublishedPort::new(Protocol::Udp, 53, 53)];
    let table = View::new([web]).mesh_table("n1");
    assert!(
        table.ports[&PortKey::new(Protocol::Udp, 53)]
            .nodes
            .is_empty()
    );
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
    assert_eq!(view.virtual_ip_table().vips[&vip], green.addresses);
    assert_eq!(
        view.mesh_table("n0").ports[&PortKey::new(Protocol::Tcp, 80)].service,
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

#[test]
fn draining_tasks_serve_a_port_until_another_one_is_ready() {
    let task = |id: &str, node: &str, phase| {
        let mut task = Endpoint::new(id, node, phase);
        task.service_id = "web".into();
        task.ports = vec![PublishedPort::new(Protocol::Tcp, 80, 8080)];
        task
    };
    let old = task("old", "n1", Phase::Draining);
    let table = |tasks: &[Endpoint], node| {
        View::new(tasks.iter().cloned()).mesh_table(node).ports[&PortKey::new(Protocol::Tcp, 80)]
            .clone()
    };
    let alone = table(&[old.clone(), task("new", "n2", Phase::Starting)], "n1");
    assert_eq!(alone.nodes, [("n1".to_owned(), 1)].into());
    let tasks = [old, task("new", "n2", Phase::Ready)];
    assert_eq!(
        table(&tasks, "n1").nodes,
        [("n2".to_owned(), 1)].into(),
        "new connections go to other tasks"
    );
    let serving = table(&tasks, "n1").serving;
    assert_eq!(
        serving
            .iter()
            .map(|task| (task.id.as_str(), task.port))
            .collect::<Vec<_>>(),
        [("new", 8080)]
    );
    assert_eq!(
        table(&tasks, "n1").local,
        [("old".to_owned(), 8080)],
        "other nodes may not know that yet"
    );
}

/// A node knows its starting tasks before other nodes send connections to them.
#[test]
fn a_node_is_prepared_for_its_starting_tasks() {
    let mut task = Endpoint::new("new", "n1", Phase::Starting);
    task.service_id = "web".into();
    task.ports = vec![PublishedPort::new(Protocol::Tcp, 80, 8080)];
    let table = View::new([task]).mesh_table("n1");
    let port = &table.ports[&PortKey::new(Protocol::Tcp, 80)];
    assert!(port.nodes.is_empty());
    assert_eq!(port.local, [("new".to_owned(), 8080)]);
}
