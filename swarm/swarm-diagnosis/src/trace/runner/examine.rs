//! Asks the host's kernel what it does with a packet that went missing there.

use std::{fs, io, net::IpAddr, ops::RangeInclusive};

use overlay_core::wire::protocol::{TCP, UDP};
use overlay_dataplane::{
    health::check_forwarding,
    host::{GATEWAY_BRIDGE, uplink_mark},
};
use overlay_linux::{
    address_conflict,
    firewall::{Blocker, Device, Firewall, FlowState, Packet, Tool},
    link::{Interface, IpVersion, Netlink, ResolvedRoute, Route, RouteDecision, RouteQuery},
    nft::Hook,
    shell,
    shell::CommandLine,
};
use swarm_state::spec::Protocol;

use super::transport;
use crate::{
    findings::from_data_plane,
    trace::{
        cause::LossCause,
        probe::{Examination, Header, HostPacket, Passage},
    },
};

/// Returns `None` if the kernel cannot be asked.
pub(super) fn run(mut packet: HostPacket) -> Option<Examination> {
    let netlink = Netlink::open().ok()?;
    let interfaces = netlink.interfaces().ok()?;
    let passage = packet.passage;
    let header = &mut packet.header;

    let is_outgoing = matches!(
        passage,
        Passage::Sent | Passage::Replied | Passage::Departed
    );
    let (own, peer) = if is_outgoing {
        (&mut header.from, header.to.ip())
    } else {
        (&mut header.to, header.from.ip())
    };

    // Behind 1:1 NAT, the address that the managers know is on none of the host's interfaces.
    if header.device.is_none() && owner(&interfaces, own.ip()).is_none() {
        own.set_ip(netlink.route_to(peer).ok()??.src?);
    }

    let interface = match &header.device {
        Some(name) if !is_outgoing => interfaces
            .iter()
            .find(|interface| interface.name.as_str() == name)?,
        Some(_) | None => owner(&interfaces, own.ip())?,
    };
    let device = interface.name.as_str();

    let protocol = if packet.protocol == Protocol::Udp {
        UDP
    } else {
        TCP
    };
    let Header { from, to, .. } = packet.header;

    let query = RouteQuery {
        incoming: (!is_outgoing).then(|| interface.name.clone()),
        // Replies from published ports are routed by their mark, so the lookup needs the same one.
        mark: if passage == Passage::Replied {
            uplink_mark(interface.index)
        } else {
            0
        },
        ..RouteQuery::flow(protocol, from, to)
    };

    let mut clue = None;
    let cause = match (passage, netlink.route_of(&query).ok()?) {
        // A packet that never arrived may have gone to another machine that claims our address.
        (Passage::Expected, _) => {
            let mac = address_conflict::other_owner(device, to.ip())
                .ok()??
                .to_string();
            Some(LossCause::DuplicateAddress { addr: to.ip(), mac })
        }
        (_, RouteDecision::ReversePathFilter) => Some(LossCause::ReversePathFilter {
            from: from.ip(),
            device: device.to_owned(),
        }),
        // The lookup also fails if forwarding is disabled, which is the more specific explanation.
        (Passage::Received, RouteDecision::NoRoute) => {
            no_forwarding(device, peer).or(Some(LossCause::NoRoute { to: to.ip() }))
        }
        (Passage::Sent | Passage::Replied, RouteDecision::NoRoute) => {
            Some(LossCause::NoRoute { to: peer })
        }

        (_, RouteDecision::Forward(route)) if is_outgoing => {
            clue = route_clue(&netlink, &packet, interface, &route);
            if passage == Passage::Sent {
                dropping_rule(
                    &packet,
                    route.dev.as_str(),
                    &[Hook::Output, Hook::Postrouting],
                )
            } else {
                None
            }
        }

        (Passage::Received, RouteDecision::Local) => {
            dropping_rule(&packet, device, &[Hook::Prerouting, Hook::Input])
        }
        (Passage::Received, RouteDecision::Forward(route)) => {
            dropping_rule(&packet, device, &[Hook::Prerouting])
                .or_else(|| no_forwarding(route.dev.as_str(), peer))
        }
        // Later hooks see the packet after DNAT, with a destination that is not known here.
        (Passage::Published, _) => dropping_rule(&packet, device, &[Hook::Prerouting])
            .or_else(|| no_forwarding(device, peer)),
        _ => None,
    };
    Some(Examination { cause, clue })
}

/// The addresses of a namespace, or none if it cannot be read.
pub(super) fn addresses(netlink: io::Result<Netlink>) -> Vec<IpAddr> {
    let interfaces = netlink.ok().and_then(|netlink| netlink.interfaces().ok());
    let addresses = interfaces
        .into_iter()
        .flatten()
        .flat_map(|interface| interface.addresses);
    addresses.map(|address| address.addr()).collect()
}

/// The ports from which the kernel picks a client's, with either IP version.
pub(super) fn ephemeral_ports() -> Option<RangeInclusive<u16>> {
    let text = fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").ok()?;
    let (first, last) = text.trim().split_once('\t')?;
    Some(first.parse().ok()?..=last.parse().ok()?)
}

fn owner(interfaces: &[Interface], addr: IpAddr) -> Option<&Interface> {
    interfaces
        .iter()
        .find(|interface| interface.addresses.iter().any(|net| net.addr() == addr))
}

/// `interface` is the one that has the packet's source address.
fn route_clue(
    netlink: &Netlink,
    packet: &HostPacket,
    interface: &Interface,
    route: &ResolvedRoute,
) -> Option<String> {
    let peer = packet.header.to.ip();
    let ResolvedRoute { dev, table, .. } = route;

    // The replies of published ports normally use a routing table of their own.
    if *dev != interface.name || (*table != Route::MAIN && packet.passage != Passage::Replied) {
        return Some(format!(
            "sends packets for {peer} through {dev}, according to routing table {table} (see \"ip rule\")"
        ));
    }

    let next_hop = route.via.unwrap_or(peer);
    let is_unresolved = packet.passage == Passage::Sent
        && interface.mac.is_some()
        && netlink.neighbour_mac(dev, next_hop).ok()?.is_none();
    is_unresolved.then(|| {
        format!("has no MAC address for its next hop {next_hop} on {dev} (see \"ip neigh\")")
    })
}

fn no_forwarding(uplink: &str, peer: IpAddr) -> Option<LossCause> {
    // Rules that cannot be read are no evidence, so the cause stays unknown.
    let finding = from_data_plane(check_forwarding(uplink, IpVersion::of(peer)).ok()??);
    Some(LossCause::NoForwarding {
        problem: finding.problem,
        remedy: finding.remedy,
    })
}

fn dropping_rule(asked: &HostPacket, device: &str, hooks: &[Hook]) -> Option<LossCause> {
    let Header { from, to, .. } = asked.header;
    let mut packet = Packet::new(IpVersion::of(to.ip()), transport(asked.protocol), to.port());
    packet.source = Some(from.ip());
    packet.source_port = from.port();
    packet.destination = Some(to.ip());
    if asked.is_tunnel {
        packet.state = FlowState::Untracked;
    }
    if asked.passage == Passage::Sent {
        packet.output = Some(Device::named(device));
    } else {
        packet.input = Some(Device::named(device));
    }

    let is_of_workload = device == GATEWAY_BRIDGE;
    let firewall = Firewall::read().ok()?;
    let blocker = hooks
        .iter()
        .find_map(|hook| firewall.find_drop(hook, &packet))
        .or_else(|| {
            // Outside clients of a published port may have to pass the input rules too.
            if asked.passage != Passage::Published || is_of_workload {
                return None;
            }
            firewall
                .filter_of_published_ports(packet.version)?
                .find_drop(&packet)
        })?;

    let sender = if is_of_workload {
        "its tasks".to_owned()
    } else {
        from.ip().to_string()
    };
    Some(LossCause::FirewallRule {
        packets: format!("from {sender} to {to}/{}", asked.protocol),
        rule: blocker.to_string(),
        command: accept_command(&blocker, asked, is_of_workload).into(),
    })
}

/// The command accepts only this peer and port, because the rule may be meant for others.
fn accept_command(blocker: &Blocker, packet: &HostPacket, is_of_workload: bool) -> CommandLine {
    let Header { from, to, .. } = packet.header;
    let protocol = packet.protocol;
    let port = to.port();
    let is_inbound = packet.passage != Passage::Sent && !is_of_workload;
    let peer = if is_inbound { from.ip() } else { to.ip() };

    // The zones of firewalld only apply to incoming packets.
    if blocker.table.ends_with("firewalld") && is_inbound {
        let family = if peer.is_ipv4() { "ipv4" } else { "ipv6" };
        let rule = format!(
            "rule family={family} source address={peer} port port={port} protocol={protocol} accept"
        );
        return shell!("firewall-cmd --add-rich-rule={rule}", rule);
    }

    // firewalld refuses or discards rules that are added with `nft`.
    if blocker.table.ends_with("firewalld") {
        let family = if peer.is_ipv4() { "ipv4" } else { "ipv6" };
        let rule = format!(
            "rule priority=-1 family={family} destination address={peer} port port={port} protocol={protocol} accept"
        );
        return shell!("firewall-cmd --policy=POLICY --add-rich-rule={rule}", rule);
    }

    let insert = blocker.insert_command();
    let end = if is_inbound { 's' } else { 'd' };

    if blocker.tool == Tool::Nft {
        let family = if peer.is_ipv4() { "ip" } else { "ip6" };
        let mut condition = shell!(
            "{family} {end}addr {peer} {protocol} dport {port}",
            family,
            end,
            peer,
            protocol,
            port
        );
        if is_of_workload {
            condition += shell!(" iifname {GATEWAY_BRIDGE}", GATEWAY_BRIDGE);
        }
        return shell!("{insert} {condition} accept", insert, condition);
    }

    let mut condition = shell!(
        "-{end} {peer} -p {protocol} --dport {port}",
        end,
        peer,
        protocol,
        port
    );
    if is_of_workload {
        condition += shell!(" -i {GATEWAY_BRIDGE}", GATEWAY_BRIDGE);
    }
    shell!("{insert} {condition} -j ACCEPT", insert, condition)
}
