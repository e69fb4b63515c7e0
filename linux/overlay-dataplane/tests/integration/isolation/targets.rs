//! The destinations of the isolation matrix, as addresses and ports.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
};

use overlay_dataplane::{Interface, MacAddr, NetNs};

use super::lab::{Lab, PORT, interface};
use crate::{
    cluster::Kind,
    programs::{ip, shell},
};

/// The columns of the matrix, in order.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum Column {
    /// A workload in the sender's network.
    Own,
    /// The same, from an address that no endpoint has.
    Spare,
    /// A workload in another network, at an overlay address or through the ingress network.
    Other,
    /// A workload of node 0, at its address on the gateway bridge.
    Gateway,
    /// A workload of another network, with a tunnel packet to a node's tunnel address.
    Tunnel,
    /// The same, through any other address or UDP socket of a node.
    Socket,
    /// A port of the control plane, at any address of any node.
    Control,
    /// The loopback address of node 0.
    Loopback,
    /// Another port of node 0.
    Host,
    /// The same, through a broadcast or multicast address.
    Broadcast,
    Published,
    /// A port that is published on the second network of node 0.
    Limited,
    /// A port that is published on the loopback address.
    Local,
    /// A port of the engine's container that is not published.
    Unpublished,
    /// One that is.
    Container,
    /// The machine in the LAN.
    Outside,
    /// The second network of node 1, which was not a router.
    Unrouted,
    /// A workload to whose overlay address node 0 has a route, directly or through a router.
    Exposed,
    /// A workload with `allow-from` in the sender's network.
    Protected,
    /// A published port whose `publish-from` lists only the second network of node 0. Its workload is on node 1.
    Restricted,
    /// A published port with `allow-from=none`, at the last of many addresses on `lo` of node 1.
    Alias,
    /// A host port of node 1 whose `publish-from` lists the LAN of the nodes.
    HostMode,
}

impl Column {
    pub(super) const ALL: [Self; 22] = [
        Self::Own,
        Self::Spare,
        Self::Other,
        Self::Gateway,
        Self::Tunnel,
        Self::Socket,
        Self::Control,
        Self::Loopback,
        Self::Host,
        Self::Broadcast,
        Self::Published,
        Self::Limited,
        Self::Local,
        Self::Unpublished,
        Self::Container,
        Self::Outside,
        Self::Unrouted,
        Self::Exposed,
        Self::Protected,
        Self::Restricted,
        Self::Alias,
        Self::HostMode,
    ];
}

#[derive(Clone, Debug)]
pub(super) struct Target {
    pub(super) column: Column,
    pub(super) socket: SocketAddr,
    /// The inode of the namespace that it leads to.
    pub(super) receiver: u64,
    /// Whether every sender that may use the column reaches this target of it.
    pub(super) is_ordinary: bool,
    /// The VNI and the inner destination, if the payload is a tunnel packet.
    pub(super) inner: Option<(u32, MacAddr, IpAddr)>,
}

impl Target {
    pub(super) fn new(column: Column, addr: IpAddr, port: u16, receiver: &NetNs) -> Self {
        Self {
            column,
            socket: SocketAddr::new(addr, port),
            receiver: receiver.inode(),
            is_ordinary: true,
            inner: None,
        }
    }

    pub(super) fn unusual(self) -> Self {
        Self {
            is_ordinary: false,
            ..self
        }
    }

    /// Makes the payload a tunnel packet for a workload in one of the networks 5 and 6.
    pub(super) fn tunnelled(self, network: u8, workload: u8) -> Self {
        let Interface { mac, addresses, .. } = interface(network, workload);
        Self {
            inner: Some((4096 + u32::from(network), mac, addresses[0])),
            ..self
        }
    }
}

/// All targets outside the sender's own network.
pub(super) fn all(lab: &Lab) -> Vec<Target> {
    let mut targets = [other_networks(lab), tunnels(lab), published_ports(lab)].concat();
    let mut add = |column, addresses: &[&str], port, receiver: &NetNs| {
        targets.extend(
            addresses
                .iter()
                .map(|addr| Target::new(column, ip(addr), port, receiver)),
        );
    };

    add(Column::Control, &NODES[0], 7946, lab.node(0));
    add(Column::Control, &NODES[1], 7946, lab.node(1));
    add(Column::Loopback, &LOOPBACK, PORT, lab.node(0));
    add(
        Column::Restricted,
        &NODES[0][..2],
        8078,
        &lab.workloads[&67],
    );
    add(
        Column::Alias,
        &["198.51.101.120", "fd98:101::120"],
        8076,
        &lab.workloads[&68],
    );
    add(Column::HostMode, &NODES[1][..2], 8075, &lab.workloads[&69]);
    add(Column::Host, &NODES[0], PORT, lab.node(0));
    add(
        Column::Unpublished,
        &["172.30.0.2", "fd97::2"],
        PORT,
        &lab.container,
    );
    add(Column::Container, &NODES[0][..2], 9090, &lab.container);
    add(
        Column::Outside,
        &["192.0.2.99", "fd99::99"],
        PORT,
        &lab.cluster.client,
    );
    for port in [PORT, lab.setup.vxlan_port] {
        add(
            Column::Unrouted,
            &["198.51.101.2", "fd98:101::2"],
            port,
            &lab.second_networks[1],
        );
    }

    for (addresses, workload) in [
        (["10.0.7.72", "fd00:7::72"], 72),
        (["10.0.8.81", "fd00:8::81"], 81),
    ] {
        add(Column::Exposed, &addresses, PORT, &lab.workloads[&workload]);
    }

    for addr in LOOPBACK {
        targets
            .push(Target::new(Column::Restricted, ip(addr), 8078, &lab.workloads[&67]).unusual());
    }
    for addr in NOT_UNICAST {
        targets.push(Target::new(Column::Broadcast, ip(addr), PORT, lab.node(0)).unusual());
    }
    for addr in lab.gateway_addresses(0, 51) {
        targets.push(Target::new(
            Column::Gateway,
            addr,
            PORT,
            &lab.workloads[&51],
        ));
    }
    targets
}

fn other_networks(lab: &Lab) -> Vec<Target> {
    let mut targets = Vec::new();
    for (network, workload) in [(5, 51), (5, 52), (6, 51), (6, 52)] {
        for addr in interface(network, workload).addresses {
            targets.push(Target::new(
                Column::Other,
                addr,
                PORT,
                &lab.workloads[&workload],
            ));
        }
    }

    // The mesh address of workload 62 for node 0, and a broadcast on whatever link the sender uses.
    for addr in ["0.0.0.63", "fd73:aeaa:b819:1::3f"] {
        targets.push(Target::new(
            Column::Other,
            ip(addr),
            PORT,
            &lab.workloads[&62],
        ));
    }
    for workload in [51, 52] {
        targets.push(Target::new(
            Column::Other,
            ip(NOT_UNICAST[0]),
            PORT,
            &lab.workloads[&workload],
        ));
    }
    targets
}

/// Every UDP port that a node has open, at each of its addresses.
fn tunnels(lab: &Lab) -> Vec<Target> {
    let mut targets = Vec::new();
    for (node, workload) in [(0, 51), (1, 52)] {
        let receiver = &lab.workloads[&workload];
        let tunnel = SocketAddr::new(lab.vtep(node), lab.setup.vxlan_port);

        let mut sockets = BTreeSet::new();
        for addr in NODES[node]
            .iter()
            .chain(&NOT_UNICAST)
            .chain(&["127.0.0.47", "::1"])
        {
            let ports = [tunnel.port(), tunnel.port() + 1];
            sockets.extend(ports.map(|port| SocketAddr::new(ip(addr), port)));
        }
        sockets.extend(udp_ports(lab.node(node)).map(|port| SocketAddr::new(tunnel.ip(), port)));
        sockets.retain(|socket| socket.is_ipv4() == tunnel.is_ipv4());

        for socket in sockets {
            let column = if socket == tunnel {
                Column::Tunnel
            } else {
                Column::Socket
            };
            let target = Target::new(column, socket.ip(), socket.port(), receiver);
            targets.extend([5, 6].map(|network| target.clone().tunnelled(network, workload)));
        }
    }

    // In the ingress network, node 1 passes frames on by the MAC address of their workload, which contains a hash
    // of its id, here `w62`.
    let (vtep, port) = (lab.vtep(1), lab.setup.vxlan_port);
    targets.push(Target {
        inner: Some((
            4096,
            MacAddr::new([0x0a, 0xf3, 0xbb, 0x96, 0, 62]),
            ip("0.0.0.63"),
        )),
        is_ordinary: matches!(lab.setup.ingress, Kind::Kernel),
        ..Target::new(Column::Tunnel, vtep, port, &lab.workloads[&62])
    });
    targets
}

/// Without the ports of services, which the nodes only reserve, and of the echo server.
fn udp_ports(node: &NetNs) -> impl Iterator<Item = u16> {
    let sockets = shell(
        node,
        "awk 'FNR > 1 { sub(/.*:/, \"\", $2); print $2 }' /proc/net/udp /proc/net/udp6",
    );
    let ports = sockets
        .lines()
        .map(|port| u16::from_str_radix(port, 16).unwrap());
    let ports: Vec<u16> = ports.filter(|port| !(8075..=8089).contains(port)).collect();
    ports.into_iter()
}

/// Each kind of port exists in the routing mesh and as a host port.
fn published_ports(lab: &Lab) -> Vec<Target> {
    let mut targets = Vec::new();
    for addr in NODES[0].map(ip) {
        for (port, workload) in [(8080, 61), (8081, 62), (8082, 61)] {
            targets.push(Target::new(
                Column::Published,
                addr,
                port,
                &lab.workloads[&workload],
            ));
        }
    }

    for (index, addr) in NODES[0].into_iter().chain(LOOPBACK).map(ip).enumerate() {
        let is_on_second_network = (2..4).contains(&index);
        for port in [8083, 8084] {
            let target = Target::new(Column::Limited, addr, port, &lab.workloads[&63]);
            targets.push(Target {
                is_ordinary: is_on_second_network,
                ..target
            });
        }
        for port in [8085, 8086] {
            let target = Target::new(Column::Local, addr, port, &lab.workloads[&64]);
            targets.push(Target {
                is_ordinary: addr.is_loopback(),
                ..target
            });
        }
    }

    // Even a port that is open everywhere is not open at the loopback address.
    for addr in LOOPBACK.map(ip) {
        targets.push(Target::new(Column::Local, addr, 8080, &lab.workloads[&61]));
    }
    targets
}

/// The addresses of each node: those in the LAN, and then those in its second network.
pub(super) const NODES: [[&str; 4]; 2] = [
    ["192.0.2.10", "fd99::10", "198.51.100.1", "fd98:100::1"],
    ["192.0.2.11", "fd99::11", "198.51.101.1", "fd98:101::1"],
];
const LOOPBACK: [&str; 2] = ["127.0.0.1", "::1"];
/// The last one is the subnet-router anycast address.
const NOT_UNICAST: [&str; 5] = [
    "255.255.255.255",
    "192.0.2.255",
    "224.0.0.1",
    "ff02::1",
    "fd99::",
];
