//! The part of the boundary that users configure: [access policies](crate::AccessPolicy).
//!
//! | list | checked in | because |
//! |---|---|---|
//! | `allow_from` | the server's namespace | both data planes deliver there, with the client's own address, which the source guard has verified |
//! | `allow_to` | the host, on the gateway bridge | the workload cannot change these rules |
//! | `publish_from`, and `allow_from` for published ports | the host that the client contacts, before DNAT | later a workload cannot be told from an outside client |
//! | `publish_from` again | the server's namespace | the host that the client contacts may be out of date |
//!
//! We check every packet from the client, not just the first, so revoking a permission cuts off its
//! connections without a conntrack scan. A TCP server stalls once its client is blocked, but other
//! servers may keep sending, so their replies are checked too, as are all replies under `allow_to`. The
//! rules match on the connection's original tuple, which lets the same chains serve both directions.

mod audit;
mod clients;
mod destinations;
mod matches;
mod mesh;
mod probes;
mod published;
mod refusal;
mod routed;
pub(crate) mod tally;

use overlay_linux::nft::{BaseChain, Chain, Field, Hook, Rule, Ruleset, TableKey};

use self::tally::{Outcome, Path, TABLE};
pub(crate) use self::{clients::add_client_elements, routed::add_neighbour_elements};
use super::{classify, policy::Destination};
use crate::{
    PortKey,
    model::{
        link_names::GATEWAY_BRIDGE,
        topology::{LocalNamespace, Mode, Topology},
    },
};

/// Adds the part of the host's table that belongs to no single port or workload.
pub(crate) fn add_policies(ruleset: &mut Ruleset, topology: &Topology) {
    let table = ruleset.table(TableKey::inet(TABLE));
    let from_workload = Rule::new().when(Field::IifName, GATEWAY_BRIDGE);

    let outgoing = tally::rules(table, &from_workload, Path::Outgoing, Outcome::Opened);
    table.chain("count-outgoing", counting(Hook::Prerouting, outgoing));

    // The host's own processes have no incoming device.
    let mut published = Vec::new();
    for rule in classify::destination(Destination::PublishedPort, topology) {
        let from_outside = rule
            .unless(Field::Iif, 0_u32)
            .unless(Field::IifName, GATEWAY_BRIDGE);
        published.extend(tally::rules(
            table,
            &from_outside,
            Path::Published,
            Outcome::Opened,
        ));
    }
    table.chain("count-published", counting(Hook::Postrouting, published));

    for mode in Mode::BOTH {
        audit::add_in_mode(table, mode, |table| {
            destinations::add_chains(table, topology, mode);
            published::add_chains(table, topology, mode);
        });
    }
    probes::add_exceptions(table, &topology.probes);
}

/// Adds the policy of a published port to the host's table.
pub(super) fn add_port(ruleset: &mut Ruleset, topology: &Topology, port: PortKey) {
    let table = ruleset.table(TableKey::inet(TABLE));
    for mode in Mode::BOTH {
        audit::add_in_mode(table, mode, |table| {
            published::add_port(table, topology, port, mode)
        });
    }
}

/// Adds the policies of a namespace's workloads to the host's table.
pub(super) fn add_namespace(
    ruleset: &mut Ruleset,
    topology: &Topology,
    namespace: &LocalNamespace,
) {
    let table = ruleset.table(TableKey::inet(TABLE));
    for mode in Mode::BOTH {
        audit::add_in_mode(table, mode, |table| {
            destinations::add_namespace(table, topology, namespace, mode);
            published::add_namespace(table, topology, namespace, mode);
        });
    }
}

/// Adds the table for a workload's namespace. Its maps are filled by [`add_client_elements`].
pub(super) fn add_namespace_table(
    ruleset: &mut Ruleset,
    topology: &Topology,
    namespace: &LocalNamespace,
) {
    if namespace.interfaces().next().is_none() && namespace.mesh_endpoints().next().is_none() {
        return;
    }
    let table = ruleset.table(TableKey::inet(TABLE));

    let mut incoming = Vec::new();
    for interface in namespace.interfaces() {
        let arrived = Rule::new()
            .when(Field::IifName, interface.name.as_str())
            .when(Field::PacketType, Field::HOST);
        incoming.extend(tally::rules(
            table,
            &arrived,
            Path::Overlay,
            Outcome::Opened,
        ));
    }
    table.chain("count-incoming", counting(Hook::Prerouting, incoming));

    for mode in Mode::BOTH {
        audit::add_in_mode(table, mode, |table| {
            clients::add_chains(table, topology, namespace, mode);
        });
    }
    routed::add_chains(table, namespace);
    mesh::add_chains(table, topology, namespace);
    probes::add_exceptions(table, &namespace.probes);
}

/// A NAT chain sees only the first packet of each connection, and only if the filters have let it
/// pass. So counting costs established connections nothing.
fn counting(hook: Hook, rules: Vec<Rule>) -> Chain {
    Chain {
        base: Some(BaseChain::nat(hook, BEFORE_ANY_NAT)),
        rules,
    }
}

/// The earliest priority that a NAT chain can have. We must come first, because the kernel skips the
/// remaining NAT chains once one has translated the packet.
const BEFORE_ANY_NAT: i32 = -199;
