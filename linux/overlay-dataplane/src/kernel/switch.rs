//! Connects the local workloads of a network with each other and with its tunnel device.
//!
//! ```text
//!   workload ═veth═ ve.… ─ source guard ─┬─▶ a local workload, by MAC address
//!                                        └─▶ ov… ─▶ the tunnel
//!   the tunnel ─▶ ingress of ov… ─▶ a local workload, by MAC address
//! ```
//!
//! The rules are the same whether the tunnel is a VXLAN device or leads to user space.
//!
//! These few nf_tables rules take the place of a Linux bridge. They learn nothing from frames, pass
//! nothing to the host's stack, and are not subject to `br_netfilter`, which Docker loads and which
//! would send every frame through the host's firewall and conntrack.

use overlay_linux::nft::{
    Chain, Expression, Field, Rule, Ruleset, Set, Statement, TableKey, Type, Value, Verdict,
};

use crate::{
    Vni,
    kernel::link_indexes::LinkIndexes,
    model::{
        ip_fields::IpFields,
        link_names::{overlay_link_name, tunnel_name},
        topology::{LocalNamespace, OverlayNetwork, Topology},
    },
};

/// The type used for a VNI in set keys, because `nft list` cannot display a three-byte component.
pub(crate) const VNI_TYPE: Type = Type::Mark;

/// The table that the switch shares with the [source guards](crate::kernel::boundary::add_guards).
pub(crate) fn table() -> TableKey {
    TableKey::netdev("swarm-switch")
}

/// Passes on a frame of a local workload, to its local neighbours or into the tunnel.
pub(crate) fn send(vni: Vni) -> Statement {
    Statement::Verdict(Verdict::Goto(send_chain_name(vni)))
}

/// Delivers a frame to the local workload that has its destination address. If there is none, evaluation
/// continues with the next rule.
pub(crate) fn deliver(vni: Vni) -> Statement {
    let port = Expression::concat([Expression::from(vni), Field::EtherDestination.into()]);
    Statement::Transmit(port.lookup(PORTS))
}

/// Copies broadcast and multicast frames to the local workloads, and continues with the next rule.
pub(crate) fn flood(vni: Vni) -> Rule {
    multicast().jump(flood_chain_name(vni))
}

fn multicast() -> Rule {
    // The first condition spares unicast frames the range, which is slower.
    Rule::new()
        .unless(Field::PacketType, Field::OTHER_HOST)
        .when_between(Field::PacketType, Field::BROADCAST, Field::MULTICAST)
}

/// Keeps requests for the address of a local workload out of the tunnel, since that workload answers itself.
fn drop_if_local(vni: Vni, request: Rule, target: Field, ip: IpFields) -> Rule {
    let key = Expression::concat([Expression::from(vni), target.into()]);
    request
        .when_in_set(key, ip.name(LOCAL))
        .verdict(Verdict::Drop)
}

/// Whether a network is switched. Its chains cannot be created if its tunnel has failed.
pub(crate) fn has_chains(network: &OverlayNetwork, indexes: &LinkIndexes) -> bool {
    !network.has_tunnel || indexes.of(&tunnel_name(network.vni)).is_some()
}

pub(crate) fn add_map(ruleset: &mut Ruleset) {
    ruleset.table(table()).set(PORTS, ports());
}

/// Adds what the chain of a network's tunnel calls. The other chains come with the first workload.
pub(crate) fn add_network(ruleset: &mut Ruleset, network: &OverlayNetwork) {
    if network.has_tunnel {
        ruleset
            .table(table())
            .chain(flood_chain_name(network.vni), Chain::regular());
    }
}

fn send_chain(network: &OverlayNetwork, indexes: &LinkIndexes) -> Chain {
    let vni = network.vni;
    let mut send = Chain::regular()
        .rule(Rule::new().then(deliver(vni)))
        .rule(flood(vni));

    if let Some(tunnel) = indexes.of(&tunnel_name(vni)) {
        let solicitation = multicast().when(Field::Icmp6Type, NEIGHBOUR_SOLICITATION);
        send.rules.extend([
            drop_if_local(vni, multicast(), Field::ArpTargetIp, IpFields::V4),
            drop_if_local(vni, solicitation, Field::NeighbourTarget, IpFields::V6),
            Rule::new().then(Statement::Transmit(tunnel.into())),
        ]);
    } else {
        send.rules.push(Rule::new().verdict(Verdict::Drop));
    }
    send
}

/// Connects the interfaces of a namespace to their networks.
pub(crate) fn add_namespace(
    ruleset: &mut Ruleset,
    topology: &Topology,
    namespace: &LocalNamespace,
    indexes: &LinkIndexes,
) {
    let table = ruleset.table(table());
    let links = namespace
        .workloads
        .iter()
        .flat_map(|workload| topology.interfaces(workload));

    for link in links.filter(|link| has_chains(link.network, indexes)) {
        let Some(index) = indexes.of(&overlay_link_name(&namespace.netns, link.interface)) else {
            continue;
        };
        let vni = link.network.vni;
        let mac = link.interface.mac;
        table.chain(send_chain_name(vni), send_chain(link.network, indexes));
        table.extend_set(
            PORTS,
            ports().entry(Value::concat([vni.into(), mac.into()]), index),
        );

        // Flooding copies the frame to every local workload except its sender. The rules of all fragments add up
        // in these chains, and a changed chain is written anew, so we spread the workloads over several.
        let [.., last] = mac.octets();
        let group = format!("{}-{}", flood_chain_name(vni), last % FLOOD_GROUPS);
        let copy = Rule::new()
            .unless(Field::EtherSource, mac)
            .then(Statement::Duplicate(index.into()));
        table
            .chain(
                flood_chain_name(vni),
                Chain::regular().rule(Rule::new().jump(&group)),
            )
            .chain(group, Chain::regular().rule(copy));
    }
}

/// The link of each local workload, by network and MAC address.
fn ports() -> Set {
    Set::map([VNI_TYPE, Type::Ether], [Type::Device]).with_fixed_size()
}

fn send_chain_name(vni: Vni) -> String {
    format!("send-{vni}")
}

fn flood_chain_name(vni: Vni) -> String {
    format!("flood-{vni}")
}

/// The sets with the addresses of local workloads, by network.
pub(crate) const LOCAL: &str = "local";
const PORTS: &str = "ports";
/// About the square root of the number of workloads that a host can have.
const FLOOD_GROUPS: u8 = 32;
pub(crate) const NEIGHBOUR_SOLICITATION: u8 = 135;
