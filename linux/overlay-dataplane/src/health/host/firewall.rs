//! Rules of the host's firewall that drop the cluster's traffic.
//!
//! The rules are evaluated for typical packets. A rule that blocks some clients does not apply to those,
//! and the [closed ports](super::closed_ports) are reported separately.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use overlay_linux::{
    firewall::{Blocker, Device, Firewall, FlowState, Packet, Tool, Transport},
    link::IpVersion,
    nft::Hook,
    shell,
    shell::CommandLine,
};

use crate::{
    Cause, Finding, HostId, PortKey, Protocol,
    health::{
        cluster_view::{ClusterView, host_name},
        names::list_names,
    },
    model::{
        link_names::{GATEWAY_BRIDGE, INGRESS_DEVICE},
        topology::Topology,
    },
};

/// This host's end of the connections with other hosts.
#[derive(Clone, Debug)]
pub(super) struct Uplink {
    pub(super) device: String,
    pub(super) addr: IpAddr,
}

/// The uplinks of the control plane and of the tunnels, which are often the same.
#[derive(Clone, Debug)]
pub(super) struct Uplinks {
    pub(super) control: Uplink,
    pub(super) tunnels: Uplink,
}

/// The packets to one port between this host and a peer.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct Flow {
    peer: HostId,
    direction: Direction,
    transport: Transport,
    port: u16,
    is_tunnel: bool,
}

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Direction {
    Inbound,
    Outbound,
}

/// The traffic between hosts that a single rule or policy drops.
#[derive(Default)]
struct Blocked<'f> {
    ports: BTreeSet<(u16, Transport)>,
    peers: BTreeSet<&'f HostId>,
}

/// Returns a finding if the firewall drops packets that the host forwards between `uplink` and its workloads.
/// Of the packets of published ports, only `published` are considered.
pub(super) fn examine_forwarded(
    firewall: &Firewall,
    uplink: &Device,
    version: IpVersion,
    published: &[Packet],
) -> Option<Finding> {
    let of_ports = find_forward_drop(firewall, published);
    let of_tasks = find_forward_drop(firewall, &outbound_packets(uplink, version));
    let (blocker, affected) = match (of_ports, of_tasks) {
        (Some(blocker), Some(_)) => (
            blocker,
            "published ports and connections of tasks to other networks",
        ),
        (Some(blocker), None) => (blocker, "published ports"),
        (None, Some(blocker)) => (blocker, "connections of tasks to other networks"),
        (None, None) => return None,
    };

    let protocol = if version == IpVersion::V4 {
        "IPv4"
    } else {
        "IPv6"
    };
    let problem = format!(
        "this host's firewall drops forwarded {protocol} packets by {blocker}, so {affected} fail on this node"
    );
    let finding = Finding::new(Cause::HostFirewall, problem, forwarding_remedy(&blocker));
    Some(finding.about(format!("forwarded {protocol}")))
}

/// Evaluates the rules for the tunnels and the control ports. Hosts that are down are included,
/// because this host's firewall may be the reason.
pub(super) fn dropped_flows(
    firewall: &Firewall,
    topology: &Topology,
    uplinks: &Uplinks,
) -> BTreeMap<Flow, Blocker> {
    let mut ports = vec![(Transport::Udp, topology.vxlan_port, true)];
    for port in &topology.control_ports {
        ports.extend(transport(port.protocol).map(|transport| (transport, port.port, false)));
    }

    let mut dropped = BTreeMap::new();
    for (id, peer) in &topology.peers {
        for &(transport, port, is_tunnel) in &ports {
            let (uplink, remote) = if is_tunnel {
                (&uplinks.tunnels, peer.vtep)
            } else {
                (&uplinks.control, peer.control_addr.unwrap_or(peer.vtep))
            };

            for direction in [Direction::Inbound, Direction::Outbound] {
                let flow = Flow {
                    peer: id.clone(),
                    direction,
                    transport,
                    port,
                    is_tunnel,
                };
                if let Some(blocker) = flow.find_drop(firewall, uplink, remote) {
                    dropped.insert(flow, blocker);
                }
            }
        }
    }
    dropped
}

/// Describes the [`dropped_flows`] that the cluster needs, with one finding per rule and direction.
pub(super) fn explain_flows(
    dropped: &BTreeMap<Flow, Blocker>,
    own: &HostId,
    view: &dyn ClusterView,
) -> Vec<Finding> {
    let mut blockers: BTreeMap<(&Blocker, Direction), Blocked<'_>> = BTreeMap::new();
    for (flow, blocker) in dropped {
        if flow.is_needed(own, view) {
            let blocked = blockers.entry((blocker, flow.direction)).or_default();
            blocked.ports.insert((flow.port, flow.transport));
            blocked.peers.insert(&flow.peer);
        }
    }

    let mut findings = Vec::new();
    for ((blocker, direction), Blocked { ports, peers }) in blockers {
        let list = list_names(ports.iter().map(port_name));
        let preposition = if direction == Direction::Inbound {
            "from"
        } else {
            "to"
        };
        let problem = format!(
            "this host's firewall drops {list} {preposition} {} by {blocker}; the nodes of a swarm need these ports",
            list_names(peers.iter().map(|peer| host_name(view, peer)))
        );

        let remedy = format!(
            "Run {}",
            open_ports(blocker, &blocker.insert_command(), &ports)
        );
        let finding = Finding::new(Cause::HostFirewall, problem, remedy);
        findings.push(finding.about(format!("{list} {preposition} peers")));
    }
    findings
}

fn find_forward_drop(firewall: &Firewall, packets: &[Packet]) -> Option<Blocker> {
    packets
        .iter()
        .find_map(|packet| firewall.find_drop(&Hook::Forward, packet))
}

/// The first packet from an outside client to a task on another node.
pub(super) fn request_to_mesh(uplink: &Device, version: IpVersion) -> Packet {
    Packet {
        input: Some(uplink.clone()),
        output: Some(Device::named(INGRESS_DEVICE)),
        source: Some(remote_host(version)),
        port_before_dnat: Some(REMOTE_PORT),
        ..Packet::new(version, Transport::Tcp, REMOTE_PORT)
    }
}

/// Requests to a published port, for a task on another node and for a local one.
pub(super) fn published_requests(uplink: &Device, version: IpVersion) -> [Packet; 2] {
    let to_mesh = request_to_mesh(uplink, version);
    let to_workload = Packet {
        output: Some(Device::named(WORKLOAD_LINK)),
        ..to_mesh.clone()
    };
    [to_mesh, to_workload]
}

/// The replies to the [`published_requests`].
pub(super) fn published_replies(uplink: &Device, version: IpVersion) -> [Packet; 2] {
    let [to_mesh, to_workload] = published_requests(uplink, version);

    // Packets for a workload leave through its own link, but its packets arrive on the bridge.
    let from_workload = Packet {
        input: Some(Device::named(GATEWAY_BRIDGE)),
        ..to_workload.reply()
    };
    [to_mesh.reply(), from_workload]
}

/// A request of a task to another network, and its reply.
fn outbound_packets(uplink: &Device, version: IpVersion) -> [Packet; 2] {
    let request = Packet {
        input: Some(Device::named(GATEWAY_BRIDGE)),
        output: Some(uplink.clone()),
        destination: Some(remote_host(version)),
        ..Packet::new(version, Transport::Tcp, REMOTE_PORT)
    };
    let reply = Packet {
        output: Some(Device::named(WORKLOAD_LINK)),
        ..request.reply()
    };

    [request, reply]
}

/// A host outside of the swarm, with an address that is reserved for documentation.
pub(super) fn remote_host(version: IpVersion) -> IpAddr {
    match version {
        IpVersion::V4 => Ipv4Addr::new(198, 51, 100, 1).into(),
        IpVersion::V6 => Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1).into(),
    }
}

impl Flow {
    fn is_needed(&self, own: &HostId, view: &dyn ClusterView) -> bool {
        let server = match self.direction {
            Direction::Inbound => own,
            Direction::Outbound => &self.peer,
        };
        let protocol = match self.transport {
            Transport::Tcp => Protocol::Tcp,
            Transport::Udp => Protocol::Udp,
        };
        self.is_tunnel || view.must_be_reachable(server, PortKey::new(protocol, self.port))
    }

    fn find_drop(&self, firewall: &Firewall, uplink: &Uplink, peer: IpAddr) -> Option<Blocker> {
        let device = Device::named(&uplink.device);
        let mut packet = Packet::new(IpVersion::of(peer), self.transport, self.port);

        // The data plane keeps the packets of its tunnels out of conntrack.
        packet.state = if self.is_tunnel {
            FlowState::Untracked
        } else {
            FlowState::New
        };

        if self.direction == Direction::Inbound {
            packet.input = Some(device);
            packet.source = Some(peer);
            packet.destination = Some(uplink.addr);
            let early = firewall.find_drop(&Hook::Prerouting, &packet);
            early.or_else(|| firewall.find_drop(&Hook::Input, &packet))
        } else {
            packet.output = Some(device);
            packet.source = Some(uplink.addr);
            packet.destination = Some(peer);
            firewall.find_drop(&Hook::Output, &packet)
        }
    }
}

fn forwarding_remedy(blocker: &Blocker) -> String {
    // The data plane automatically bypasses the default drop of an nf_tables firewall, unless its table is locked. A
    // drop that remains is therefore most likely one of the administrator's own rules.
    let Tool::IptablesLegacy(_) = blocker.tool else {
        let devices = FORWARDED_DEVICES.replace('+', "*");
        let accept = format!("accept the packets from and to the devices {devices} before it");
        if is_of_firewalld(blocker) {
            return format!(
                "If that rule is not meant for the swarm, let the zone of the devices {FORWARDED_DEVICES} \
                 forward their packets; see \"firewall-cmd --get-active-zones\" and \"firewall-cmd \
                 --list-all-policies\""
            );
        }
        return format!("If that rule is not meant for the swarm, {accept}");
    };

    // The new rules come last before the drop, so that the administrator's earlier rules still apply.
    let add = blocker.insert_before_command();
    let command = shell!(
        "for d in {devices}; do {add} -i $d -j ACCEPT; {add} -o $d -j ACCEPT; done",
        devices = CommandLine::words(FORWARDED_DEVICES.split(' ')),
        add
    );
    format!("Run \"{command}\", {SAVE}")
}

/// What to do so that the input or output chain of `blocker` accepts these ports, to follow the word "run".
/// `insert` is the start of the command that adds a rule.
pub(super) fn open_ports(
    blocker: &Blocker,
    insert: &CommandLine,
    ports: &BTreeSet<(u16, Transport)>,
) -> String {
    if is_of_firewalld(blocker) {
        let options = ports
            .iter()
            .map(|port| format!("--add-port={}", port_name(port)));
        let command = shell!(
            "firewall-cmd --permanent {options}; firewall-cmd --reload",
            options = CommandLine::words(options)
        );
        return format!("\"{command}\"");
    }

    let commands = ports.iter().map(|(port, transport)| {
        let protocol = protocol_name(*transport);
        match blocker.tool {
            Tool::Nft => shell!(
                "{insert} {protocol} dport {port} accept",
                insert,
                protocol,
                port
            ),
            Tool::IptablesLegacy(_) | Tool::IptablesNft(_) => {
                shell!(
                    "{insert} -p {protocol} --dport {port} -j ACCEPT",
                    insert,
                    protocol,
                    port
                )
            }
        }
    });
    run_and_save(commands)
}

/// The commands in quotes, and a reminder that they do not outlast a boot.
pub(super) fn run_and_save(commands: impl IntoIterator<Item = CommandLine>) -> String {
    let commands = Vec::from_iter(commands.into_iter().map(String::from));
    format!("\"{}\", {SAVE}", commands.join("; "))
}

pub(super) fn is_of_firewalld(blocker: &Blocker) -> bool {
    blocker.table.ends_with("firewalld")
}

pub(super) fn port_name((number, transport): &(u16, Transport)) -> String {
    format!("{number}/{}", protocol_name(*transport))
}

pub(super) const fn transport(protocol: Protocol) -> Option<Transport> {
    match protocol {
        Protocol::Tcp => Some(Transport::Tcp),
        Protocol::Udp => Some(Transport::Udp),
        Protocol::Sctp => None,
    }
}

pub(super) const fn protocol_name(transport: Transport) -> &'static str {
    match transport {
        Transport::Tcp => "tcp",
        Transport::Udp => "udp",
    }
}

/// The devices that carry our forwarded traffic, in iptables syntax, where `+` is a wildcard.
const FORWARDED_DEVICES: &str = "swarm-gateway swarm-ingress vg.+";

/// Stands in for the gateway link of any workload.
pub(super) const WORKLOAD_LINK: &str = "vg.00000000";
const SAVE: &str = "and add the same to the firewall's saved configuration";

/// An arbitrary port that no rule is likely to single out.
const REMOTE_PORT: u16 = 49_153;
