//! A service that is in more than one network.

use std::collections::BTreeSet;

use swarm_node::{
    AccessPolicy, Attachment, ErrorKind, Event, NetworkOptions, Service, ServiceOptions,
    diagnosis::TraceRequest,
};
use test_harness::{scaled, wait_until};
use tokio::time::timeout;

use super::{
    Container, ask,
    services::{ensure, servers_of},
    set,
};
use crate::cluster::{Cluster, TIMEOUT};

#[test(namespaces)]
fn the_clients_in_each_network_reach_a_service_by_name() {
    let cluster = Cluster::with_app(1);
    cluster.ensure_network(NetworkOptions::new("back").internal());
    let web = ensure(&cluster, web_in_both_networks());
    assert_eq!(web.networks, ["app", "back"]);

    let clients = ["app", "back"].map(|network| {
        let client = Container::new(&format!("{network}-client"));
        cluster.attach(0, client.options(network));
        client
    });

    // One server is on the clients' node, and the other is not.
    let servers = [Container::serving("a"), Container::serving("b")];
    let a = join(&cluster, 0, &servers[0], &web);
    let b = join(&cluster, 1, &servers[1], &web);
    for (client, vip) in clients.iter().zip(&web.virtual_ips) {
        wait_until("both serve", TIMEOUT, || {
            servers_of(&cluster, client) == set(["a", "b"])
        });
        assert_eq!(client.resolve("web"), Some(*vip));
    }
    assert!(ask(&clients[0].netns, (web.virtual_ips[1], 80).into()).is_err());
    expect_members(&cluster, a.iter().chain(&b));
    for source in ["back-client", "b"] {
        let request = TraceRequest::new(source, "web:80");
        let trace = cluster.call(0, async |node| node.trace(request).await);
        let trace = trace.unwrap();
        assert!(trace.connected && trace.failure().is_none(), "{trace:#?}");
    }

    // Draining concerns one network, and published ports use any member.
    let [in_app, in_back] = &clients;
    drain(&cluster, 1, &b[0]);
    assert!((0..4).all(|_| in_app.ask("web").unwrap().starts_with("a ")));
    wait_until("both still serve otherwise", TIMEOUT, || {
        servers_of(&cluster, in_back) == set(["a", "b"])
    });

    drain(&cluster, 1, &b[1]);
    assert_eq!(servers_of(&cluster, in_back), set(["a"]));

    // The namespace's other attachment takes over the published port.
    cluster.detach(0, "a", "app");
    wait_until("the remaining member serves", TIMEOUT, || {
        servers_of(&cluster, in_back) == set(["a"])
    });

    // The policy covers the second network too.
    let policy = AccessPolicy::default().allow_from("friends:80".parse().unwrap());
    let friends = ensure(&cluster, ServiceOptions::new("friends", "back"));
    ensure(&cluster, web_in_both_networks().access(policy));
    let friend = Container::new("friend");
    cluster.attach(0, friend.options("back").member_of(&friends));
    friend.wait_for("web", "a");
    wait_until("others are refused", TIMEOUT, || {
        in_back.ask("web").is_none()
    });

    let stray = in_app.options("app").member_of(&friends);
    let error = cluster.try_attach(0, stray).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::FailedPrecondition);
    assert!(error.to_string().contains("not in network app"), "{error}");
}

#[test(slow, namespaces)]
fn a_service_gains_a_network_and_is_declared_again_without_a_leader() {
    let mut cluster = Cluster::with_app(1);
    cluster.ensure_network(NetworkOptions::new("back"));
    let web = ensure(&cluster, ServiceOptions::new("web", "app"));
    let server = Container::serving("a");
    join(&cluster, 1, &server, &web);

    let removed = cluster.call(0, async |node| node.remove_service("web").await);
    removed.unwrap();
    let mut web = ensure(&cluster, web_in_both_networks());
    assert_eq!(web.members.len(), 1);
    server.wait_for("web", "a");

    // The worker is in only one of the networks, so its assignment does not describe the other.
    let declare = |cluster: &Cluster| {
        cluster.call(1, async |node| {
            node.ensure_service(web_in_both_networks()).await
        })
    };
    declare(&cluster).unwrap();
    cluster.stop_daemon(0);
    cluster.restart_daemon(1);

    web.members.clear();
    assert_eq!(declare(&cluster), Ok(web));
}

fn web_in_both_networks() -> ServiceOptions {
    ServiceOptions::new("web", "app")
        .network("back")
        .publish_tcp(8080, 80)
}

/// Attaches the server to all networks of the service.
fn join(cluster: &Cluster, node: usize, server: &Container, service: &Service) -> Vec<Attachment> {
    let mut attachments = Vec::new();
    for network in &service.networks {
        let options = server.options(network).member_of(service).follow_sockets();
        attachments.push(cluster.attach(node, options));
    }
    attachments
}

fn drain(cluster: &Cluster, node: usize, member: &Attachment) {
    let member = member.clone();
    cluster
        .run(node, async move { member.drain(TIMEOUT).await })
        .unwrap();
}

/// Checks that the catalog and the events report each attachment as a member of its own.
fn expect_members<'a>(cluster: &Cluster, attachments: impl Iterator<Item = &'a Attachment>) {
    let expected: BTreeSet<_> = attachments.map(|attachment| attachment.id()).collect();
    cluster.call(0, async move |node| {
        let listed = node.services().await.unwrap().remove(0).members;
        let listed: BTreeSet<_> = listed.iter().map(|member| member.id).collect();
        assert_eq!(listed, expected);

        let mut events = node.events();
        let mut reported = BTreeSet::new();
        while reported != expected {
            let event = timeout(scaled(TIMEOUT), events.next()).await.unwrap();
            if let Some(Event::MemberReady(member)) = event {
                reported.insert(member.id);
            }
        }
    });
}
