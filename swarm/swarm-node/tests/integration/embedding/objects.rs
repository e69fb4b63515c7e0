//! Networks, services and peers can be created, listed, updated, removed and watched.

use futures_util::StreamExt;
use overlay_lab::Lab;
use swarm_node::{ErrorKind, Event, Events, NetworkOptions, Role, ServiceOptions, State};
use test_harness::{scaled, wait_until};
use tokio::time::timeout;

use super::{Machine, TIMEOUT, web};

#[test(namespaces)]
fn a_worker_lists_and_watches_the_networks_and_services_of_the_cluster() {
    let mut lab = Lab::new().unwrap();
    let [first, second] = [1, 2].map(|number| Machine::new(&mut lab, number));
    let manager = first.manager();
    let worker = second.join(&manager, Role::Worker);
    let mut events = worker.events();

    let app = second.run(worker.networks()).unwrap().remove(0);
    let service = second.run(worker.services()).unwrap().remove(0);
    assert_eq!([&app.name, &service.name], ["app", "web"]);
    expect(&second, &mut events, &Event::NetworkAdded(app));
    expect(&second, &mut events, &Event::ServiceAdded(service));

    let sandbox = first.sandbox("web-1");
    let mut options = sandbox.options.clone().member_of("web");
    options.ready = Some(true); // otherwise its report would change the service at some point
    let member = first.run(manager.attach(options)).unwrap();
    let changed = first.run(manager.ensure_service(web().publish_udp(53, 53)));
    let changed = changed.unwrap();
    assert_eq!(changed.ports.len(), 2);
    assert_eq!(changed.members[0].id, member.id());
    expect(
        &second,
        &mut events,
        &Event::ServiceChanged(changed.clone()),
    );

    // 8080 must not count as the port with any number too.
    let two_ports = |number| web().publish_tcp(number, if number == 0 { 80 } else { 90 });
    first.run(manager.ensure_service(two_ports(9090))).unwrap();
    let changed = first.run(manager.ensure_service(two_ports(0))).unwrap();
    assert!(changed.ports.iter().all(|port| port.target_port == 80));
    expect(
        &second,
        &mut events,
        &Event::ServiceChanged(changed.clone()),
    );

    let in_use = first.run(manager.remove_network("app")).unwrap_err();
    assert_eq!(in_use.kind(), ErrorKind::FailedPrecondition);
    first.run(manager.remove_service("web")).unwrap();
    expect(&second, &mut events, &Event::ServiceRemoved(changed));
    first.run(member.check()).unwrap();

    let batch = first.run(manager.ensure_network(NetworkOptions::new("batch")));
    let batch = batch.unwrap();
    expect(&second, &mut events, &Event::NetworkAdded(batch.clone()));
    first.run(manager.remove_network("batch")).unwrap();
    expect(&second, &mut events, &Event::NetworkRemoved(batch));
}

#[test(namespaces)]
fn a_service_has_exactly_the_networks_that_it_was_created_with() {
    use ErrorKind::{AlreadyExists, InvalidArgument, NotFound};

    let mut lab = Lab::new().unwrap();
    let machine = Machine::new(&mut lab, 1);
    let node = machine.manager();
    let ensure = |options| machine.run(node.ensure_service(options));
    let back = NetworkOptions::new("back").subnet("10.30.0.0/24".parse().unwrap());
    let back = machine.run(node.ensure_network(back)).unwrap();

    let vip = "10.30.0.50".parse().unwrap();
    let in_app = ServiceOptions::new("db", "app");
    let db = ensure(in_app.clone().network(&back).virtual_ip(vip)).unwrap();
    assert_eq!(db.networks, ["app", "back"]);
    assert_eq!(db.virtual_ips[1..], [vip]);

    let reversed = ServiceOptions::new("db", back.id.as_str()).network("app");
    assert_eq!(ensure(reversed.clone()), Ok(db));

    let services = machine.run(node.services()).unwrap();
    let mut nowhere = ServiceOptions::new("new", "app");
    nowhere.networks.clear();
    for (options, kind, cause) in [
        (in_app, AlreadyExists, "are [app, back], not [app]"),
        (web().network(&back), AlreadyExists, "not [app, back]"),
        (web().network("none"), NotFound, "network none not found"),
        (reversed.network(&back), InvalidArgument, "back twice"),
        (nowhere, InvalidArgument, "at least one network"),
    ] {
        let error = ensure(options).unwrap_err();
        assert_eq!(error.kind(), kind, "{error}");
        assert!(error.to_string().contains(cause), "{error}");
    }
    assert_eq!(machine.run(node.services()).unwrap(), services);
}

#[test(namespaces)]
fn a_peer_is_promoted_demoted_and_removed() {
    let mut lab = Lab::new().unwrap();
    let [first, second] = [1, 2].map(|number| Machine::new(&mut lab, number));
    let manager = first.manager();
    let other = second.join(&manager, Role::Worker);
    let id = other.status().id.unwrap();
    let listed = || {
        manager
            .cluster()
            .peers()
            .unwrap()
            .into_iter()
            .find(|peer| peer.id == id)
    };

    let mut events = manager.events();
    wait_until("it is listed", TIMEOUT, || {
        listed().is_some_and(|peer| peer.is_up)
    });
    let mut peer = listed().unwrap();
    expect(&first, &mut events, &Event::PeerUp(peer.clone()));

    first
        .run(manager.cluster().set_role(id, Role::Manager))
        .unwrap();
    peer.role = Role::Manager;
    expect(&first, &mut events, &Event::PeerChanged(peer.clone()));
    second.run(other.cluster().ticket(Role::Worker)).unwrap();

    let error = first.run(manager.cluster().remove_peer(id)).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::FailedPrecondition);

    first
        .run(manager.cluster().set_role(id, Role::Worker))
        .unwrap();
    first.run(manager.cluster().remove_peer(id)).unwrap();
    assert_eq!(listed(), None);
    wait_until("it leaves", TIMEOUT, || {
        other.status().state == State::Removed
    });
}

/// Skips events until this one arrives.
fn expect(machine: &Machine, events: &mut Events, expected: &Event) {
    let arrives = events.any(|event| std::future::ready(event == *expected));
    let result = machine.run(async { timeout(scaled(TIMEOUT), arrives).await });
    assert_eq!(result, Ok(true), "{expected:?}");
}
