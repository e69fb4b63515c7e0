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
use crate::{
    kernel::netlink,
    model::{ip_fields::IpFields, topology::Topology},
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
    let show = rewrite(ip, address.into(), Field::CtDestinationPort);
    let restore = rewrite(ip, ip.backend.into(), Field::CtReplySourcePort);
    table
        .chain("before-firewall", forward_chain(i32::MIN, show))
        .chain("after-firewall", forward_chain(i32::MAX, restore));
}

/// Whether rules may write to packets in the calling thread's namespace. Recent kernels forbid that if it
/// belongs to a user namespace.
pub(crate) fn can_rewrite_packets() -> bool {
    let rule = Rule::new().set(WritableField::TransportDestination, 1_u16);
    let mut ruleset = Ruleset::default();
    ruleset
        .table(TableKey::ip("swarm-check"))
        .chain("rewrite", forward_chain(0, rule));

    Nft::open().and_then(|mut nft| nft.check(&ruleset)).is_ok()
}

fn rewrite(ip: IpFields, address: Expression, port: Field) -> Rule {
    let published = Expression::concat([Field::CtProtocol, Field::CtDestinationPort]);

    // The device matters because the administrator's own DNAT may send the same port to another machine.
    Rule::new()
        .when_any_bit(Field::CtState, Field::NEW)
        .when_any_bit(Field::CtStatus, Field::DNAT)
        .when_in_set(published, MESH_PORTS)
        .when(Field::OifGroup, u32::from(netlink::ownership().group()))
        .set(ip.writable_destination, address)
        .set(WritableField::TransportDestination, port)
}

fn forward_chain(priority: i32, rule: Rule) -> Chain {
    Chain::base(BaseChain::filter(Hook::Forward, priority)).rule(rule)
}

const MESH_PORTS: &str = "mesh-ports";
