//! The chains at the host's hooks, generated from the policy.
//!
//! A checkpoint is a base chain that sends each packet to the chain of its source, such as
//! `forward-workload`. That chain tries the destinations in order, and applies the policy to the
//! first one that matches. Both kinds of chains drop whatever is left.

use overlay_linux::nft::{
    BaseChain, Chain, Field, Hook, Rule, Statement, Table, Verdict, WritableField,
};

use super::{
    classify::{self, SENT_BY_DATA_PLANE, UNVERIFIED},
    policy::{self, Access, Destination, Source},
};
use crate::{
    Protocol,
    kernel::ip_forwarding,
    model::{ip_fields::IpFields, topology::Topology},
};

/// A point on a packet's way through the host. Each destination is checked where it is first known.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Checkpoint {
    /// Before conntrack and NAT, which tunnel packets bypass.
    Arrival,
    /// Packets for the host itself.
    Input,
    /// Packets that the host routes, with their final destination.
    Forward,
    /// Packets that the host sends. Only here do the kernel's tunnel packets still name their VXLAN
    /// device, which tells them from the datagrams of a process.
    Departure,
}

pub(super) fn add_chains(table: &mut Table, topology: &Topology) {
    for checkpoint in Checkpoint::ALL {
        checkpoint.add_chains(table, topology);
    }
    table.chain(AS_BEFORE, as_before(topology));
    table.chain("sockets", identify_sockets(topology));

    // A guest's broadcast reaches both its router and the host's stack. Drop the host's copy before conntrack can
    // reassemble it with fragments from other senders.
    if let Some(from_guest) = classify::tap_devices(topology, Field::IifName) {
        let chain = Chain::base(BaseChain::filter(Hook::Prerouting, BEFORE_DEFRAGMENTATION));
        table.chain("guests", chain.rule(deny(from_guest)));
    }
}

impl Checkpoint {
    const ALL: [Self; 4] = [Self::Arrival, Self::Input, Self::Forward, Self::Departure];

    fn add_chains(self, table: &mut Table, topology: &Topology) {
        let mut base = Chain::base(self.base_chain());
        if self == Self::Arrival {
            base.rules.extend(frames_of_peers(topology));
        }

        // The host's own traffic needs only one comparison to skip all sources behind our devices.
        if self != Self::Departure {
            let name = format!("{}-own-devices", self.name());
            let chain = self.own_devices(table, topology);
            table.chain(name.clone(), chain);
            base.rules.push(classify::from_own_device().goto(name));
        }

        for (source, conditions) in self.other_sources(topology) {
            self.add_source(table, topology, &mut base, source, conditions);
        }
        table.chain(self.name(), base);
    }

    /// The chain for the packets that have entered through one of our devices.
    fn own_devices(self, table: &mut Table, topology: &Topology) -> Chain {
        let sources = [
            Source::RoutingMesh,
            Source::Workload,
            Source::InternalWorkload,
        ];
        let mut chain = Chain::regular();

        // Where the policy treats them alike, there is no need to tell them apart.
        let [first, others @ ..] = sources.map(|source| self.rules_of(source, topology));
        if others.iter().all(|rules| *rules == first) {
            chain.rules = first;
            return chain;
        }

        for source in sources {
            self.add_source(
                table,
                topology,
                &mut chain,
                source,
                classify::own_device(source),
            );
        }

        // Anything left has bypassed the gateway bridge, as frames for link-local multicast groups do.
        chain.rule(deny(Rule::new()))
    }

    /// Adds a source's chain to the table, and the rules that jump to it to `caller`.
    fn add_source(
        self,
        table: &mut Table,
        topology: &Topology,
        caller: &mut Chain,
        source: Source,
        conditions: Vec<Rule>,
    ) {
        // A source with the same verdict for all destinations needs no chain of its own.
        let rules = self.rules_of(source, topology);
        let action = if let [only] = rules.as_slice() {
            only.clone()
        } else {
            let name = format!("{}-{}", self.name(), source_name(source));
            table.chain(name.clone(), Chain { base: None, rules });
            Rule::new().goto(name)
        };

        for mut rule in conditions {
            rule.statements.extend_from_slice(&action.statements);
            caller.rules.push(rule);
        }
    }

    /// The rules for the packets of one source. The last one has no conditions.
    fn rules_of(self, source: Source, topology: &Topology) -> Vec<Rule> {
        let mut steps = Vec::new();
        for &destination in self.destinations() {
            let action = self.action(source, destination, topology);
            steps.push((classify::destination(destination, topology), action));
        }

        // What no destination matches is left to a later checkpoint, if there is one.
        let rest = match self.remaining_destination() {
            Some(destination) => self.action(source, destination, topology),
            None if source == Source::Impostor => vec![deny(Rule::new())],
            None => vec![Rule::new().verdict(Verdict::Accept)],
        };

        // Destinations at the end that get the same treatment as the rest need no rules.
        while steps.last().is_some_and(|(_, action)| *action == rest) {
            steps.pop();
        }
        steps.push((vec![Rule::new()], rest));

        let mut rules = Vec::new();
        for (conditions, action) in steps {
            for condition in conditions {
                for step in &action {
                    let mut rule = condition.clone();
                    rule.statements.extend_from_slice(&step.statements);
                    rules.push(rule);
                }
            }
        }
        rules
    }

    /// The rules that carry out the policy, for a packet that is known to have this source and destination.
    fn action(self, source: Source, destination: Destination, topology: &Topology) -> Vec<Rule> {
        let accept = match (policy::access(source, destination), destination) {
            (Access::Deny, _) => return vec![deny(Rule::new())],
            (Access::RepliesOnly, _) => {
                let reply = Rule::new().when(Field::CtDirection, Field::REPLY);
                return vec![reply.verdict(Verdict::Accept), deny(Rule::new())];
            }
            (Access::AsBefore, _) if self == Self::Forward => {
                return vec![Rule::new().goto(AS_BEFORE)];
            }

            // Conntrack is of no use for tunnels, because both directions go to the same port. The tag replaces
            // the priority, which says `UNVERIFIED` if the packet came through another program's VXLAN link.
            (Access::Allow, Destination::Tunnel) => Rule::new()
                .set(WritableField::Priority, classify::tag_of_peer(topology))
                .then(Statement::NoTrack),
            (Access::Allow, Destination::ForeignVxlan) => {
                Rule::new().set(WritableField::Priority, UNVERIFIED)
            }
            (Access::Allow | Access::AsBefore, _) => Rule::new(),
        };
        vec![accept.verdict(Verdict::Accept)]
    }

    /// The sources that are not behind our own devices, in the order in which they are tried.
    fn other_sources(self, topology: &Topology) -> Vec<(Source, Vec<Rule>)> {
        let claims_to_be_peer = classify::claims_to_be_peer(topology);
        let everyone_else = vec![Rule::new()];

        match self {
            Self::Arrival => vec![
                (Source::Peer, classify::arriving_from_peer(topology)),
                (Source::Impostor, vec![claims_to_be_peer]),
                (Source::Neighbour, everyone_else),
            ],
            Self::Input => vec![(Source::Neighbour, everyone_else)],

            // A peer's source address can be trusted here, because `Arrival` has dropped the impostors.
            Self::Forward => vec![
                (
                    Source::Impostor,
                    vec![classify::unknown_reply_to_loopback()],
                ),
                (Source::Peer, vec![claims_to_be_peer]),
                (Source::Neighbour, everyone_else),
            ],

            // Forwarded packets pass this hook too. They have already been through stricter rules, so
            // treating them as coming from a host process is harmless. The exception is tunnel traffic
            // that this host routes or bridges between two peers.
            Self::Departure => {
                let to_vxlan_port = classify::to_vxlan_port(topology);
                let from_data_plane = vec![
                    to_vxlan_port.clone().when(Field::IifKind, "vxlan"),
                    to_vxlan_port.when(Field::Priority, SENT_BY_DATA_PLANE),
                    claims_to_be_peer,
                ];
                vec![
                    (Source::DataPlane, from_data_plane),
                    (Source::HostProcess, everyone_else),
                ]
            }
        }
    }

    /// The destinations that this checkpoint tells apart, in the order in which they are tried.
    const fn destinations(self) -> &'static [Destination] {
        use Destination::*;

        match self {
            Self::Arrival => &[Tunnel, TunnelSocket, ForeignVxlan, Loopback],
            Self::Input => &[NeighbourDiscovery, ClusterPort, Broadcast],
            Self::Forward => &[
                PresenceProbe,
                PeerTunnel,
                HostRoute,
                PublishedPort,
                Workload,
                Overlay,
                RemovedWorkload,
                Dnat,
                ClusterPort,
                Container,
            ],
            Self::Departure => &[PresenceProbe, PeerTunnel, PublishedPort, Workload, Overlay],
        }
    }

    /// The destination of all other packets. `None` if it is not known yet.
    const fn remaining_destination(self) -> Option<Destination> {
        match self {
            Self::Arrival => None,
            Self::Input => Some(Destination::Host),
            Self::Forward | Self::Departure => Some(Destination::Outside),
        }
    }

    const fn base_chain(self) -> BaseChain {
        match self {
            Self::Arrival => BaseChain::allow_list(Hook::Prerouting, RAW),
            Self::Input => BaseChain::allow_list(Hook::Input, 0),
            Self::Forward => BaseChain::allow_list(Hook::Forward, 0),
            Self::Departure => BaseChain::allow_list(Hook::Postrouting, RAW),
        }
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Arrival => "arrival",
            Self::Input => "input",
            Self::Forward => "forward",
            Self::Departure => "departure",
        }
    }
}

/// Decides the most frequent packets in one rule, as the chain of [`Source::Peer`] would.
///
/// The rule needs no condition for the sender, because its action begins by looking up the peer's tag.
fn frames_of_peers(topology: &Topology) -> Vec<Rule> {
    let action = Checkpoint::Arrival.action(Source::Peer, Destination::Tunnel, topology);

    let mut rules = Vec::new();
    for device in &topology.underlay.tunnel_devices {
        for step in &action {
            let mut rule = classify::to_own_network(topology).when(Field::IifName, device.as_str());
            rule.statements.extend_from_slice(&step.statements);
            rules.push(rule);
        }
    }
    rules
}

/// Tags the datagrams of the data plane's sockets for [`Checkpoint::Departure`], which cannot look
/// at sockets. This is the last chain of its hook, so no firewall rule can replace the tag.
fn identify_sockets(topology: &Topology) -> Chain {
    // The kernel's tunnel packets fail both rules at the condition that follows the port.
    let to_port = Rule::new().when(Field::TransportDestination, topology.vxlan_port);
    let tag = to_port
        .clone()
        .when(Field::SocketTransparent, 1_u8)
        .when(Field::L4Protocol, Protocol::Udp.number())
        .set(WritableField::Priority, SENT_BY_DATA_PLANE);

    // With IPv6, a process needs no privilege to send from an address that the host does not have.
    let addr = topology.underlay.addr;
    let mut impostor = to_port.unless(IpFields::of(addr).source, addr);
    impostor
        .statements
        .extend(classify::claims_to_be_peer(topology).statements);

    Chain::base(BaseChain::filter(Hook::Output, i32::MAX))
        .rule(deny(impostor))
        .rule(tag)
}

/// Accepts the forwarded packets that the host would also forward without the data plane.
fn as_before(topology: &Topology) -> Chain {
    let mut routed = Vec::new();
    for ip in IpFields::BOTH {
        if !ip_forwarding::is_only_for_data_plane(topology, ip.version) {
            routed.push(ip.packets());
        }
    }
    for (version, interface) in &topology.underlay.forwarding.interfaces {
        let ip = IpFields::of_version(*version);
        routed.push(ip.packets().when(Field::IifName, interface.as_str()));
    }

    // With `br_netfilter`, this hook also sees the frames that a bridge passes between its ports.
    for bridge in topology.underlay.bridges.keys().map(String::as_str) {
        routed.push(
            Rule::new()
                .when(Field::IifName, bridge)
                .when(Field::OifName, bridge),
        );
    }

    let mut chain = Chain::regular();
    chain
        .rules
        .extend(routed.into_iter().map(|rule| rule.verdict(Verdict::Accept)));
    chain.rule(deny(Rule::new()))
}

/// Drops the matching packets. The counter shows an operator which rule did it.
pub(super) fn deny(rule: Rule) -> Rule {
    rule.then(Statement::Counter).verdict(Verdict::Drop)
}

const fn source_name(source: Source) -> &'static str {
    match source {
        Source::Workload => "workload",
        Source::InternalWorkload => "internal-workload",
        Source::RoutingMesh => "routing-mesh",
        Source::DataPlane => "data-plane",
        Source::Peer => "peer",
        Source::HostProcess => "host-process",
        Source::Neighbour => "neighbour",
        Source::Impostor => "impostor",
    }
}

const AS_BEFORE: &str = "as-before";
/// The priority of iptables' table `raw`: after defragmentation, and before conntrack.
const RAW: i32 = -300;
/// Conntrack reassembles fragments at -400.
const BEFORE_DEFRAGMENTATION: i32 = -450;
