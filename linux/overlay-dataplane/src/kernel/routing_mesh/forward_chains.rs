//! Shows the host's forward chains what Docker shows them of a connection to the routing mesh.
//!
//! Docker sends such a connection to its ingress namespace, which has the second address of the gateway
//! bridge, and keeps the published port. Firewalls rely on both: ufw-docker drops what goes to a private
//! address, and rules in `DOCKER-USER` select a service by `--dport`. Our DNAT leads to a mesh address
//! and the target port instead, which would pass those rules.
//!
//! The first chain of the forward hook therefore writes Docker's destination into the packet, and the last
//! one restores the real destination from conntrack. The route has been chosen by then, and is not affected.
//! Only the packets that open a connection are rewritten, so established ones do not get slower.

use overlay_linux::nft::{
    BaseChain, Chain, Expression, Field, Hook, Nft, Rule, Ruleset, Set, Table, TableKey, Type,
    WritableField,
};

use super::port_key;
use crate::model::{
    ip_fields::IpFields,
    link_names::{GATEWAY_LINKS, INGRESS_DEVICE},
    topology::Topology,
};

pub(super) fn add_chains(table: &mut Table, topology: &Topology, ip: IpFields) {
    if !topology.underlay.can_rewrite_packets {
        return;
    }

    let mut ports = Set::keys([Type::Protocol, Type::Port]);
    for port in &topology.service_ports {
        ports = ports.member(port_key(*port));
    }
    table.set(MESH_PORTS, ports);

    let address = topology.gateway.mesh_stand_in(ip.version);
    let show = Rule::new().set(ip.writable_destination, address).set(
        WritableField::TransportDestination,
        Field::CtDestinationPort,
    );
    let restore = Rule::new().set(ip.writable_destination, ip.backend).set(
        WritableField::TransportDestination,
        Field::CtReplySourcePort,
    );

    add_rewrite(table, "before-firewall", i32::MIN, &show);
    add_rewrite(table, "after-firewall", i32::MAX, &restore);
}

/// Whether rules may write to packets in the calling thread's namespace. Recent kernels forbid that if it
/// belongs to a user namespace.
pub(crate) fn can_rewrite_packets() -> bool {
    let rule = Rule::new().set(WritableField::TransportDestination, 1_u16);
    let mut ruleset = Ruleset::default();
    ruleset.table(TableKey::ip("swarm-check")).chain(
        "rewrite",
        Chain::base(BaseChain::filter(Hook::Forward, 0)).rule(rule),
    );

    Nft::open().and_then(|mut nft| nft.check(&ruleset)).is_ok()
}

/// Applies `rewrite` to the packets that open a connection to the mesh. All others fail the first comparison.
fn add_rewrite(table: &mut Table, name: &str, priority: i32, rewrite: &Rule) {
    // The administrator's own DNAT may send the same port to another machine.
    let mut by_device = Chain::regular();
    for device in [GATEWAY_LINKS, INGRESS_DEVICE] {
        let mut rule = Rule::new().when(Field::OifName, device);
        rule.statements.extend_from_slice(&rewrite.statements);
        by_device.rules.push(rule);
    }

    let published = Expression::concat([Field::CtProtocol, Field::CtDestinationPort]);
    let target = format!("{name}-rewrite");
    let opens_connection = Rule::new()
        .when_any_bit(Field::CtState, Field::NEW)
        .when_any_bit(Field::CtStatus, Field::DNAT)
        .when_in_set(published, MESH_PORTS)
        .goto(&target);

    let base = Chain::base(BaseChain::filter(Hook::Forward, priority)).rule(opens_connection);
    table.chain(name, base).chain(target, by_device);
}

const MESH_PORTS: &str = "mesh-ports";
