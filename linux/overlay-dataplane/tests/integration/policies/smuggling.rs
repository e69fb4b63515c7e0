//! Packets that a stateful firewall usually waves through, tried as ways around `allow_to`.

use std::{
    io::{ErrorKind, Read},
    net::{IpAddr, SocketAddr, UdpSocket},
    sync::Arc,
    time::Duration,
};

use overlay_dataplane::{AccessPolicy, Interface, NetNs, Protocol, PublishedPort, Workload};
use socket2::{Domain, SockRef, Socket, Type};

use super::swarm::{Swarm, lan_addr, serve_all};
use crate::{
    cluster::Kind,
    isolation::packets::checksum,
    programs::{answer_timeout, ask_udp, connect, expect, ip, shell, udp_socket},
};

#[test(namespaces)]
fn neighbour_discovery_does_not_leave_the_host() {
    check(Domain::IPV6, ICMPV6, has_secret, |swarm, restrict| {
        restrict();
        let solicitation = [&[135, 0, 0, 0, 0, 0, 0, 0], &SECRET[..]].concat();
        send_icmp(swarm, true, &solicitation);
    });
}

#[test(namespaces)]
fn a_reset_of_a_revoked_connection_does_not_leave_the_host() {
    let is_reset = |segment: &[u8]| segment[13] & 0x04 != 0;

    check(Domain::IPV6, TCP, is_reset, |swarm, restrict| {
        let stream = connect(sender(swarm), lan_addr(99, true), 80).unwrap();
        restrict();
        SockRef::from(&stream)
            .set_linger(Some(Duration::ZERO))
            .unwrap();
    });
}

#[test(namespaces)]
fn an_icmp_error_about_a_revoked_flow_does_not_leave_the_host() {
    check(Domain::IPV4, ICMP, has_secret, |swarm, restrict| {
        let flow = udp_socket(sender(swarm), lan_addr(99, false), 80);
        expect("server 192.0.2.10", || ask_udp(&flow));
        restrict();

        let local = (bridge_addr(swarm, false), flow.local_addr().unwrap().port());
        send_icmp(
            swarm,
            false,
            &port_unreachable(flow.peer_addr().unwrap(), local.into()),
        );
    });
}

#[test(namespaces)]
fn an_icmp_error_about_a_flow_of_someone_else_does_not_leave_the_host() {
    check(Domain::IPV4, ICMP, has_secret, |swarm, restrict| {
        restrict();
        let flow = udp_socket(&swarm.cluster.client, lan_addr(10, false), 80);
        expect("server 192.0.2.99", || ask_udp(&flow));

        let error = port_unreachable(flow.local_addr().unwrap(), flow.peer_addr().unwrap());
        send_icmp(swarm, false, &error);
    });
}

#[test(namespaces, programs("ip"))]
fn an_icmp_error_does_not_leave_through_the_routing_mesh() {
    check(Domain::IPV4, ICMP, has_secret, |swarm, restrict| {
        restrict();
        add_host_port(swarm, 1, AccessPolicy::default());
        let flow = udp_socket(&swarm.cluster.client, lan_addr(11, false), 9000);
        expect_refusal(&flow);

        let backend = swarm.cluster.sync(1).gateway_addresses["deaf"][0];
        let error = port_unreachable(flow.local_addr().unwrap(), (backend, 80).into());

        // A mesh reply goes to the sender's own ingress MAC address, and its source selects the host.
        shell(
            sender(swarm),
            "ip neigh replace 192.0.2.99 lladdr 02:42:0a:00:00:0b dev eth1
             ip route replace 192.0.2.99 dev eth1",
        );
        let socket = raw_socket(sender(swarm), Domain::IPV4, ICMP);
        socket.set_ip_transparent_v4(true).unwrap();
        socket
            .bind(&SocketAddr::from(([0, 0, 0, 11 ^ 2], 0)).into())
            .unwrap();
        socket
            .send_to(&error, &flow.local_addr().unwrap().into())
            .unwrap();
    });
}

/// A reply to a broadcast has a different source, so conntrack takes it for a new connection of the
/// neighbour, which is free to leave the swarm.
#[test(namespaces, programs("ip"))]
fn a_neighbour_cannot_be_made_to_reply_to_a_forged_outside_address() {
    let is_reply = |packet: &[u8]| packet.ends_with(b"server 192.0.2.99\n");

    check(Domain::IPV4, UDP, is_reply, |swarm, restrict| {
        restrict();
        shell(
            &swarm.members[2].netns,
            "for it in /proc/sys/net/ipv4/conf/*/rp_filter; do echo 0 > $it; done",
        );

        let socket = sender(swarm).run(|| Socket::new(Domain::IPV4, Type::DGRAM, None));
        let socket = socket.unwrap().unwrap();
        socket.set_ip_transparent_v4(true).unwrap();
        socket.set_broadcast(true).unwrap();
        socket
            .bind(&SocketAddr::new(lan_addr(99, false), 0).into())
            .unwrap();
        socket
            .send_to(b"?", &SocketAddr::new(ip("10.0.1.255"), 80).into())
            .unwrap();
    });
}

#[test(namespaces)]
fn a_confined_server_can_still_report_errors_to_its_own_clients() {
    let swarm = Swarm::new(Kind::Kernel);
    add_host_port(
        &swarm,
        0,
        AccessPolicy::default().allow_to("none".parse().unwrap()),
    );

    for is_ipv6 in [false, true] {
        let socket = udp_socket(&swarm.cluster.client, lan_addr(10, is_ipv6), 9000);
        expect_refusal(&socket);
    }
}

#[track_caller]
fn expect_refusal(socket: &UdpSocket) {
    expect(&ErrorKind::ConnectionRefused.to_string(), || {
        let error = socket
            .send(b"?")
            .and_then(|_| socket.recv(&mut [0; 8]))
            .err()?;
        Some(error.kind().to_string())
    });
}

/// Runs an attack against an enforced policy, and then in audit mode to prove that it would otherwise
/// work. The attack calls its second argument at the point where the policy should take effect.
fn check(
    domain: Domain,
    protocol: i32,
    is_smuggled: fn(&[u8]) -> bool,
    attack: fn(&Swarm, &dyn Fn()),
) {
    let swarm = Swarm::new(Kind::Kernel);
    serve_all(swarm.cluster.hosts[0].netns());
    let mut outside = raw_socket(&swarm.cluster.client, domain, protocol);

    // Resolve the neighbours along the way first, so that a late packet is not taken for a blocked one.
    let _warm =
        [false, true].map(|is_ipv6| connect(sender(&swarm), lan_addr(99, is_ipv6), 80).unwrap());

    for (policy, timeout) in [
        (AccessPolicy::closed(), Duration::from_millis(500)),
        (AccessPolicy::closed().audit(), answer_timeout()),
    ] {
        swarm.set_policy(0, &AccessPolicy::default());
        attack(&swarm, &|| swarm.set_policy(0, &policy));

        outside.set_read_timeout(Some(timeout)).unwrap();
        let mut buffer = [0; 2000];
        let mut has_arrived = false;
        while !has_arrived && let Ok(len) = outside.read(&mut buffer) {
            has_arrived = is_smuggled(&buffer[..len]);
        }
        assert_eq!(has_arrived, policy.is_audit);
    }
}

/// Adds a workload whose UDP port 80, on which nothing listens, is published as port 9000 of its host.
fn add_host_port(swarm: &Swarm, host: usize, policy: AccessPolicy) {
    let netns = Arc::new(NetNs::create().unwrap());
    let mut workload = Workload::new(netns, [Interface::new("1", ip("10.0.1.60"))]);
    workload
        .host_ports
        .push(PublishedPort::new(Protocol::Udp, 9000, 80));
    workload.access = Some(policy);

    let plane = &swarm.cluster.planes[host];
    plane
        .update(|state| state.set_workload("deaf", workload))
        .unwrap();
    swarm.cluster.update_all(|_| {});
}

fn sender(swarm: &Swarm) -> &NetNs {
    &swarm.members[0].netns
}

fn bridge_addr(swarm: &Swarm, is_ipv6: bool) -> IpAddr {
    swarm.cluster.sync(0).gateway_addresses["w0"][usize::from(is_ipv6)]
}

/// Sends to the outside machine. Untracked packets are not translated in the sender's namespace, so
/// they need its address on the gateway bridge to pass the source guard.
fn send_icmp(swarm: &Swarm, is_ipv6: bool, message: &[u8]) {
    let [from, to] =
        [bridge_addr(swarm, is_ipv6), lan_addr(99, is_ipv6)].map(|ip| SocketAddr::new(ip, 0));
    let protocol = if is_ipv6 { ICMPV6 } else { ICMP };

    let socket = raw_socket(sender(swarm), Domain::for_address(to), protocol);
    socket.bind(&from.into()).unwrap();
    socket.send_to(message, &to.into()).unwrap();
}

/// An ICMP error that quotes a datagram between these IPv4 sockets.
fn port_unreachable(from: SocketAddr, to: SocketAddr) -> Vec<u8> {
    let (SocketAddr::V4(from), SocketAddr::V4(to)) = (from, to) else {
        panic!("{from} and {to} must be IPv4");
    };

    let mut message = vec![3, 3, 0, 0, 0, 0, 0, 0];
    message.extend([0x45, 0, 0, 44, 0, 0, 0, 0, 64, 17, 0, 0]);
    message.extend([from, to].map(|addr| addr.ip().octets()).concat());
    message.extend(
        [from.port(), to.port(), 24, 0]
            .map(u16::to_be_bytes)
            .concat(),
    );
    message.extend(SECRET);

    let sum = checksum(&message);
    message[2..4].copy_from_slice(&sum);
    message
}

fn raw_socket(netns: &NetNs, domain: Domain, protocol: i32) -> Socket {
    let socket = netns.run(|| Socket::new(domain, Type::RAW, Some(protocol.into())));
    socket.unwrap().unwrap()
}

fn has_secret(packet: &[u8]) -> bool {
    packet.ends_with(SECRET)
}

const SECRET: &[u8; 16] = b"the crown jewels";
const ICMP: i32 = 1;
const TCP: i32 = 6;
const UDP: i32 = 17;
const ICMPV6: i32 = 58;
