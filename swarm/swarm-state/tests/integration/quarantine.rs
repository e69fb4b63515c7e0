//! Released addresses, subnets and VNIs are in quarantine for 30 s or 60 s, or until all nodes have
//! acknowledged the release.

use std::net::IpAddr;
use std::time::Duration;

use swarm_state::object::TaskState;
use swarm_state::spec::NodeState;
use swarm_state::{NetworkId, NodeId, Operation, State, TaskId, assignment};

use crate::support::{World, web};

#[test]
fn an_address_is_free_when_all_its_nodes_have_acknowledged_the_release() {
    let mut world = World::new(3);
    let network = world.create_network(r#"{"Name":"apps","Attachable":true}"#);
    let [first, second, stranger] = world.nodes[..] else {
        panic!()
    };
    attach(&mut world, network, first, None).unwrap();
    let (other, _) = attach(&mut world, network, second, None).unwrap();
    let (mine, address) = attach(&mut world, network, first, Some("10.0.1.77")).unwrap();
    world.detach(mine);

    let refused = attach(&mut world, network, first, Some("10.0.1.77")).unwrap_err();
    assert!(
        refused.contains("10.0.1.77 in network apps was released recently; 10.0.1.6 is free"),
        "{refused}"
    );
    assert!(
        refused.ends_with("or when all nodes have acknowledged its release"),
        "{refused}"
    );

    for node in [first, second] {
        let assigned = assignment(&world.state, node).unwrap();
        assert_eq!(
            (
                assigned.quarantined.len(),
                assigned.quarantined[0].network,
                assigned.quarantined[0].addr
            ),
            (1, network, address)
        );
        assert_eq!(
            (assigned.release_seq, assigned.detached_networks.len()),
            (Some(assigned.quarantined[0].release_seq), 0)
        );
    }
    let assigned = assignment(&world.state, stranger).unwrap();
    assert_eq!(
        (assigned.release_seq, assigned.quarantined.len()),
        (None, 0),
        "it is not in the network"
    );

    assert_eq!(
        world.acknowledge_by(&[first]),
        0,
        "nothing is written down that frees nothing"
    );
    assert_eq!(world.acknowledge_by(&[first, second]), 2);
    attach(&mut world, network, first, Some("10.0.1.77")).unwrap();
    assert_eq!(world.acknowledge(), 0);

    // a node that leaves the network has to acknowledge this
    world.detach(other);
    let assigned = assignment(&world.state, second).unwrap();
    assert_eq!(
        (
            assigned.detached_networks.len(),
            assigned.detached_networks[0].network
        ),
        (1, network)
    );
    assert!(
        !assigned.addresses.contains_key(&network)
            && assigned.quarantined.len() == 2
            && assigned.release_seq.is_some()
    );
    assert!(assigned.detached_networks[0].vnis.is_empty());
    assert_eq!(world.acknowledge(), 2);
    assert_eq!(assignment(&world.state, second).unwrap().release_seq, None);
    assert_eq!(
        world.state.ipam().quarantine_clock().acked_seq,
        world.state.ipam().release_seq()
    );
}

#[test]
fn acknowledgements_of_nodes_that_are_down_are_not_needed() {
    let mut world = World::new(2);
    let network = world.create_network(r#"{"Name":"apps","Attachable":true}"#);
    let [first, second] = world.nodes[..] else {
        panic!()
    };
    attach(&mut world, network, second, None).unwrap();
    let (mine, _) = attach(&mut world, network, first, Some("10.0.1.77")).unwrap();
    world.detach(mine);
    assert_eq!(world.acknowledge_by(&[first]), 0);
    world.set_node(second, NodeState::Down);
    assert_eq!(
        assignment(&world.state, second).unwrap().release_seq,
        None,
        "nobody waits for it"
    );
    assert_eq!(world.acknowledge_by(&[first]), 1);
    let (mine, _) = attach(&mut world, network, first, Some("10.0.1.77")).unwrap();
    world.detach(mine);
    world.set_node(second, NodeState::Ready);
    let assigned = assignment(&world.state, second).unwrap();
    assert_eq!(
        assigned
            .quarantined
            .iter()
            .filter(|released| released.addr.to_string() == "10.0.1.77")
            .count(),
        1
    );
    assert_eq!(world.acknowledge(), 2);
    let snapshot = State::from_json(&world.state.to_json()).unwrap();
    assert_eq!(snapshot, world.state);
}

#[test]
fn unused_addresses_need_no_acknowledgement() {
    let mut world = World::new(2);
    world.create_network(r#"{"Name":"small","IPAM":{"Config":[{"Subnet":"10.9.0.0/30"}]}}"#);
    let idle = world.create_service(web("idle", 0, 0, &["small"]));
    world.ok(Operation::RemoveService { id: idle });
    world.create_service(web("next", 0, 0, &["small"])); // the only free address
    assert_eq!(
        world.state.ipam().quarantine_clock().acked_seq,
        world.state.ipam().release_seq()
    );
}

#[test(slow)]
fn an_assignment_contains_only_the_oldest_releases() {
    let mut world = World::new(1);
    world.create_network(r#"{"Name":"large","IPAM":{"Config":[{"Subnet":"10.64.0.0/20"}]}}"#);
    let service = world.create_service(web("web", 1100, 0, &["large"]));
    world.settle();
    world.scale(service, 0);
    world.settle();
    let assigned = assignment(&world.state, world.nodes[0]).unwrap();
    assert!(
        assigned.quarantined.len() <= 1024
            && assigned
                .quarantined
                .is_sorted_by_key(|released| released.release_seq)
    );
    assert_eq!(
        assigned.release_seq.unwrap(),
        assigned.quarantined.last().unwrap().release_seq
    );
    assert!(assigned.release_seq.unwrap() < world.state.ipam().release_seq());
    assert_eq!(world.acknowledge(), 1);
    let assigned = assignment(&world.state, world.nodes[0]).unwrap();
    assert!(assigned.quarantined.len() < 100 && assigned.quarantined.len() > 50);
    assert_eq!(world.acknowledge(), 1);
    assert_eq!(world.acknowledge(), 0);
    assert_eq!(
        assignment(&world.state, world.nodes[0])
            .unwrap()
            .quarantined,
        []
    );
}

#[test]
fn subnet_and_vni_of_a_removed_network_are_in_quarantine() {
    let mut world = World::with(1, |cluster| {
        cluster.default_pools = vec!["10.0.0.0/23".parse().unwrap()]
    });
    let first = world.create_network(r#"{"Name":"first"}"#);
    world.create_service(web("web", 1, 0, &["first"]));
    world.settle();
    let service = *world.state.services().keys().next().unwrap();
    world.ok(Operation::RemoveService { id: service });
    world.ok(Operation::RemoveNetwork { id: first }); // while its task is still shutting down
    let assigned = assignment(&world.state, world.nodes[0]).unwrap();
    assert_eq!(
        (
            assigned.detached_networks[0].network,
            assigned.detached_networks[0].vnis[0].get()
        ),
        (first, 4097)
    );

    let refused = world.create_network_or(r#"{"Name":"next"}"#).unwrap_err();
    assert!(
        refused
            .message
            .starts_with("all predefined address pools have been fully subnetted"),
        "{refused}"
    );
    let named = r#"{"Name":"named","IPAM":{"Config":[{"Subnet":"10.77.0.0/24"}]}}"#;
    let named = world.create_network(named);
    assert_eq!(world.state.network(named).unwrap().vni.get(), 4098);
    world.settle();
    assert_eq!(world.acknowledge(), 1);
    let next = world.create_network(r#"{"Name":"next"}"#);
    assert_eq!(
        (world.subnet(next).as_str(), world.acknowledge()),
        ("10.0.1.0/24", 0)
    );

    // no node has used this network
    world.ok(Operation::RemoveNetwork { id: next });
    world.create_network(r#"{"Name":"at-once"}"#);
}

#[test]
fn a_vni_is_not_assigned_during_its_quarantine() {
    let mut world = World::new(1);
    let first = world.create_network(r#"{"Name":"first"}"#);
    world.create_network(r#"{"Name":"second"}"#);
    let service = world.create_service(web("web", 1, 0, &["first"]));
    world.settle();
    world.edit(|image| {
        image["vnis"]["last"] = 4098.into();
        image["vnis"]["cursor"] = 4098.into();
    });
    world.ok(Operation::RemoveService { id: service });
    world.settle();
    world.ok(Operation::RemoveNetwork { id: first });
    let refused = world.create_network_or(r#"{"Name":"third"}"#).unwrap_err();
    let text = "no VXLAN id is free (2 in use, 1 in quarantine until 2026-09-21T14:14:20Z)";
    assert_eq!(
        refused.message,
        format!("rpc error: code = ResourceExhausted desc = {text}")
    );
    assert_eq!(
        State::from_json(&world.state.to_json()).unwrap(),
        world.state
    );

    let mut patient = world.clone();
    patient.run_for(Duration::from_secs(61));
    let third = patient.create_network(r#"{"Name":"third"}"#);
    assert_eq!(patient.state.network(third).unwrap().vni.get(), 4097);

    let mut asked = world.clone();
    let body =
        r#"{"Name":"third","Options":{"com.docker.network.driver.overlay.vxlanid_list":"4097"}}"#;
    asked.create_network(body); // it can be requested explicitly, like a subnet

    assert_eq!(world.acknowledge(), 1);
    let third = world.create_network(r#"{"Name":"third"}"#);
    assert_eq!(world.state.network(third).unwrap().vni.get(), 4097);
}

#[test]
fn a_task_without_an_address_has_the_reason_in_its_status_and_runs_later() {
    let mut world = World::new(2);
    let network =
        world.create_network(r#"{"Name":"tiny","IPAM":{"Config":[{"Subnet":"10.9.0.0/29"}]}}"#);
    let service = world.create_service(web("web", 1, 0, &["tiny"]));
    world.settle(); // 6 addresses: gateway, virtual IP, node and task; two are left
    world.scale(service, 9);
    world.settle();
    // more tasks than addresses: the status of the others contains the reason
    let runs = world.running(service).len();
    assert!((2..=3).contains(&runs), "{runs} run");
    let waiting: Vec<_> = world
        .state
        .tasks_of(service)
        .filter(|task| task.node_id.is_none())
        .collect();
    assert_eq!(waiting.len(), 9 - runs);
    let reason = "could not find an available IP: network tiny has no free IPv4 address (";
    for task in &waiting {
        assert_eq!(task.status.state, TaskState::New);
        assert!(task.status.err.starts_with(reason), "{}", task.status.err);
    }

    // one fails: its replacement gets the address after the acknowledgement
    let failed = world.running(service)[0].id;
    world.report(failed, TaskState::Failed);
    world.settle();
    assert_eq!(world.running(service).len(), runs - 1);
    assert!(world.acknowledge() > 0);
    world.settle();
    world.run_for(Duration::from_secs(6)); // the delay of its restart
    assert_eq!(world.running(service).len(), runs);

    // or after the quarantine
    let failed = world.running(service)[0].id;
    world.report(failed, TaskState::Failed);
    world.run_for(Duration::from_secs(29));
    assert_eq!(world.running(service).len(), runs - 1);
    world.run_for(Duration::from_secs(2));
    assert_eq!(world.running(service).len(), runs);

    // or when the network has grown
    world.grow(network, "10.9.0.0/28").unwrap();
    world.settle();
    assert_eq!(world.running(service).len(), 9);
}

#[test]
fn tasks_leave_an_address_for_their_node() {
    let mut world = World::new(3);
    world.create_network(r#"{"Name":"tiny","IPAM":{"Config":[{"Subnet":"10.9.0.0/29"}]}}"#);
    let service = world.create_service(web("web", 9, 0, &["tiny"]));
    world.settle();
    assert_eq!(world.running(service).len(), 3);
}

#[test]
fn the_usage_of_a_network_is_counted() {
    let mut world = World::new(2);
    let body = r#"{"Name":"counted","Attachable":true,"EnableIPv6":true,"IPAM":{"Config":[
        {"Subnet":"10.9.0.0/24","IPRange":"10.9.0.128/25","AuxiliaryAddresses":{"router":"10.9.0.7"}}]}}"#;
    let network = world.create_network(body);
    let service = world.create_service(web("web", 3, 0, &["counted"]));
    world.settle();
    world.scale(service, 2);
    world.settle();
    let [v4, v6] = &world.state.network_usage_at(network, world.now)[..] else {
        panic!()
    };
    assert_eq!(
        (v4.subnet.to_string().as_str(), v4.capacity, v4.unassignable),
        ("10.9.0.0/24", 256, 2)
    );
    assert_eq!((v4.gateways, v4.aux, v4.vips, v4.nodes), (1, 1, 1, 2));
    assert_eq!((v4.tasks, v4.quarantined), (2, 1));
    assert_eq!((v4.free, v4.available, v4.unavailable()), (246, 120, 10));
    assert_eq!(
        (v6.capacity, v6.unassignable, v6.tasks, v6.quarantined),
        (1 << 64, 1, 2, 1)
    );
    let later = world
        .state
        .network_usage_at(network, world.now.plus(Duration::from_secs(30)));
    assert_eq!((later[0].quarantined, later[0].free), (0, 247));
    assert!(
        world
            .state
            .network_usage_at(NetworkId::from_random([1; 16]), world.now)
            .is_empty()
    );
}

/// Attaches a container to the network. Returns its attachment and address.
fn attach(
    world: &mut World,
    network: NetworkId,
    node: NodeId,
    address: Option<&str>,
) -> Result<(TaskId, IpAddr), String> {
    let mut request = world.attach_request(&format!("c{}", world.log.len()), network);
    request
        .addresses
        .extend(address.map(|address| address.parse::<IpAddr>().unwrap()));

    let attachment = world.attach(node, request).map_err(|error| error.message)?;
    Ok((attachment.id, attachment.interface.addresses[0].addr()))
}
