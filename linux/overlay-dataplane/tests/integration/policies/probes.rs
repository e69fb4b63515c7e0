//! Announced probes are not counted, and nothing else escapes the counters.

use std::{
    net::{IpAddr, SocketAddr, TcpStream, UdpSocket},
    time::Duration,
};

use overlay_dataplane::{AccessPolicy, NetNs, ProbeAnnouncement, ProbeFlows, Protocol};
use socket2::{Domain, Socket, Type};

use super::swarm::{Swarm, lan_addr, published, vip};
use crate::{
    cluster::Kind,
    programs::{answer_timeout, ask_again, ip, shell},
};

#[test(namespaces, programs("nft"))]
fn probes_are_counted_neither_as_allowed_nor_as_audited_or_denied() {
    let swarm = Swarm::new(Kind::Kernel);
    let client = &swarm.members[0].netns;
    let mut port = 40_000;

    for (policy, is_allowed) in [
        (AccessPolicy::default(), true),
        (AccessPolicy::closed().audit(), true),
        (AccessPolicy::closed(), false),
    ] {
        swarm.set_policy(0, &policy);
        swarm.set_policy(1, &policy);

        for is_ipv6 in [false, true] {
            for server in [
                (vip(1, is_ipv6), 80),
                (swarm.members[3].addr(is_ipv6), 80),
                (lan_addr(99, is_ipv6), 80),
                (lan_addr(10, is_ipv6), published(1, 80)),
                (lan_addr(11, is_ipv6), published(1, 80)),
            ] {
                port += 1;
                let announcements = announce(&swarm, server.into(), port);
                shell(client, "nft list ruleset");
                let stream = connect_from(client, port, server.into());
                assert_eq!(stream.is_some(), is_allowed, "{server:?}");

                // The connection has packets after the end of its announcement.
                drop(announcements);
                swarm.cluster.update_all(|_| {});
                assert!(stream.is_none_or(|stream| ask_again(&stream).is_some()));
                assert_eq!(totals(&swarm), 0, "{server:?} with {policy:?}");
            }
        }
    }
}

#[test(namespaces)]
fn a_connection_that_only_resembles_a_probe_is_counted() {
    let swarm = Swarm::new(Kind::Kernel);
    let [sender, neighbour] = [0, 4].map(|index| &swarm.members[index].netns);
    let mut count = 0;

    for (port, server) in [
        (40_000, swarm.members[3].addr(false)),
        (41_000, lan_addr(99, false)),
    ] {
        let announcements = announce(&swarm, (server, 80).into(), port);
        let mut expect_count = |from: &NetNs, port, server: (IpAddr, u16)| {
            connect_from(from, port, server.into()).unwrap();
            count += 1;
            assert_eq!(totals(&swarm), count, "from port {port} to {server:?}");
        };

        expect_count(neighbour, port, (server, 80));
        expect_count(sender, port + 1, (server, 80));
        expect_count(sender, port, (server, 81));
        expect_count(sender, port, (swarm.members[5].addr(false), 80));

        drop(announcements);
        swarm.cluster.update_all(|_| {});
        expect_count(sender, port, (server, 80));
    }
}

#[test(namespaces)]
fn the_query_of_a_probe_is_forwarded_as_a_probe() {
    let swarm = Swarm::new(Kind::Kernel);
    let plane = &swarm.cluster.planes[0];
    plane.update(|state| {
        let mut workload = state.workload("w0").unwrap().clone();
        workload.dns_servers = vec![lan_addr(99, false)];
        state.set_workload("w0", workload).unwrap();
    });
    swarm.cluster.sync(0);

    let bind = |netns: &NetNs, addr: &str| {
        let socket = netns.run(|| UdpSocket::bind(addr)).unwrap().unwrap();
        socket.set_read_timeout(Some(answer_timeout())).unwrap();
        socket
    };
    let upstream = bind(&swarm.cluster.client, "192.0.2.99:53");

    let mut flows = ProbeFlows::new(Protocol::Udp, (ip("127.0.0.11"), 53).into());
    flows.client_addresses.insert(ip("127.0.0.1"));
    flows.client_ports.insert(40_000);
    flows.sender = Some("w0".into());
    let _announcement = plane.announce_probes(flows);

    for (client, count) in [("127.0.0.1:40000", 0), ("127.0.0.1:40001", 1)] {
        let client = bind(&swarm.members[0].netns, client);
        client.send_to(QUERY, "127.0.0.11:53").unwrap();

        // With the QR bit, the query is its own empty response.
        let mut message = [0; 512];
        let (len, forwarder) = upstream.recv_from(&mut message).unwrap();
        message[2] |= 0x80;
        upstream.send_to(&message[..len], forwarder).unwrap();

        assert_eq!(client.recv(&mut [0; 512]).unwrap(), len);
        assert_eq!(totals(&swarm), count);
    }
}

/// Announces on both hosts that the first member connects from this port.
fn announce(swarm: &Swarm, server: SocketAddr, port: u16) -> Vec<ProbeAnnouncement> {
    let mut flows = ProbeFlows::new(Protocol::Tcp, server);
    flows.client_addresses = [
        swarm.members[0].addr(server.is_ipv6()),
        lan_addr(10, server.is_ipv6()),
    ]
    .into();
    flows.client_ports.insert(port);
    flows.sender = Some("w0".into());
    flows.receivers = ["w2".into(), "w3".into()].into();

    let planes = swarm.cluster.planes.iter();
    let announcements = planes
        .map(|plane| plane.announce_probes(flows.clone()))
        .collect();
    swarm.cluster.update_all(|_| {});
    announcements
}

fn connect_from(netns: &NetNs, port: u16, server: SocketAddr) -> Option<TcpStream> {
    let socket = netns.run(|| Socket::new(Domain::for_address(server), Type::STREAM, None));
    let socket = socket.unwrap().unwrap();
    socket.set_reuse_address(true).unwrap();
    socket.set_linger(Some(Duration::ZERO)).unwrap();
    socket.set_read_timeout(Some(answer_timeout())).unwrap();

    let any = ip(if server.is_ipv4() { "0.0.0.0" } else { "::" });
    socket.bind(&SocketAddr::new(any, port).into()).unwrap();
    socket
        .connect_timeout(&server.into(), answer_timeout())
        .ok()?;
    Some(socket.into())
}

fn totals(swarm: &Swarm) -> u64 {
    let rows = swarm
        .cluster
        .planes
        .iter()
        .flat_map(|plane| plane.connections());
    rows.map(|row| row.opened + row.audited + row.denied).sum()
}

/// Asks for the A record of `example.org`.
const QUERY: &[u8] = b"\0\x01\x01\0\0\x01\0\0\0\0\0\0\x07example\x03org\0\0\x01\0\x01";
