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
        topology::Topology,
    },
};

/// The type used for a VNI in set keys, because `nft list` cannot display a three-byte component.
pub(crate) const VNI_TYPE: Type = Type::Mark;

/// The table that the switch shares with the [source guards](crate::kernel::boundary::SourceGuards).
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

pub(crate) fn add_chains(ruleset: &mut Ruleset, topology: &Topology, indexes: &LinkIndexes) {
    let table = ruleset.table(table());

    for network in topology.overlays.values() {
        let vni = network.vni;
        let Some(tunnel) = indexes.of(&tunnel_name(vni)) else {
            continue;
        };

        let solicitation = multicast().when(Field::Icmp6Type, NEIGHBOUR_SOLICITATION);
        let send = Chain::regular()
            .rule(Rule::new().then(deliver(vni)))
            .rule(flood(vni))
            .rule(drop_if_local(
                vni,
                multicast(),
                Field::ArpTargetIp,
                IpFields::V4,
            ))
            .rule(drop_if_local(
                vni,
                solicitation,
                Field::NeighbourTarget,
                IpFields::V6,
            ))
            .rule(Rule::new().then(Statement::Transmit(tunnel.into())));
        table
            .chain(send_chain_name(vni), send)
            .chain(flood_chain_name(vni), Chain::regular());
    }

    let mut ports = Set::map([VNI_TYPE, Type::Ether], [Type::Device]);
    for workload in topology.workloads.values() {
        for link in topology.interfaces(workload) {
            let vni = link.network.vni;
            let Some(flood) = table.chains.get_mut(&flood_chain_name(vni)) else {
                continue;
            };
            let Some(index) = indexes.of(&overlay_link_name(&workload.netns, link.interface))
            else {
                continue;
            };

            let mac = link.interface.mac;
            ports = ports.entry(Value::concat([vni.into(), mac.into()]), index);

            // Flooding copies the frame to every local workload except its sender.
            let from_other = Rule::new().unless(Field::EtherSource, mac);
            flood
                .rules
                .push(from_other.then(Statement::Duplicate(index.into())));
        }
    }
    table.set(PORTS, ports.with_fixed_size());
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
pub(crate) const NEIGHBOUR_SOLICITATION: u8 = 135;
