//! Connects the local workloads of a kernel network with each other and with its VXLAN device.
//!
//! ```text
//!   workload ═veth═ ve.… ─ source guard ─▶ egress of ov… ─┬─▶ a local workload, by MAC address
//!                                                         └─▶ the tunnel
//!   the tunnel ─▶ ingress of ov… ─▶ a local workload, by MAC address
//! ```
//!
//! These few nf_tables rules take the place of a Linux bridge. They learn nothing from frames, pass
//! nothing to the host's stack, and are not subject to `br_netfilter`, which Docker loads and which
//! would send every frame through the host's firewall and conntrack.

use overlay_linux::nft::{
    BaseChain, Chain, Expression, Field, Hook, Rule, Ruleset, Set, Statement, TableKey, Type, Value,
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

/// The chain that delivers a frame to the local workloads of a network. It returns if the frame may
/// also be for other hosts.
pub(crate) fn chain_name(vni: Vni) -> String {
    format!("deliver-{vni}")
}

pub(crate) fn add_chains(ruleset: &mut Ruleset, topology: &Topology, indexes: &LinkIndexes) {
    let table = ruleset.table(table());

    for (_, network) in topology.kernel_overlays() {
        let vni = network.vni;
        let device = vxlan_name(vni);
        if indexes.of(&device).is_none() {
            continue;
        }

        // If the destination is not a local workload's MAC address, the lookup fails and evaluation
        // continues with the rule for broadcast and multicast.
        let port = Expression::concat([Expression::from(vni), Field::EtherDestination.into()]);
        let to_group =
            Rule::new().when_between(Field::PacketType, Field::BROADCAST, Field::MULTICAST);
        let deliver = Chain::regular()
            .rule(Rule::new().then(Statement::Transmit(port.lookup(PORTS))))
            .rule(to_group.goto(flood_chain_name(vni)));

        let egress = Hook::Egress {
            device: device.to_string(),
        };
        let to_tunnel =
            Chain::base(BaseChain::filter(egress, 0)).rule(Rule::new().goto(chain_name(vni)));
        table
            .chain(format!("to-{device}"), to_tunnel)
            .chain(chain_name(vni), deliver)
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
    table.set(PORTS, ports);
}

fn flood_chain_name(vni: Vni) -> String {
    format!("flood-{vni}")
}

const PORTS: &str = "ports";
