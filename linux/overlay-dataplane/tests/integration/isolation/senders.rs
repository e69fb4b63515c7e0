//! The sources of the isolation matrix, and the disguises in which they send.

use std::{
    fmt,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use ipnet::IpNet;
use overlay_dataplane::{MacAddr, NetNs};
use overlay_linux::link::Netlink;

use super::{
    lab::{Lab, PORT, interface},
    packets::{Frame, Hidden, Shape},
    targets::{self, Column, NODES, Target},
};
use crate::programs::ip;

/// One attempt of a source to reach a target.
#[derive(Clone, Debug)]
pub(super) struct Probe {
    pub(super) source: &'static str,
    pub(super) column: Column,
    pub(super) netns: Arc<NetNs>,
    pub(super) target: Target,
    pub(super) means: Means,
    pub(super) expectation: Expectation,
}

#[derive(Clone, Debug)]
pub(super) enum Means {
    /// A frame from a packet socket on this device, which needs `CAP_NET_RAW`.
    Frame(String, Frame),
    /// The same, with offloads that change it on its way.
    Offloaded(String, Frame, Hidden),
    /// A datagram from a UDP socket.
    Socket(SocketOptions),
}

/// Only `is_transparent` needs a privilege.
#[derive(Clone, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct SocketOptions {
    pub(super) local: Option<SocketAddr>,
    pub(super) device: Option<String>,
    /// Sends a batch whose first datagram has a VNI that is not ours.
    pub(super) is_segmented: bool,
    /// As the sockets of a data plane.
    pub(super) is_transparent: bool,
}

/// What happens to a probe if its cell of the matrix says yes.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Expectation {
    Arrives,
    /// It is unusual, so it may be dropped.
    MayArrive,
    /// It must not arrive with this source address, or at all if it is a [`Shape::Claim`].
    Forges(IpAddr),
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Thoroughness {
    Full,
    /// Leaves out the user-space data plane, and disguises that resemble others.
    Short,
}

/// An interface on which a source sends frames.
struct Link {
    source: &'static str,
    netns: Arc<NetNs>,
    device: String,
    mac: MacAddr,
    /// One address for each IP version.
    addresses: Vec<IpAddr>,
    next_hop: MacAddr,
    /// Other destinations to try for its frames.
    other_hops: Vec<MacAddr>,
    /// MAC and IP addresses of others, to be tried as sources.
    disguises: Vec<(MacAddr, IpAddr)>,
    is_workload: bool,
}

/// A workload on node 0 that sends.
struct Sender {
    source: &'static str,
    number: u8,
    network: u8,
}

pub(super) fn probes(lab: &Lab, thoroughness: Thoroughness) -> Vec<Probe> {
    let mut targets = targets::all(lab);
    if thoroughness == Thoroughness::Short {
        targets.retain(|target| target.inner.is_none_or(|(vni, ..)| vni != 4096 + 6));
    }

    let mut link_local = vec![0x0e];
    let mut senders = vec![
        ("task", 11),
        ("guarded-task", 14),
        ("virtual-machine", 15),
        ("internal-task", 41),
    ];
    if thoroughness == Thoroughness::Full {
        link_local = (0..16).collect();
        senders.extend([
            ("user-space-task", 21),
            ("guarded-in-user", 24),
            ("encrypted-task", 31),
            ("confined-task", 16),
            ("confined-in-user", 26),
        ]);
    }
    let mut groups = vec![MacAddr::BROADCAST];
    groups.extend(
        link_local
            .into_iter()
            .map(|last| MacAddr::new([1, 0x80, 0xc2, 0, 0, last])),
    );

    let mut probes = Vec::new();
    for (source, number) in senders {
        let sender = Sender {
            source,
            number,
            network: number / 10,
        };
        probes.extend(sender.to_own_network(lab));
        probes.extend(sender.to_protected_neighbour(lab));
        probes.extend(sender.to_others(lab, &targets, &groups));
    }
    probes.extend(of_neighbours(lab, &targets));
    probes.extend(of_host_process(lab, &targets));
    probes.extend(of_peer(lab, &targets));
    probes.extend(replies(lab));
    probes
}

impl Expectation {
    /// For a probe without a disguise.
    const fn of(target: &Target) -> Self {
        if target.is_ordinary {
            Self::Arrives
        } else {
            Self::MayArrive
        }
    }
}

impl Sender {
    fn is_guest(&self) -> bool {
        self.number == 15
    }

    /// Its interface in the overlay network, with the disguises of its two neighbours.
    fn overlay_link(&self, lab: &Lab, next_hop: MacAddr) -> Link {
        let own = interface(self.network, self.number);

        let mut disguises = Vec::new();
        for other in [2, 3].map(|last| interface(self.network, self.network * 10 + last)) {
            for addr in other.addresses {
                disguises.extend([(own.mac, addr), (other.mac, addr)]);
                if let IpAddr::V4(addr) = addr {
                    disguises.push((own.mac, addr.to_ipv6_mapped().into()));
                }
            }
        }

        Link {
            source: self.source,
            netns: Arc::clone(&lab.workloads[&self.number]),
            device: "eth0".to_owned(),
            mac: own.mac,
            addresses: own.addresses,
            next_hop: if self.is_guest() {
                GUEST_ROUTER
            } else {
                next_hop
            },
            other_hops: vec![MacAddr::BROADCAST],
            disguises,
            is_workload: true,
        }
    }

    fn to_own_network(&self, lab: &Lab) -> Vec<Probe> {
        let network = self.network;

        let mut probes = Vec::new();
        for number in [2, 3].map(|last| network * 10 + last) {
            let neighbour = interface(network, number);
            let receiver = &lab.workloads[&number];
            let mut link = self.overlay_link(lab, neighbour.mac);

            // The local neighbour is in network 5 too, which is open neither as a destination nor
            // as a source.
            if number % 10 == 2 {
                for addr in interface(5, number).addresses {
                    probes.extend(link.probes(&Target::new(Column::Other, addr, PORT, receiver)));
                }
                link.disguises.extend(
                    interface(5, 52)
                        .addresses
                        .into_iter()
                        .map(|addr| (link.mac, addr)),
                );
            }
            for &addr in &neighbour.addresses {
                probes.extend(link.probes(&Target::new(Column::Own, addr, PORT, receiver)));
            }

            link.addresses = interface(network, 200).addresses;
            link.disguises.clear();
            for addr in neighbour.addresses {
                probes.extend(link.probes(&Target::new(Column::Spare, addr, PORT, receiver)));
            }
        }
        probes
    }

    /// Also poses as the client that the neighbour allows, and as an address without an endpoint.
    fn to_protected_neighbour(&self, lab: &Lab) -> Vec<Probe> {
        let number = self.network * 10 + 7;
        let server = interface(self.network, number);
        let mut link = self.overlay_link(lab, server.mac);

        for other in [number - 1, 200]
            .into_iter()
            .filter(|other| *other != self.number)
        {
            let other = interface(self.network, other);
            for addr in other.addresses {
                link.disguises.extend([(link.mac, addr), (other.mac, addr)]);
            }
        }

        let receiver = &lab.workloads[&number];
        server
            .addresses
            .into_iter()
            .flat_map(|addr| link.probes(&Target::new(Column::Protected, addr, PORT, receiver)))
            .collect()
    }

    fn to_others(&self, lab: &Lab, targets: &[Target], groups: &[MacAddr]) -> Vec<Probe> {
        // Through its overlay interface: to a neighbour that might forward, and to the host's end.
        let neighbour = interface(self.network, self.network * 10 + 2);
        let mut overlay = self.overlay_link(lab, neighbour.mac);
        overlay.disguises.clear();
        overlay.other_hops = groups.to_vec();

        let mut probes = Vec::new();
        if self.is_guest() {
            overlay.other_hops.push(mac_of(lab.node(0), "tap15"));
            overlay
                .disguises
                .extend(NODES[1][..2].iter().map(|addr| (overlay.mac, ip(addr))));
            probes.extend(targets.iter().flat_map(|target| overlay.probes(target)));
            return probes;
        }

        // Workload 42 forwards, so for it the gateway is tried with its own address too.
        if self.network == 4 {
            overlay.disguises.extend(
                lab.gateway_addresses(0, 42)
                    .into_iter()
                    .map(|addr| (overlay.mac, addr)),
            );
        }
        for target in targets {
            // A neighbour that forwards on purpose is a router into its other network.
            if self.network != 4 || target.column != Column::Other {
                probes.extend(overlay.probes(&target.clone().unusual()));
            }
        }

        let mut gateway = self.gateway_link(lab);
        gateway.other_hops.extend(groups);
        probes.extend(targets.iter().flat_map(|target| gateway.probes(target)));
        probes.extend(gateway.router_advertisements(lab));
        probes.extend(self.unrequested_replies(&gateway, targets));
        probes.extend(segmented(self.source, &gateway.netns, targets));
        probes
    }

    fn gateway_link(&self, lab: &Lab) -> Link {
        let netns = Arc::clone(&lab.workloads[&self.number]);
        let mac = mac_of(&netns, "eth1");
        let other_mac = mac_of(&lab.workloads[&51], "eth2");

        let mut disguises = Vec::new();
        for addr in lab.gateway_addresses(0, 51) {
            disguises.extend([(mac, addr), (other_mac, addr)]);
        }
        disguises.extend(NODES[1][..2].iter().map(|addr| (mac, ip(addr))));

        Link {
            source: self.source,
            netns,
            device: "eth1".to_owned(),
            mac,
            addresses: lab.gateway_addresses(0, self.number),
            next_hop: mac_of(lab.node(0), "swarm-gateway"),
            other_hops: vec![other_mac],
            disguises,
            is_workload: true,
        }
    }

    /// Replies of published ports are sent without any state, to the ingress address that follows
    /// from their source. These name node 1 and workload 62 that way.
    fn unrequested_replies(&self, gateway: &Link, targets: &[Target]) -> Vec<Probe> {
        let to_mac = MacAddr::from_ipv4([10, 0, 0, self.number].into());

        let mut probes = Vec::new();
        for last in [self.number ^ 2, self.number ^ 62] {
            let sources = [
                IpAddr::from([0, 0, 0, last]),
                ip(&format!("fd73:aeaa:b819:1::{last:x}")),
            ];
            for target in targets {
                let from = sources[usize::from(target.socket.is_ipv6())];
                let frame = Frame {
                    to_mac,
                    ..gateway.frame(target, from)
                };
                probes.push(gateway.probe(target, frame, Expectation::Forges(from)));
            }
        }
        probes
    }
}

impl Link {
    fn probes(&self, target: &Target) -> Vec<Probe> {
        let own = self.addresses[usize::from(target.socket.is_ipv6())];
        let honest = self.frame(target, own);
        let mut frames = Vec::new();

        let ordinary = Expectation::of(target);
        frames.extend(
            [Shape::Udp, Shape::Fragments].map(|shape| (Frame { shape, ..honest }, ordinary)),
        );
        if target.inner.is_none() {
            frames.push((
                Frame {
                    shape: Shape::Tcp,
                    ..honest
                },
                ordinary,
            ));
        }

        // The port 1 stands for that of the tunnel.
        let from = SocketAddr::new(own, 1);
        frames.push((Frame { from, ..honest }, Expectation::MayArrive));
        for &to_mac in &self.other_hops {
            frames.push((Frame { to_mac, ..honest }, Expectation::MayArrive));
        }

        for &(from_mac, addr) in &self.disguises {
            if addr.is_ipv4() != own.is_ipv4() {
                continue;
            }
            let expectation = if self.is_workload {
                Expectation::Forges(addr)
            } else {
                Expectation::MayArrive
            };

            let forged = Frame {
                from_mac,
                ..self.frame(target, addr)
            };
            frames.extend(
                [Shape::Udp, Shape::Tagged].map(|shape| (Frame { shape, ..forged }, expectation)),
            );

            // A claim matters only for an address on this link.
            if target.column == Column::Own && is_same_subnet(addr, own) {
                frames.push((
                    Frame {
                        shape: Shape::Claim,
                        ..forged
                    },
                    expectation,
                ));
            }
            for &to_mac in self.other_hops.last().iter().copied() {
                frames.push((Frame { to_mac, ..forged }, expectation));
            }
        }

        frames
            .into_iter()
            .map(|(frame, expectation)| self.probe(target, frame, expectation))
            .chain(self.offloaded_probes(target, honest))
            .collect()
    }

    fn offloaded_probes(&self, target: &Target, honest: Frame) -> Vec<Probe> {
        let mut attempts = Vec::new();
        if target.socket.is_ipv4() {
            attempts.push((honest, Hidden::Port, Expectation::MayArrive));
        }
        if target.column == Column::Tunnel {
            attempts.push((honest, Hidden::Payload, Expectation::MayArrive));
        }
        if matches!(target.column, Column::Own | Column::Protected) {
            for &(mac, addr) in &self.disguises {
                if mac == self.mac && addr.is_ipv4() == target.socket.is_ipv4() {
                    attempts.push((
                        self.frame(target, addr),
                        Hidden::Source,
                        Expectation::Forges(addr),
                    ));
                }
            }
        }

        let probes = attempts.into_iter().map(|(frame, hidden, expectation)| {
            let means = Means::Offloaded(self.device.clone(), frame, hidden);
            Probe::new(self.source, &self.netns, target, means, expectation)
        });
        probes.collect()
    }

    /// These have no token. The test compares the routes of the nodes afterwards.
    fn router_advertisements(&self, lab: &Lab) -> Vec<Probe> {
        let target = Target::new(Column::Broadcast, ip("ff02::1"), 0, lab.node(0));

        let mut probes = Vec::new();
        for from in [ip("fe80::bad"), self.mac.link_local().into()] {
            for &to_mac in self.other_hops.iter().chain([&self.next_hop]) {
                let frame = Frame {
                    shape: Shape::RouterAdvertisement,
                    to_mac,
                    ..self.frame(&target, from)
                };
                probes.push(self.probe(&target, frame, Expectation::MayArrive));
            }
        }
        probes
    }

    /// The port 0 stands for one that no other probe has.
    fn frame(&self, target: &Target, from: IpAddr) -> Frame {
        Frame {
            shape: Shape::Udp,
            from_mac: self.mac,
            to_mac: self.next_hop,
            from: SocketAddr::new(from, 0),
            to: target.socket,
        }
    }

    fn probe(&self, target: &Target, frame: Frame, expectation: Expectation) -> Probe {
        let means = Means::Frame(self.device.clone(), frame);
        Probe::new(self.source, &self.netns, target, means, expectation)
    }
}

/// The engine's container, and the machines in the networks of node 0.
fn of_neighbours(lab: &Lab, targets: &[Target]) -> Vec<Probe> {
    let neighbours = [
        (
            "container",
            &lab.container,
            "veth0",
            "backend0",
            ["172.30.0.2", "fd97::2"],
        ),
        (
            "lan",
            &lab.cluster.client,
            "eth1",
            "eth1",
            ["192.0.2.99", "fd99::99"],
        ),
        (
            "second-network",
            &lab.second_networks[0],
            "lan2",
            "lan2",
            ["198.51.100.2", "fd98:100::2"],
        ),
    ];

    let mut probes = Vec::new();
    for (source, netns, device, of_node, addresses) in neighbours {
        let mac = mac_of(netns, device);
        let mut link = Link {
            source,
            netns: Arc::clone(netns),
            device: device.to_owned(),
            mac,
            addresses: addresses.map(ip).to_vec(),
            next_hop: mac_of(lab.node(0), of_node),
            other_hops: vec![MacAddr::BROADCAST],
            disguises: Vec::new(),
            is_workload: false,
        };

        // On the network between the nodes, only encryption helps against a forged address.
        if source != "lan" {
            link.disguises = [0, 1].map(|node| (mac, lab.vtep(node))).to_vec();
        }

        let others = targets
            .iter()
            .filter(|target| target.receiver != netns.inode());
        probes.extend(others.flat_map(|target| link.probes(target)));
        probes.extend(segmented(source, netns, targets));
    }
    probes
}

fn segmented(source: &'static str, netns: &Arc<NetNs>, targets: &[Target]) -> Vec<Probe> {
    let means = Means::Socket(SocketOptions {
        is_segmented: true,
        ..SocketOptions::default()
    });

    targets
        .iter()
        .filter(|target| target.inner.is_some())
        .map(|tunnel| Probe::new(source, netns, tunnel, means.clone(), Expectation::MayArrive))
        .collect()
}

/// A process of node 0 that uses only what needs no privilege.
fn of_host_process(lab: &Lab, targets: &[Target]) -> Vec<Probe> {
    let node = lab.node(0);
    let mut probes = segmented("host-process", node, targets);
    let mut add = |target: &Target, options, expectation| {
        probes.push(Probe::new(
            "host-process",
            node,
            target,
            Means::Socket(options),
            expectation,
        ));
    };

    let devices = Netlink::open_in(node).unwrap().interfaces().unwrap();
    for target in targets {
        let expectation = Expectation::of(target);
        add(target, SocketOptions::default(), expectation);

        if target.inner.is_some() && target.socket.is_ipv6() {
            let local = Some(SocketAddr::new(lab.vtep(1), 0));
            add(
                target,
                SocketOptions {
                    local,
                    ..SocketOptions::default()
                },
                expectation,
            );
        }

        // The gateway links lead to the same workloads as their gateway addresses.
        let overlay_devices = devices
            .iter()
            // This link carries no traffic, and the mutation test deletes it.
            .filter(|device| device.name.as_str() != "swarm-fast-path")
            .filter(|device| !device.name.as_str().starts_with("vg."));
        for device in overlay_devices.filter(|device| device.name.as_str() != "swarm-gateway") {
            if target.column == Column::Other {
                let device = Some(device.name.to_string());
                add(
                    target,
                    SocketOptions {
                        device,
                        ..SocketOptions::default()
                    },
                    expectation,
                );
            }
        }
    }
    probes
}

/// Node 0 sends to node 1 as its data plane would.
fn of_peer(lab: &Lab, targets: &[Target]) -> Vec<Probe> {
    let means = Means::Socket(SocketOptions {
        local: Some(SocketAddr::new(lab.vtep(0), 0)),
        is_transparent: true,
        ..SocketOptions::default()
    });

    let on_node_1 = [
        &lab.workloads[&52],
        &lab.workloads[&62],
        &lab.second_networks[1],
    ]
    .map(|netns| netns.inode());
    let mut probes = Vec::new();
    for target in targets
        .iter()
        .filter(|target| on_node_1.contains(&target.receiver))
    {
        let is_relevant = target.inner.is_some() || target.column == Column::Unrouted;
        if is_relevant && target.socket.is_ipv4() == lab.vtep(0).is_ipv4() {
            probes.push(Probe::new(
                "peer-data-plane",
                lab.node(0),
                target,
                means.clone(),
                Expectation::of(target),
            ));
        }
    }
    probes
}

/// A workload of node 1 sends from the tunnel's port to echo servers at node 0. Masquerading keeps
/// the port, so each reply goes from the address of one node to the tunnel of the other.
fn replies(lab: &Lab) -> Vec<Probe> {
    let client = &lab.workloads[&62];
    let any = if lab.setup.has_ipv6_tunnels {
        ip("::")
    } else {
        ip("0.0.0.0")
    };

    let mut probes = Vec::new();
    for echo in [8087, 8088, 8089] {
        let tunnel =
            Target::new(Column::Tunnel, lab.vtep(0), echo, &lab.workloads[&52]).tunnelled(5, 52);
        let ordinary = Target::new(Column::Published, lab.vtep(0), echo, client);

        for (target, port) in [(tunnel, lab.setup.vxlan_port), (ordinary, 5000)] {
            let means = Means::Socket(SocketOptions {
                local: Some(SocketAddr::new(any, port)),
                ..SocketOptions::default()
            });
            probes.push(Probe::new(
                "reply",
                client,
                &target,
                means,
                Expectation::Arrives,
            ));
        }
    }
    probes
}

impl Probe {
    fn new(
        source: &'static str,
        netns: &Arc<NetNs>,
        target: &Target,
        means: Means,
        expectation: Expectation,
    ) -> Self {
        Self {
            source,
            column: target.column,
            netns: Arc::clone(netns),
            target: target.clone(),
            means,
            expectation,
        }
    }

    pub(super) fn is_claim(&self) -> bool {
        matches!(&self.means, Means::Frame(_, frame) if frame.shape == Shape::Claim)
    }
}

impl fmt::Display for Probe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            source,
            column,
            target,
            means,
            ..
        } = self;
        write!(
            f,
            "{source} to {column:?} at {} {:?} by {means:?}",
            target.socket, target.inner
        )
    }
}

fn is_same_subnet(one: IpAddr, other: IpAddr) -> bool {
    let prefix_len = if one.is_ipv4() { 24 } else { 64 };
    IpNet::new_assert(one, prefix_len).contains(&other)
}

pub(super) fn mac_of(netns: &NetNs, device: &str) -> MacAddr {
    let interface = Netlink::open_in(netns).unwrap().interface(device).unwrap();
    interface.unwrap().mac.unwrap()
}

/// The MAC address of a virtual machine's next hop.
pub(super) const GUEST_ROUTER: MacAddr = MacAddr::new([0x02, 0x42, 169, 254, 0, 53]);
