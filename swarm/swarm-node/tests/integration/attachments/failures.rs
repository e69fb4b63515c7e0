//! Restarts, lost leaders, and runtimes that never detach.

use swarm_node::{HostPort, ServiceOptions};
use swarm_state::object::Reservation;
use test_harness::wait_until;

use super::{Container, ask, set};
use crate::cluster::{Cluster, TIMEOUT};

#[test(slow, namespaces)]
fn attachments_survive_a_crash_while_there_is_no_leader() {
    let mut cluster = Cluster::with_app(2);
    let web = ServiceOptions::new("web", "app").publish_tcp(8080, 80);
    cluster
        .call(0, async |node| node.ensure_service(web).await)
        .unwrap();
    let client = Container::new("client");
    cluster.attach(2, client.options("app"));
    let server = Container::serving("a");
    let handle = cluster.attach(1, server.options("app").member_of("web"));
    cluster.set_ready(1, &handle, true);
    let member = handle.status().clone();
    drop(handle); // it would keep the data directory locked
    client.wait_for("web", "a");
    let vanishing = Container::new("vanishing");
    cluster.attach(1, vanishing.options("app"));
    let leaving = Container::new("leaving");
    let addresses = cluster.attach(1, leaving.options("app")).addresses.clone();
    wait_until("the node has saved its spares", TIMEOUT, || {
        let saved = std::fs::read_to_string(cluster.nodes[1].dir.path().join("assignment.json"));
        let text = saved.unwrap();
        let mut lines = text.lines();
        let mut saved: swarm_state::Assignment =
            serde_json::from_str(lines.next().unwrap()).unwrap();
        for changes in lines.map_while(|line| serde_json::from_str(line).ok()) {
            saved.update(changes);
        }
        saved.own_attachments().count() == 3 + Reservation::SPARES_PER_NETWORK
    });
    wait_until("the other node knows them", TIMEOUT, || {
        let known = cluster.nodes[2].handle.assignment().unwrap();
        known.attachments.len() == 4 + 2 * Reservation::SPARES_PER_NETWORK
    });

    cluster.crash_daemon(1);
    cluster.crash_daemon(0);
    drop(vanishing);
    cluster.restart_daemon(1);

    let again = cluster.attach(1, member.options.clone());
    assert!(again.id() == member.id() && again.is_ready);
    client.wait_for("web", "a");
    wait_until("the published port answers", TIMEOUT, || {
        ask(&cluster.client, (cluster.nodes[2].addr, 8080).into()).is_ok()
    });

    wait_until("the other node knows it", TIMEOUT, || {
        client.resolve("leaving").is_some()
    });
    cluster.detach(1, "leaving", "app");
    assert_eq!(leaving.links(), set([]));
    wait_until("the name is gone", TIMEOUT, || {
        client.resolve("leaving").is_none()
    });

    // Workloads start on the addresses that the node has: a previous one with its name, and a new
    // one on a spare.
    let restarted = Container::serving("leaving");
    assert_eq!(
        cluster.attach(1, restarted.options("app")).addresses,
        addresses
    );
    client.wait_for("leaving", "leaving");
    let new = Container::serving("new");
    let spare = cluster.attach(1, new.options("app")).addresses[0].addr();
    new.wait_for("web", "a");
    wait_until("the other node reaches the spare", TIMEOUT, || {
        ask(&client.netns, (spare, 80).into()).is_ok()
    });

    // The former namespace of an owner may still exist.
    cluster.attach(1, leaving.options("app"));
    assert_eq!(restarted.links(), set([]));
    cluster.detach(1, "leaving", "app");

    cluster.restart_daemon(0);
    wait_until("the managers learn what has changed", TIMEOUT * 3, || {
        cluster.attached() == set(["a", "client", "new"])
    });
    client.wait_for("new", "new");
    assert_eq!(client.resolve("new"), Some(spare));
}

#[test(slow, namespaces)]
fn a_new_namespace_at_the_path_of_a_former_one_is_not_adopted() {
    let mut cluster = Cluster::with_app(0);
    let link = cluster.nodes[0].dir.path().join("netns");
    let former = Container::new("db");
    std::os::unix::fs::symlink(former.path(), &link).unwrap();
    cluster.attach(0, swarm_node::AttachOptions::namespace("db", &link, "app"));

    cluster.stop_daemon(0);
    drop(former);
    let stranger = Container::new("stranger");
    std::fs::remove_file(&link).unwrap();
    std::os::unix::fs::symlink(stranger.path(), &link).unwrap();
    cluster.restart_daemon(0);

    assert!(cluster.node(0).attachments().is_empty());
    wait_until("the managers know that it is gone", TIMEOUT, || {
        cluster.attached().is_empty()
    });
    assert_eq!(stranger.links(), set([]));
}

#[test(namespaces)]
fn the_successor_of_a_container_that_was_never_detached_gets_its_mac_address() {
    let cluster = Cluster::with_app(0);
    let mac = "02:00:00:00:00:07".parse().unwrap();

    // They all exist at first, so that none gets the path of its predecessor's namespace.
    for container in ["first", "second", "third"].map(Container::new) {
        let mut options = container.options("app");
        options.mac = Some(mac);
        cluster.attach(0, options);
        assert_eq!(cluster.node(0).attachments().len(), 1);
    }
}

#[test(slow, namespaces)]
fn the_successor_of_a_container_gets_its_address_and_its_port() {
    let cluster = Cluster::with_app(1);
    let client = Container::new("client");
    cluster.attach(0, client.options("app"));
    let links = cluster.links(1);
    let options = |container: &Container, owner: &str| {
        let mut options = container.options("app").host_port(HostPort::tcp(8080, 80));
        options.name = "db".to_owned();
        options.owner = Some(owner.to_owned());
        options
    };

    let first = Container::serving("first");
    let addresses = cluster.attach(1, options(&first, "x")).addresses.clone();
    client.wait_for("db", "first");

    // The same owner with a new namespace, while the former one still exists.
    let second = Container::serving("second");
    assert_eq!(
        cluster.attach(1, options(&second, "x")).addresses,
        addresses
    );
    assert_eq!(first.links(), set([]));
    client.wait_for("db", "second");

    // The same owner after a detach.
    cluster.detach(1, "x", "app");
    assert_eq!(cluster.attach(1, options(&first, "x")).addresses, addresses);
    client.wait_for("db", "first");

    // Another owner asks for the address of a container that was never detached.
    let third = Container::serving("third");
    drop(first);
    cluster.attach(1, options(&third, "y").address(addresses[0].addr()));
    client.wait_for("db", "third");
    let answer = ask(&cluster.client, (cluster.nodes[1].addr, 8080).into());
    assert!(answer.unwrap().starts_with("third"));

    // Removing an instance does not disconnect a successor that has its name, but another owner.
    let fourth = Container::serving("fourth");
    let mut successor = options(&fourth, "z");
    successor.host_ports.clear();
    cluster.attach(1, successor);
    cluster.detach(1, "y", "app");
    assert_eq!(third.links(), set([]));
    client.wait_for("db", "fourth");

    drop((third, fourth));
    cluster.detach(0, "client", "app");
    wait_until("no attachment is left", TIMEOUT, || {
        cluster.attached().is_empty()
    });

    // The nodes stay in the network for their reservations, which do not prevent its removal.
    let id = cluster.read(0, |state| state.find_network("app").unwrap().id);
    let removal = swarm_state::Operation::RemoveNetwork { id };
    cluster.propose(0, removal).unwrap();
    wait_until("no link is left", TIMEOUT, || cluster.links(1) == links);
}

#[test(slow, namespaces)]
fn an_attachment_that_the_managers_have_lost_gets_its_address_again() {
    let cluster = Cluster::with_app(1);
    let client = Container::new("client");
    cluster.attach(0, client.options("app"));
    let server = Container::serving("db");
    let db = cluster.attach(1, server.options("app"));

    let lost = swarm_state::Operation::UpdateAttachments {
        node: cluster.nodes[1].handle.local_status().node_id.unwrap(),
        detach: vec![db.id().into()],
        attach: Vec::new(),
    };
    cluster.propose(0, lost).unwrap();

    wait_until("the node asks again", TIMEOUT, || {
        cluster.attached().contains("db")
    });
    client.wait_for("db", "db");
    assert_eq!(client.resolve("db"), Some(db.addresses[0].addr()));
}

#[test(slow, namespaces, programs("nft"))]
fn a_detach_directly_after_a_restart_leaves_no_rules() {
    let mut cluster = Cluster::with_app(0);
    let db = Container::new("db");
    cluster.attach(0, db.options("app"));
    let tables = |container: &Container| {
        let mut list = std::process::Command::new("nft");
        let output = container
            .netns
            .run(|| list.args(["list", "tables"]).output());
        String::from_utf8(output.unwrap().unwrap().stdout).unwrap()
    };
    assert_ne!(tables(&db), "");

    cluster.stop_daemon(0);
    cluster.restart_daemon(0);
    cluster.detach(0, "db", "app");

    assert_eq!(db.links(), set([]));
    assert_eq!(tables(&db), "");
}

#[test(namespaces)]
fn a_node_that_leaves_frees_its_attachments() {
    let cluster = Cluster::with_app(1);
    let db = Container::new("db");
    cluster.attach(1, db.options("app"));

    cluster.leave(1);
    assert_eq!(db.links(), set([]));
    wait_until("the managers know it", TIMEOUT, || {
        cluster.attached().is_empty() && cluster.read(0, |state| state.reservations().is_empty())
    });
}

#[test(slow, namespaces)]
fn an_attach_that_a_crash_has_interrupted_can_be_repeated() {
    let mut cluster = Cluster::with_app(1);
    let db = Container::new("db");
    let mut options = db.options("app");
    options.interface = Some("eth0".to_owned());

    let first_attempt = options.clone();
    cluster.call(1, async |node| {
        tokio::spawn(async move { node.attach(first_attempt).await.map(drop) });
    });
    let has_interface = (0..100_000).any(|_| db.links().contains("eth0"));
    assert!(has_interface);
    cluster.crash_daemon(1);
    cluster.restart_daemon(1);

    assert_ne!(cluster.attach(1, options).mtu, 0);
    assert_eq!(db.links(), set(["eth0", "eth99"]));
}
