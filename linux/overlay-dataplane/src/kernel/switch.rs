//! Connects the local workloads of a kernel network with each other and with its VXLAN device.
//!
//! ```text
//!   workload ═veth═ ve.… ─ source guard ─┬─▶ a local workload, by MAC address
//!                                        └─▶ ov… ─▶ the tunnel
//!   the tunnel ─▶ ingress of ov… ─▶ a local workload, by MAC address
//! ```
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
        link_names::{overlay_link_name, vxlan_name},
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
    // The first condition spares unicast frames the range, which is slower.
    Rule::new()
        .unless(Field::PacketType, Field::OTHER_HOST)
        .when_between(Field::PacketType, Field::BROADCAST, Field::MULTICAST)
        .jump(flood_chain_name(vni))
}

pub(crate) fn add_chains(ruleset: &mut Ruleset, topology: &Topology, indexes: &LinkIndexes) {
    let table = ruleset.table(table());

    for (_, network) in topology.kernel_overlays() {
        let vni = network.vni;
        let Some(tunnel) = indexes.of(&vxlan_name(vni)) else {
            continue;
        };

        let send = Chain::regular()
            .rule(Rule::new().then(deliver(vni)))
            .rule(flood(vni))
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

const PORTS: &str = "ports";
