//! Evaluates the host's firewall for the packets of a trace, with the rules of this moment.

use std::net::IpAddr;

use overlay_dataplane::host::GATEWAY_BRIDGE;
use overlay_linux::{
    firewall::{Blocker, Device, Firewall, FlowState, Packet, Tool, Transport},
    link::{IpVersion, Netlink},
    nft::Hook,
};
use swarm_state::spec::Protocol;

use crate::{
    Finding,
    diagnosis::trace::probe::{HostDrop, HostPacket, Passage},
    findings::host::{
        examine_forwarding,
        firewall::{examine_forwarded, insert_command},
    },
};

/// What the firewall does to the packets of a trace.
#[derive(Debug, Default)]
pub(super) struct Verdict {
    pub(super) drops: Vec<HostDrop>,
    /// The finding about all forwarded packets. The node's own checks report it only some seconds
    /// later.
    pub(super) forwarding: Option<Finding>,
}

/// Finds nothing if the rules cannot be read.
pub(super) fn examine(packets: &[HostPacket]) -> Verdict {
    let mut verdict = Verdict::default();
    let (Ok(firewall), Ok(netlink)) = (Firewall::read(), Netlink::open()) else {
        return verdict;
    };

    for packet in packets {
        let peer = peer(packet);
        let Ok(Some(route)) = netlink.route_to(peer) else {
            continue;
        };
        let device = route.dev.to_string();
        let uplink = Device::named(&device);

        let is_forwarded = match packet.passage {
            Passage::Published => true,
            Passage::Outbound => device != "lo",
            Passage::Received | Passage::Sent => false,
        };
        if is_forwarded && verdict.forwarding.is_none() {
            let of_rules = examine_forwarded(&firewall, &uplink, IpVersion::of(peer));
            verdict.forwarding = of_rules.or_else(|| examine_forwarding(&device));
        }

        if let Some(blocker) = find_drop(&firewall, packet, uplink, is_forwarded) {
            verdict.drops.push(HostDrop {
                packet: *packet,
                rule: blocker.to_string(),
                command: accept_command(&blocker, packet),
            });
        }
    }
    verdict
}

/// The address by which the route and the accept rule are selected.
fn peer(packet: &HostPacket) -> IpAddr {
    match packet.from {
        Some(from) if packet.passage != Passage::Sent => from,
        Some(_) | None => packet.to.ip(),
    }
}

fn find_drop(
    firewall: &Firewall,
    asked: &HostPacket,
    uplink: Device,
    is_forwarded: bool,
) -> Option<Blocker> {
    let transport = if asked.protocol == Protocol::Udp {
        Transport::Udp
    } else {
        Transport::Tcp
    };
    let mut packet = Packet::new(IpVersion::of(asked.to.ip()), transport, asked.to.port());
    packet.source = asked.from;
    packet.destination = Some(asked.to.ip());
    if asked.is_tunnel {
        packet.state = FlowState::Untracked;
    }

    if asked.passage == Passage::Sent {
        packet.output = Some(uplink);
        return firewall.find_drop(&Hook::Output, &packet);
    }

    packet.input = Some(match asked.from {
        Some(_) => uplink,
        None => Device::named(GATEWAY_BRIDGE),
    });
    let early = firewall.find_drop(&Hook::Prerouting, &packet);
    if early.is_some() || is_forwarded {
        return early;
    }
    firewall.find_drop(&Hook::Input, &packet)
}

/// Accepts only this peer at this port: the rule may be meant for others.
fn accept_command(blocker: &Blocker, packet: &HostPacket) -> String {
    let protocol = packet.protocol;
    let port = packet.to.port();
    if blocker.table.ends_with("firewalld") {
        return format!("firewall-cmd --add-port={port}/{protocol}");
    }

    let insert = insert_command(blocker);
    let peer = peer(packet);
    let end = if Some(peer) == packet.from { 's' } else { 'd' };
    let is_of_workload = packet.from.is_none();

    if blocker.tool == Tool::Nft {
        let family = if peer.is_ipv4() { "ip" } else { "ip6" };
        let mut condition = format!("{family} {end}addr {peer} {protocol} dport {port}");
        if is_of_workload {
            condition += &format!(" iifname {GATEWAY_BRIDGE}");
        }
        return format!("{insert} {condition} accept");
    }

    let mut condition = format!("-{end} {peer} -p {protocol} --dport {port}");
    if is_of_workload {
        condition += &format!(" -i {GATEWAY_BRIDGE}");
    }
    format!("{insert} {condition} -j ACCEPT")
}
