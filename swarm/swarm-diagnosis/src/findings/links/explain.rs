//! Builds the findings about control ports. A lost probe does not reveal why it was lost, so they state what was
//! observed and what to check. Peers with the same symptom share one finding.

use std::{collections::BTreeMap, net::IpAddr};

use overlay_dataplane::health::list_names;

use crate::{
    findings::{Cause, Finding},
    wording::wording,
};

/// A port of the control plane. The data plane explains the faults of its tunnels itself.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum ControlPort {
    GossipUdp,
    GossipTcp,
    Manager,
}

/// What is wrong with the link to a peer.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Fault {
    /// Packets of this node do not arrive at this port of the peer.
    Outbound(ControlPort, u16),
    /// Packets are lost in one direction or in both.
    Unanswered(ControlPort, u16),
    /// The peer's daemon does not respond on any port, and may have failed.
    Silent { tunnel_port: u16, gossip_port: u16 },
}

/// One end of a link.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Endpoint<'a> {
    pub(crate) name: &'a str,
    pub(crate) addr: IpAddr,
}

pub(crate) fn explain(own: Endpoint<'_>, faults: &[(Fault, Endpoint<'_>)]) -> Vec<Finding> {
    let mut groups: BTreeMap<Fault, Vec<Endpoint<'_>>> = BTreeMap::new();
    for (fault, peer) in faults {
        groups.entry(*fault).or_default().push(*peer);
    }

    let own = &[own];
    let findings = groups.iter().map(|(fault, peers)| match *fault {
        Fault::Outbound(port, number) => blocked(port, number, own, peers, ONE_WAY),
        Fault::Unanswered(port, number) => blocked(port, number, own, peers, ANY_WAY),
        Fault::Silent {
            tunnel_port,
            gossip_port,
        } => silent(peers, tunnel_port, gossip_port),
    });
    findings.collect()
}

fn blocked(
    port: ControlPort,
    number: u16,
    sources: &[Endpoint<'_>],
    destinations: &[Endpoint<'_>],
    [from, to]: [&str; 2],
) -> Finding {
    let (cause, protocol, effect) = match port {
        ControlPort::GossipUdp => (Cause::BlockedGossip, "udp", GOSSIP_EFFECT),
        ControlPort::GossipTcp => (Cause::BlockedGossip, "tcp", GOSSIP_EFFECT),
        ControlPort::Manager => (
            Cause::BlockedManagerPort,
            "tcp",
            "the node depends on another manager that leads or relays its session",
        ),
    };

    let remedy = format!(
        "The cause is unknown. Check the routes of both hosts, and that firewalls, cloud security groups and NAT gateways pass {number}/{protocol} {from} {} {to} {}",
        addresses(sources),
        addresses(destinations),
    );

    let link = format!(
        "{number}/{protocol} {from} {} {to} {}",
        host_names(sources),
        host_names(destinations)
    );
    Finding::new(
        cause,
        format!("{link} does not get through, so {effect}"),
        remedy,
    )
    .about(link)
}

/// The text does not name this node, so that `doctor` prints it once for all nodes.
fn silent(peers: &[Endpoint<'_>], tunnel_port: u16, gossip_port: u16) -> Finding {
    let names = host_names(peers);
    let problem = format!(
        "no answer at all from {names}: the host or its daemon has failed, or is cut off. \
         Its tasks are not replaced yet, because the swarm has a long heartbeat period"
    );
    let checks = format!(
        "Check that the host and its daemon are running, and that {tunnel_port}/udp, {gossip_port}/udp and {gossip_port}/tcp get through between all nodes"
    );
    Finding::new(
        Cause::SilentNode,
        problem,
        wording().check_silent_node(&checks),
    )
    .about(names)
}

fn addresses(ends: &[Endpoint<'_>]) -> String {
    list_names(ends.iter().map(|end| end.addr.to_string()))
}

fn host_names(ends: &[Endpoint<'_>]) -> String {
    list_names(ends.iter().map(|end| end.name))
}

const ONE_WAY: [&str; 2] = ["from", "to"];
const ANY_WAY: [&str; 2] = ["between", "and"];
const GOSSIP_EFFECT: &str =
    "these nodes learn of each other's tasks and failures late or not at all";
