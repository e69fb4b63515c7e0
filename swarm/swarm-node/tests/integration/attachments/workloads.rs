//! Addresses, names, interfaces and host ports.

use std::{
    net::{IpAddr, SocketAddr, TcpListener, UdpSocket},
    time::Duration,
};

use serde_json::json;
use socket2::{Domain, Socket, Type};
use swarm_node::{AttachOptions, ErrorKind, HostPort, NetworkOptions, ServiceOptions};
use test_harness::wait_until;

use super::{Container, ask, set};
use crate::{
    client::{resolve, resolve_reverse},
    cluster::{CLIENT, Cluster, TIMEOUT},
};

#[test(namespaces)]
fn a_guarded_attachment_sends_only_from_its_own_address() {
    let cluster = Cluster::with_workers(0);
    cluster.ensure_network(NetworkOptions::new("app").subnet("10.30.0.0/24".parse().unwrap()));
    let server = Container::new("server");
    let to = cluster.attach(0, server.options("app")).addresses[0].addr();
    let receiver = server
        .netns
        .run(|| UdpSocket::bind((to, 7000)))
        .unwrap()
        .unwrap();
    receiver
        .set_read_timeout(Some(Duration::from_millis(300)))
        .unwrap();

    for (name, is_guarded) in [("router", false), ("sandbox", true)] {
        let client = Container::new(name);
        let own = cluster
            .attach(0, client.options("app").guarded(is_guarded))
            .addresses[0]
            .addr();
        let arrives_from = |source: IpAddr| {
            let socket = client.netns.run(|| {
                let socket = Socket::new(Domain::IPV4, Type::DGRAM, None)?;
                socket.set_ip_transparent_v4(true)?;
                socket.bind(&SocketAddr::new(source, 0).into())?;
                UdpSocket::from(socket).send_to(b"x", (to, 7000))
            });
            socket.unwrap().unwrap();
            receiver
                .recv_from(&mut [0; 8])
                .is_ok_and(|(_, from)| from.ip() == source)
        };

        wait_until("its own address works", TIMEOUT, || arrives_from(own));
        let spare = "10.30.0.200".parse().unwrap();
        assert_eq!((0..3).any(|_| arrives_from(spare)), !is_guarded, "{name}");
    }
}

#[test(namespaces)]
fn an_attachment_is_found_by_its_names_as_soon_as_its_client_is_attached() {
    let cluster = Cluster::with_workers(1);
    let subnet = "10.30.0.0/24".parse().unwrap();
    cluster.ensure_network(NetworkOptions::new("app").encrypted().ipv6().subnet(subnet));

    let server = Container::serving("db");
    let address: IpAddr = "10.30.0.50".parse().unwrap();
    let options = server.options("app").alias("postgres").address(address);
    let db = cluster.attach(1, options.clone());
    assert_eq!(db.addresses[0].to_string(), "10.30.0.50/24");
    assert_eq!(server.links(), set(["eth0", "eth99"]));
    assert_eq!(cluster.attach(1, options).status(), db.status());

    let client = Container::new("client");
    let own = cluster.attach(0, client.options("app"));
    for name in ["db", "postgres", "db.app"] {
        assert_eq!(client.resolve(name), Some(address), "{name}");
    }
    assert_eq!(
        resolve(&client.netns, "db", true).1,
        [db.addresses[1].addr()].into()
    );
    assert_eq!(resolve_reverse(&client.netns, address), "db.app");

    for (server, client_addr) in db.addresses.iter().zip(&own.addresses) {
        wait_until("the server answers", TIMEOUT, || {
            let answer = ask(&client.netns, (server.addr(), 80).into());
            answer.is_ok_and(|answer| answer == format!("db {}", client_addr.addr()))
        });
    }

    cluster.detach(1, "db", "app");
    cluster.detach(1, "db", "app");
    assert_eq!(server.links(), set([]));
    wait_until("the name is gone", TIMEOUT, || {
        client.resolve("db").is_none()
    });
    wait_until("the managers know it", TIMEOUT, || {
        cluster.attached() == set(["client"])
    });
}

#[test(slow, namespaces)]
fn a_namespace_gains_and_loses_networks_while_it_runs() {
    let cluster = Cluster::with_app(0);
    cluster.ensure_network(NetworkOptions::new("back"));
    let db = Container::serving("db");
    cluster.attach(0, db.options("back"));

    let proxy = Container::new("proxy");
    let first = cluster.attach(0, proxy.options("app"));
    assert_eq!(proxy.resolve("db"), None);

    let second = cluster.attach(0, proxy.options("back"));
    assert_eq!(proxy.links(), set(["eth0", "eth1", "eth99"]));
    assert_ne!(first.dns_server, second.dns_server);
    proxy.wait_for("db", "db");

    cluster.detach(0, "proxy", "app");
    assert_eq!(proxy.links(), set(["eth1", "eth99"]));
    let db_addr = db.resolve("db").unwrap();
    assert!(ask(&proxy.netns, (db_addr, 80).into()).is_ok());

    cluster.leave(0);
    assert_eq!(proxy.links(), set([]));
}

#[test(namespaces)]
fn host_ports_are_open_at_their_own_addresses() {
    let cluster = Cluster::with_app(0);
    let server = Container::serving("web");
    let mut private = HostPort::tcp(8081, 80);
    private.host_addr = "127.0.0.1".parse().ok();
    let options = server.options("app").host_port(HostPort::tcp(8080, 80));
    cluster.attach(0, options.host_port(private));

    let node = &cluster.nodes[0];
    let answer = ask(&cluster.client, (node.addr, 8080).into());
    assert_eq!(answer.unwrap(), format!("web {CLIENT}"));
    assert!(ask(&cluster.client, (node.addr, 8081).into()).is_err());
    assert!(ask(&node.netns, "127.0.0.1:8081".parse().unwrap()).is_ok());
}

#[test(namespaces)]
#[expect(clippy::too_many_lines, reason = "a table of cases")]
fn bad_input_names_its_cause_and_changes_nothing() {
    use ErrorKind::{AlreadyExists, InvalidArgument, NotFound, PermissionDenied};

    let cluster = Cluster::with_app(1);
    cluster.create_network(json!({"Name": "closed", "Driver": "overlay"}));
    cluster.ensure_network(NetworkOptions::new("back"));
    let service = ServiceOptions::new("web", "app").publish_tcp(8080, 80);
    cluster
        .call(0, async |node| node.ensure_service(service).await)
        .unwrap();
    let _program = cluster.nodes[1]
        .netns
        .run(|| TcpListener::bind("0.0.0.0:9000"));

    let db = Container::serving("db");
    let taken = cluster.attach(1, db.options("app").host_port(HostPort::tcp(5432, 80)));
    let links = cluster.links(1);

    let new = Container::new("new");
    let app = new.options("app");
    let mut eth0 = db.options("back");
    eth0.interface = Some("eth0".to_owned());
    let at = |path| AttachOptions::namespace("new", path, "app");
    let cases = [
        (new.options("none"), NotFound, "network none not found"),
        (new.options("closed"), PermissionDenied, "attach"),
        (
            at("/run/netns/none".into()),
            NotFound,
            "/run/netns/none does not exist",
        ),
        (
            at("/etc/passwd".into()),
            InvalidArgument,
            "not a network namespace",
        ),
        (at("relative".into()), InvalidArgument, "absolute"),
        (
            at("/proc/thread-self/ns/net".into()),
            InvalidArgument,
            "host's own",
        ),
        (at(db.path()), AlreadyExists, "already in network app"),
        (eth0, AlreadyExists, "already has an interface eth0"),
        (AttachOptions::tap("new", "tap9", "app"), NotFound, "tap9"),
        (
            AttachOptions::tap("new", "eth1", "app"),
            InvalidArgument,
            "TAP",
        ),
        (
            app.clone().address(taken.addresses[0].addr()),
            AlreadyExists,
            "in use by db",
        ),
        (app.clone().alias("web"), AlreadyExists, "service web"),
        (app.clone().member_of("none"), NotFound, "service none"),
        (app.clone().follow_sockets(), InvalidArgument, "member_of"),
        (
            app.clone().host_port(HostPort::tcp(0, 80)),
            InvalidArgument,
            "between 1",
        ),
        (
            app.clone().host_port(HostPort::tcp(5432, 1)),
            AlreadyExists,
            "in use by db",
        ),
        (
            app.clone().host_port(HostPort::tcp(8080, 1)),
            AlreadyExists,
            "service web",
        ),
        (
            app.host_port(HostPort::tcp(9000, 1)),
            AlreadyExists,
            "another program",
        ),
        (
            db.options("app").member_of("none"),
            NotFound,
            "service none",
        ),
    ];
    for (options, kind, cause) in cases {
        let error = cluster.try_attach(1, options).unwrap_err();
        assert!(
            error.kind() == kind && error.to_string().contains(cause),
            "{cause}: {error:?}"
        );
        assert_eq!(new.links(), set([]), "{cause}");
        assert_eq!(cluster.links(1), links, "{cause}");
    }

    wait_until("no other attachment is left", TIMEOUT, || {
        cluster.attached() == set(["db"])
    });
    assert_eq!(cluster.node(1).attachments()[0].status(), taken.status());
    assert!(ask(&cluster.client, (cluster.nodes[1].addr, 5432).into()).is_ok());
}

#[test(slow, namespaces)]
fn concurrent_calls_get_distinct_addresses_and_repeated_ones_the_same() {
    let cluster = Cluster::with_app(1);
    let containers: Vec<_> = (0..40).map(|i| Container::new(&format!("c{i}"))).collect();
    let calls: Vec<_> = containers
        .iter()
        .flat_map(|container| [container.options("app"), container.options("app")])
        .collect();

    let results = cluster.call(1, async |node| {
        futures_util::future::join_all(calls.into_iter().map(|call| node.attach(call))).await
    });

    let addresses = results
        .into_iter()
        .map(|result| result.unwrap().addresses[0]);
    assert_eq!(std::collections::BTreeSet::from_iter(addresses).len(), 40);
    assert_eq!(cluster.attached().len(), 40);
}
