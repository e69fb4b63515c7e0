//! Shows the host's forward chains what Docker shows them of a connection to the routing mesh.
//!
//! Docker sends such a connection to its ingress namespace, which has the second address of the gateway
//! bridge, and keeps the published port. Firewalls rely on both: ufw-docker drops what goes to a private
//! address, and rules in `DOCKER-USER` select a service by `--dport`. Our DNAT leads to a mesh address
//! and the target port instead, which would pass those rules.
//!
//! The first chain of the forward hook therefore writes Docker's destination into the packet, and the last
//! one restores the real destination from conntrack. The route has been chosen by then, and is not affected.
//!
//! Rewriting costs about a tenth of the mesh's speed. We always rewrite the first packet of a connection,
//! so that a new rule closes a port at once, but the later ones only if a rule could tell the difference.

use overlay_linux::{
    firewall::Firewall,
    nft::{
        BaseChain, Chain, Expression, Field, Hook, Nft, Rule, Ruleset, Set, Table, TableKey, Type,
        Verdict, WritableField,
    },
};

use super::{TABLE, port_key};
use crate::model::{
    ip_fields::IpFields,
    link_names::{GATEWAY_LINKS, INGRESS_DEVICE},
    topology::Topology,
};

/// Adds the chains that [`add_base_chains`] calls.
pub(super) fn add_rewrites(table: &mut Table, topology: &Topology, ip: IpFields) {
    if !topology.underlay.can_rewrite_packets {
        return;
    }

    let mut ports = Set::keys([Type::Protocol, Type::Port]);
    for port in &topology.service_ports {
        ports = ports.member(port_key(*port));
    }
    table.set(MESH_PORTS, ports);

    let stand_in = topology.gateway.mesh_stand_in(ip.version);
    table
        .chain(
            SHOW,
            rewrite(ip, &stand_in.into(), Field::CtDestinationPort),
        )
        .chain(
            RESTORE,
            rewrite(ip, &ip.backend.into(), Field::CtReplySourcePort),
        );
}

/// Adds the chains that select the packets to rewrite. `firewall` is `None` if it is unknown.
pub(crate) fn add_base_chains(
    ruleset: &mut Ruleset,
    firewall: Option<&Firewall>,
    topology: &Topology,
) {
    if !topology.underlay.can_rewrite_packets {
        return;
    }

    let gateway = topology.gateway;
    for ip in gateway.ip_versions() {
        let table = ruleset.table(ip.table(TABLE));
        let stand_in = gateway.mesh_stand_in(ip.version);
        let packets = if firewall.is_none_or(|firewall| firewall.forwards_by_destination(stand_in))
        {
            // This leaves out ICMP errors, which have no port.
            Rule::new()
                .when(Field::CtDirection, Field::ORIGINAL)
                .when_any_bit(Field::CtStatus, Field::DNAT)
                .when_any_bit(Field::CtState, Field::NEW | Field::ESTABLISHED)
        } else {
            let status = Expression::from(Field::CtStatus).masked(Field::CONFIRMED | Field::DNAT);
            Rule::new().when(status, Field::DNAT)
        };

        let published = Expression::concat([Field::CtProtocol, Field::CtDestinationPort]);
        let to_mesh = packets.when_in_set(published, MESH_PORTS);
        table
            .chain(
                "before-firewall",
                forward_chain(i32::MIN, to_mesh.clone().goto(SHOW)),
            )
            .chain(
                "after-firewall",
                forward_chain(i32::MAX, to_mesh.goto(RESTORE)),
            );
    }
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

fn rewrite(ip: IpFields, address: &Expression, port: Field) -> Chain {
    // The administrator's own DNAT may send the same port to another machine.
    let rules = [INGRESS_DEVICE, GATEWAY_LINKS].map(|device| {
        Rule::new()
            .when(Field::OifName, device)
            .set(ip.writable_destination, address.clone())
            .set(WritableField::TransportDestination, port)
            .verdict(Verdict::Accept)
    });

    Chain {
        base: None,
        rules: rules.to_vec(),
    }
}

fn forward_chain(priority: i32, rule: Rule) -> Chain {
    Chain::base(BaseChain::filter(Hook::Forward, priority)).rule(rule)
}

const MESH_PORTS: &str = "mesh-ports";
const SHOW: &str = "show-destination-of-docker";
const RESTORE: &str = "restore-destination";
