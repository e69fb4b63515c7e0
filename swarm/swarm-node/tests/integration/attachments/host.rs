//! What the host's programs reach, and the DNS servers on the host's bridges.

use std::{
    fs,
    net::{IpAddr, UdpSocket},
    process::Command,
    thread,
    time::Duration,
};

use overlay_linux::netns::NetNs;
use serde_json::json;
use swarm_node::{AccessPolicy, ErrorKind, NetworkOptions};
use test_harness::wait_until;

use super::{Container, ask, set};
use crate::cluster::{Cluster, TIMEOUT};

#[test(slow, namespaces, programs("ip"))]
fn the_host_reaches_exposed_networks_and_containers_resolve_the_names_of_its_bridges() {
    let mut cluster = Cluster::with_app(1);
    let (near, far) = (Container::serving("near"), Container::serving("far"));
    let near_addr = cluster.attach(1, near.options("app")).addresses[0].addr();
    let far_addr = cluster.attach(0, far.options("app")).addresses[0].addr();
    let host = cluster.run(1, async { NetNs::current().unwrap() });
    let reaches = |addr: IpAddr| ask(&host, (addr, 80).into()).is_ok();

    wait_until("the host reaches its own container", TIMEOUT, || {
        reaches(near_addr)
    });
    assert!(!reaches(far_addr));

    let router = cluster.call(1, async |node| node.expose("app").await);
    let path = match router.unwrap().options.device.clone() {
        swarm_node::Device::Namespace(path) => path,
        other => panic!("{other:?}"),
    };
    wait_until("the host reaches far", TIMEOUT, || reaches(far_addr));

    // A reboot takes the router's namespace, so the next daemon has to create another one.
    cluster.stop_daemon(1);
    NetNs::unpin(&path).unwrap();
    cluster.restart_daemon(1);
    wait_until("the network is exposed again", TIMEOUT, || {
        let attachments = cluster.node(1).exposures();
        attachments
            .iter()
            .any(|attachment| attachment.options.name == "swarm.host")
            && reaches(far_addr)
    });

    let unexposed = cluster.call(1, async |node| node.unexpose("app").await);
    unexposed.unwrap();
    assert!(!reaches(far_addr));
    assert!(!fs::exists(path.parent().unwrap()).unwrap());
    wait_until("the managers know it", TIMEOUT, || {
        cluster.attached() == set(["near", "far"])
    });

    only_a_manager_exposes_a_network_that_is_not_attachable(&cluster);
    both_servers_answer_for_both_networks(&host, &near, far_addr);
}

#[test(slow, namespaces)]
fn an_attachment_in_a_closed_network_admits_the_host_only_if_it_lists_it() {
    let cluster = Cluster::with_workers(1);
    cluster.ensure_network(NetworkOptions::new("app").closed());
    let (listing, plain) = (Container::serving("listing"), Container::serving("plain"));
    let policy = AccessPolicy::default().allow_from("swarm.host:80".parse().unwrap());
    let plain_addr = cluster.attach(0, plain.options("app")).addresses[0].addr();
    let listing_addr = cluster
        .attach(0, listing.options("app").access(policy))
        .addresses[0]
        .addr();

    let host = cluster.run(1, async { NetNs::current().unwrap() });
    cluster
        .call(1, async |node| node.expose("app").await)
        .unwrap();
    wait_until("the host is admitted", TIMEOUT, || {
        ask(&host, (listing_addr, 80).into()).is_ok()
    });
    assert!(ask(&host, (plain_addr, 80).into()).is_err());
    assert!(ask(&plain.netns, (listing_addr, 80).into()).is_err());
}

fn only_a_manager_exposes_a_network_that_is_not_attachable(cluster: &Cluster) {
    cluster.create_network(json!({"Name": "closed"}));
    for (node, network) in [(1, "closed"), (0, "ingress")] {
        let refused = cluster.call(node, async move |node| node.expose(network).await);
        assert_eq!(refused.unwrap_err().kind(), ErrorKind::PermissionDenied);
    }

    let router = cluster.call(0, async |node| node.expose("closed").await);
    let router = router.unwrap();
    cluster
        .run(0, async move { router.detach().await })
        .unwrap();
}

/// Connects a running container to a bridge whose server answers 192.0.2.7 for every name.
fn both_servers_answer_for_both_networks(host: &NetNs, container: &Container, far_addr: IpAddr) {
    let path = container.path();
    shell(
        host,
        &format!("ip link add br0 up type veth peer br0 netns {path}"),
    );
    shell(host, "ip addr add 10.89.0.1/24 dev br0");
    shell(
        &container.netns,
        "ip addr add 10.89.0.2/24 dev br0; ip link set br0 up",
    );

    let socket = host.run(|| UdpSocket::bind("10.89.0.1:53"));
    let socket = socket.unwrap().unwrap();
    thread::spawn(move || {
        let mut query = [0; 512];
        while let Ok((len, client)) = socket.recv_from(&mut query) {
            query[2] |= 0x80; // it is a response
            query[7] = 1; // with one record
            let record = b"\xc0\x0c\0\x01\0\x01\0\0\0\x01\0\x04\xc0\0\x02\x07";
            let _ = socket.send_to(&[&query[..len], record].concat(), client);
        }
    });

    for server in ["127.0.0.11", "10.89.0.1"] {
        for (name, expected) in [("far", far_addr), ("box", [192, 0, 2, 7].into())] {
            wait_until(&format!("{server} answers for {name}"), TIMEOUT, || {
                lookup(&container.netns, server, name) == Some(expected)
            });
        }
    }
}

/// The last four bytes of the answer for a name of three letters.
fn lookup(netns: &NetNs, server: &str, name: &str) -> Option<IpAddr> {
    let header = b"\0\x01\x01\0\0\x01\0\0\0\0\0\0\x03";
    let query = [header, name.as_bytes(), b"\0\0\x01\0\x01"].concat();
    let socket = netns.run(|| UdpSocket::bind("0.0.0.0:0")).ok()?.ok()?;
    socket.set_read_timeout(Some(Duration::from_secs(2))).ok()?;
    socket.send_to(&query, (server, 53)).ok()?;

    let mut answer = [0; 512];
    let len = socket.recv(&mut answer).ok()?;
    answer[..len]
        .last_chunk::<4>()
        .map(|octets| IpAddr::from(*octets))
}

fn shell(netns: &NetNs, script: &str) {
    let status = netns.run(|| Command::new("sh").args(["-ec", script]).status());
    assert!(status.unwrap().unwrap().success(), "{script}");
}
