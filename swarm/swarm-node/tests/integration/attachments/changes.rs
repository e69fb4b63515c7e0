//! Changes in place, replacements that fail, and `detach` on a host with problems.

use std::{
    fs,
    io::{Read, Write},
    net::{TcpListener, TcpStream, UdpSocket},
    time::Duration,
};

use overlay_lab::Guest;
use swarm_node::{AccessPolicy, AttachOptions, ErrorKind, HostPort, NetworkOptions};
use swarm_state::Operation;
use test_harness::wait_until;

use super::{Container, ask, interface_indexes, set};
use crate::cluster::{Cluster, TIMEOUT};

#[test(namespaces, programs("tc"))]
fn a_policy_changes_in_place() {
    let cluster = Cluster::with_app(0);
    let (db, client) = (Container::serving("db"), Container::new("client"));
    let first = cluster.attach(0, db.options("app"));
    let addr = first.addresses[0].addr();
    cluster.attach(0, client.options("app"));

    let link = first.host_link.clone().unwrap();
    cluster.output(0, &format!("tc qdisc add dev {link} root pfifo limit 77"));
    let listener = db
        .netns
        .run(|| TcpListener::bind((addr, 81)))
        .unwrap()
        .unwrap();
    let mut connection = client
        .netns
        .run(|| TcpStream::connect((addr, 81)))
        .unwrap()
        .unwrap();
    let (mut accepted, _) = listener.accept().unwrap();
    accepted
        .set_read_timeout(Some(Duration::from_secs(5)))
        .unwrap();
    let interfaces = interface_indexes(&db.netns);

    // The network may be spelled differently each time.
    let network_id = first.network_id().to_string();
    for (network, clients, is_open) in [("app", "*:81", false), (&network_id, "*", true)] {
        let policy = AccessPolicy::default().allow_from(clients.parse().unwrap());
        let changed = cluster.attach(0, db.options(network).access(policy.clone()));

        assert_eq!(
            (changed.id(), &changed.options.access),
            (first.id(), &policy)
        );
        assert_eq!(
            ask(&client.netns, (addr, 80).into()).is_ok(),
            is_open,
            "{clients}"
        );
        connection.write_all(b"x").unwrap();
        accepted.read_exact(&mut [0]).unwrap();
    }
    assert_eq!(interface_indexes(&db.netns), interfaces);
    assert!(
        cluster
            .output(0, &format!("tc qdisc show dev {link}"))
            .contains("limit 77")
    );
}

#[test(namespaces)]
fn the_status_names_the_gateway_address_and_the_links_of_the_host() {
    let cluster = Cluster::with_app(0);
    let before = cluster.links(0);
    let job = Container::new("job");
    let status = cluster.attach(0, job.options("app"));

    for link in [&status.host_link, &status.host_gateway_link] {
        let link = link.as_ref().unwrap();
        assert!(
            cluster.links(0).contains(link) && !before.contains(link),
            "{link}"
        );
    }
    assert_ne!(status.host_link, status.host_gateway_link);

    let host = &cluster.nodes[0];
    let proxy = host
        .netns
        .run(|| TcpListener::bind((host.addr, 3128)))
        .unwrap()
        .unwrap();
    let _client = job
        .netns
        .run(|| TcpStream::connect((host.addr, 3128)))
        .unwrap()
        .unwrap();
    assert_eq!(proxy.accept().unwrap().1.ip(), status.gateway_addresses[0]);
}

#[test(namespaces)]
fn a_replacement_that_fails_at_the_last_step_keeps_the_old_attachment() {
    let cluster = Cluster::with_app(1);
    let client = Container::new("client");
    cluster.attach(0, client.options("app"));
    let old = Container::serving("db");
    let before = cluster.attach(1, old.options("app"));
    let _program = cluster.nodes[1]
        .netns
        .run(|| TcpListener::bind("0.0.0.0:9000"));

    let new = Container::serving("new");
    let mut replacement = new.options("app").host_port(HostPort::tcp(9000, 80));
    replacement.name = "db".to_owned();
    let error = cluster.try_attach(1, replacement).unwrap_err();

    assert_eq!(error.kind(), ErrorKind::AlreadyExists, "{error}");
    assert_eq!(
        (old.links(), new.links()),
        (set(["eth0", "eth99"]), set([]))
    );
    let after = cluster.node(1).attachments().remove(0);
    assert_eq!((after.id(), &after.options), (before.id(), &before.options));
    assert_eq!(after.addresses, before.addresses);
    client.wait_for("db", "db");
}

#[test(slow, namespaces)]
fn a_workload_that_loses_its_grant_has_a_way_out_only_if_it_had_one() {
    let mut cluster = Cluster::with_app(1);
    cluster.ensure_network(NetworkOptions::new("vault").internal());
    let jobs = ["app", "vault"].map(|network| {
        let job = Container::new(network);
        let status = cluster.attach(1, job.options(network)).status().clone();
        (job, status)
    });
    let (node, host) = (
        cluster.nodes[1].handle.local_status().node_id.unwrap(),
        cluster.nodes[1].addr,
    );
    let _outside = cluster.nodes[1]
        .netns
        .run(|| TcpListener::bind((host, 3128)).unwrap());

    // The node cannot ask for its grants again while it is stopped, and hears of their loss once it runs.
    cluster.stop_daemon(1);
    for (_, status) in &jobs {
        let (detach, attach) = (vec![status.id().into()], Vec::new());
        cluster
            .propose(
                0,
                Operation::UpdateAttachments {
                    node,
                    detach,
                    attach,
                },
            )
            .unwrap();
        let id = status.network_id().into();
        cluster.propose(0, Operation::RemoveNetwork { id }).unwrap();
    }
    cluster.restart_daemon(1);

    let connect = || TcpStream::connect_timeout(&(host, 3128).into(), Duration::from_secs(1));
    let connects = |job: &Container| job.netns.run(connect).unwrap().is_ok();
    let [(open, _), (internal, _)] = &jobs;
    wait_until("both have lost their networks", TIMEOUT, || {
        internal.links() == set(["eth99"]) && open.links() == set(["eth99"]) && connects(open)
    });
    assert!(!connects(internal));
}

#[test(namespaces)]
fn a_detach_that_cannot_be_recorded_fails_and_changes_nothing() {
    let cluster = Cluster::with_app(0);
    let db = Container::new("db");
    cluster.attach(0, db.options("app"));

    // Permissions do not stop root, but nobody can delete from a directory that has become a file.
    let dir = cluster.nodes[0].dir.path();
    fs::rename(dir.join("attachments"), dir.join("away")).unwrap();
    fs::write(dir.join("attachments"), "").unwrap();
    let detached = cluster.call(0, async |node| node.detach("db", "app").await);
    assert_eq!(detached.unwrap_err().kind(), ErrorKind::Host);
    assert_eq!(db.links(), set(["eth0", "eth99"]));

    fs::remove_file(dir.join("attachments")).unwrap();
    fs::rename(dir.join("away"), dir.join("attachments")).unwrap();
    cluster.detach(0, "db", "app");
    assert_eq!(db.links(), set([]));
}

#[test(slow, namespaces)]
fn detach_cuts_a_workload_off_while_the_data_plane_is_paused() {
    test_harness::require_tun();
    let mut cluster = Cluster::with_app(0);
    let (job, jail) = (Container::new("job"), Container::new("jail"));
    let _guest = Guest::start(&jail.netns, "tap0").unwrap();
    let vm = AttachOptions::tap("vm", "tap0", "app").tap_namespace(jail.path());
    let links = [job.options("app"), vm].map(|options| {
        let status = cluster.attach(0, options);
        [status.host_link.clone(), status.host_gateway_link.clone()].map(Option::unwrap)
    });

    cluster.stop_daemon(0);
    let _program = cluster.nodes[0]
        .netns
        .run(|| UdpSocket::bind("0.0.0.0:7946").unwrap());
    cluster.restart_daemon(0);

    for (owner, links) in ["job", "vm"].into_iter().zip(links) {
        assert!(links.iter().all(|link| cluster.links(0).contains(link)));
        cluster.detach(0, owner, "app");
        assert!(links.iter().all(|link| !cluster.links(0).contains(link)));
    }
}
