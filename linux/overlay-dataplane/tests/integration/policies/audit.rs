//! An audit counts exactly what enforcing denies.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    thread,
    time::Duration,
};

use overlay_dataplane::{AccessPolicy, Connections, NetNs, Peer, Transport};
use socket2::{Domain, Socket, Type};

use super::{
    GROUP, Sink, allow_from, reaches,
    swarm::{Swarm, lan_addr, published},
};
use crate::{
    cluster::Kind,
    programs::{ip, shell},
};

#[test(namespaces, programs("ip"))]
fn an_audit_shows_every_kind_of_traffic_that_enforcing_denies() {
    for kind in [Kind::Kernel, Kind::UserSpace] {
        let swarm = Swarm::new(kind);
        let [subject, b, c, d] = [0, 3, 5, 7].map(|index| &swarm.members[index].netns);
        let sink = Sink::new(subject);
        sink.0
            .join_multicast_v4(&GROUP, &Ipv4Addr::new(10, 0, 1, 11))
            .unwrap();
        shell(
            subject,
            "ip addr add 10.0.1.200/32 dev eth0; ip route add 10.0.1.16 dev eth0 src 10.0.1.200",
        );
        shell(
            subject,
            "ip route add 10.0.1.250 via 10.0.1.14; ip route add fd77::1 via fd00:1::14",
        );

        let send = || {
            for (from, to) in [
                (subject, "192.0.2.99"),
                (subject, "fd99::99"),
                (b, "10.0.1.11"),
                (c, "ff02::1"),
            ] {
                ping(from, ip(to));
            }
            send_icmp(subject, ip("ff02::1"), &ROUTER_ADVERTISEMENT);
            Sink::send(b, ip("10.0.1.255"));
            Sink::send(d, GROUP.into());

            // The first three need routing. The others are allowed, and must not show up.
            for to in [
                "10.0.1.250",
                "fd77::1",
                "10.0.1.16",
                "10.0.1.14",
                "fd00:1::14",
                "10.0.1.101",
                "10.0.1.255",
                "239.1.2.3",
            ] {
                Sink::send(subject, ip(to));
            }
        };
        let expected = [
            "id-0 > 192.0.2.99 protocol 1",
            "id-0 > fd99::99 protocol 58",
            "id-1 > id-0 protocol 1",
            "id-2 > id-0 protocol 58",
            "id-1 > id-0 port 9999",
            "id-3 > id-0 port 9999",
            "id-0 > 10.0.1.250 port 9999 routed",
            "id-0 > ff02::1 protocol 58 routed",
            "id-0 > fd77::1 port 9999 routed",
            "id-0 > 10.0.1.200 port 9999 routed",
        ];

        swarm.set_policy(0, &AccessPolicy::closed().audit());
        expect_rows(&swarm, |row| row.audited, &expected, send);
        expect_rows(&swarm, |row| row.denied, &[], || {});

        swarm.set_policy(0, &AccessPolicy::closed());
        expect_rows(&swarm, |row| row.denied, &expected, send);

        // A workload still hears its own multicast.
        assert!(sink.count() > 0);
        Sink::send(subject, GROUP.into());
        assert!(sink.0.recv(&mut [0; 8]).is_ok());
    }
}

#[test(namespaces)]
fn a_stricter_list_is_audited_while_the_current_one_is_enforced() {
    let swarm = Swarm::new(Kind::Kernel);
    let [subject, b, c] = [0, 2, 4].map(|index| &swarm.members[index].netns);
    let outside = &swarm.cluster.client;

    // Each audited list also has an entry that the enforced one lacks, which must open nothing.
    let current = allow_from("b")
        .allow_to("192.0.2.99".parse().unwrap())
        .publish_from("192.0.2.99".parse().unwrap());
    let stricter = allow_from("b:80, c")
        .allow_to("192.0.2.99:80, [fd99::99]:80".parse().unwrap())
        .publish_from("192.0.2.99:8080, [fd99::99]:8080".parse().unwrap());
    swarm.set_policy(0, &current.with_audit(stricter));

    for port in [80, 81] {
        for (client, is_allowed) in [(b, true), (c, false)] {
            assert_eq!(reaches(client, ip("10.0.1.11"), port), is_allowed);
            assert_eq!(
                reaches(subject, lan_addr(99, !is_allowed), port),
                is_allowed
            );
            assert_eq!(
                reaches(outside, lan_addr(10, !is_allowed), published(0, port)),
                is_allowed
            );
        }
    }

    // The findings outlive the workload.
    swarm.cluster.update_all(|state| {
        state.remove_endpoint("w0", "ingress");
        state.remove_workload("w0");
    });
    let expected = [
        "id-1 > id-0 port 81",
        "id-0 > 192.0.2.99 port 81",
        "192.0.2.99 > id-0 port 8081",
    ];
    expect_rows(&swarm, |row| row.audited, &expected, || {});
}

#[test(namespaces)]
fn an_audit_shows_the_broadcasts_that_a_virtual_machine_receives() {
    let swarm = Swarm::new(Kind::Kernel);
    swarm.cluster.update_all(|state| {
        state.remove_endpoint("w6", "ingress");
        state.remove_workload("w6");
    });
    let guest = swarm.cluster.add_guest(0, 50, 1, Some("id-3"));
    let sink = Sink::new(guest.netns());

    swarm.set_policy(3, &allow_from("a, b").with_audit(allow_from("a")));
    expect_rows(
        &swarm,
        |row| row.audited,
        &["id-1 > id-3 port 9999"],
        || {
            Sink::send(&swarm.members[3].netns, ip("10.0.1.255"));
        },
    );
    assert!(sink.count_expecting(1) > 0);
}

/// Repeats `send` until the first host has counted the expected rows, and checks that there are no others.
#[track_caller]
fn expect_rows(swarm: &Swarm, count: fn(&Connections) -> u64, expected: &[&str], send: impl Fn()) {
    let expected: BTreeSet<String> = expected.iter().map(ToString::to_string).collect();
    let mut found = BTreeSet::new();
    for _ in 0..30 {
        send();
        let rows = swarm.cluster.planes[0].connections();
        found = rows
            .iter()
            .filter(|row| count(row) > 0)
            .map(describe)
            .collect();
        if found.is_superset(&expected) {
            break;
        }
        thread::sleep(Duration::from_millis(200));
    }
    assert_eq!(found, expected);
}

fn ping(from: &NetNs, to: IpAddr) {
    // The checksum is that of IPv4. For IPv6, the kernel fills it in.
    let echo_request = if to.is_ipv4() { 8 } else { 128 };
    send_icmp(from, to, &[echo_request, 0, 0xf7, 0xff, 0, 0, 0, 0]);
}

fn send_icmp(from: &NetNs, to: IpAddr, message: &[u8]) {
    let protocol = if to.is_ipv4() { 1 } else { 58 };
    let to = SocketAddr::new(to, 0);
    let socket = from
        .run(|| Socket::new(Domain::for_address(to), Type::RAW, Some(protocol.into())))
        .unwrap()
        .unwrap();
    if to.ip().is_multicast() {
        socket.bind_device(Some(b"eth0")).unwrap();
    }
    socket.send_to(message, &to.into()).unwrap();
}

fn describe(row: &Connections) -> String {
    let [client, server] = [&row.client, &row.server].map(|peer| match peer {
        Peer::Service(id) => id.to_string(),
        Peer::Workload(id) => id.to_string(),
        Peer::Address(subnet) => subnet.addr().to_string(),
    });
    let suffix = if row.is_routed { " routed" } else { "" };
    match row.transport {
        Transport::Portless(number) => format!("{client} > {server} protocol {number}{suffix}"),
        Transport::Port(_, port) => format!("{client} > {server} port {port}{suffix}"),
        Transport::OtherPorts(_) => format!("{client} > {server} other ports{suffix}"),
    }
}

const ROUTER_ADVERTISEMENT: [u8; 8] = [134, 0, 0, 0, 0, 0, 0, 0];
