//! The isolation boundary: every filter rule that decides who may reach what.
//!
//! ```text
//!              ┌ source_guard ┐
//!   workload ──┤ ve.…         ├──▶ switch ──▶ its own network, and nowhere else
//!              │ vg.…         ├──▶ gateway bridge ──┐
//!              └──────────────┘                     ▼
//!   tunnels, LAN, containers, the host's processes ──▶ checkpoints: policy(source, destination)
//! ```
//!
//! Each interface of a workload ends at a device of its own in the host's namespace. A chain for
//! that device checks the sender's addresses and drops whatever it does not pass on, so a frame of
//! an overlay network never reaches the host's stack. Everything that does reach the stack passes
//! checkpoints whose chains are generated from one policy.
//!
//! | module | concern |
//! |---|---|
//! | `policy` | which source may reach which destination |
//! | `classify` | how rules recognise a source or a destination |
//! | `checkpoints` | the chains at the host's hooks |
//! | `access` | the policies of single services, which can only narrow the rest |
//! | `limited_ports` | published ports that are open on some interfaces only |
//! | `ipv6_servers` | keeps workloads from leaving over IPv6 if they only have it for published ports |
//! | `finisher` | keeps workloads from changing a frame after it was checked |
//! | `disguised_tunnels` | keeps others from turning a datagram into a tunnel packet in that way |
//! | `source_guard` | the chains for the workloads' devices |
//! | `multi_homed` | keeps apart the networks of a workload that is in several |

mod access;
mod chain_names;
mod checkpoints;
mod classify;
mod disguised_tunnels;
mod finisher;
mod ipv6_servers;
mod limited_ports;
mod multi_homed;
mod policy;
mod source_guard;

use overlay_linux::nft::{Ruleset, TableKey};

pub(crate) use self::{
    access::{add_client_elements, add_neighbour_elements, add_policies, tally},
    finisher::Finisher,
    source_guard::{add_guards, add_remote_addresses},
};
use crate::{
    PortKey,
    kernel::link_indexes::LinkIndexes,
    model::topology::{LocalNamespace, OverlayNetwork, Topology},
};

/// Adds the part of the host's tables that belongs to no network, port or workload, apart from [`add_policies`].
pub(crate) fn add_tables(
    ruleset: &mut Ruleset,
    topology: &Topology,
    indexes: &LinkIndexes,
    finisher: Option<Finisher>,
) {
    let table = ruleset.table(TableKey::inet(TABLE));
    classify::add_sets(table, topology);
    checkpoints::add_chains(table, topology);
    disguised_tunnels::add_chain(table, topology);
    limited_ports::add_chains(table, topology);
    ipv6_servers::add_chain(table);

    source_guard::add_shared_chains(ruleset, topology, indexes, finisher);
}

/// Adds an overlay network to the host's tables.
pub(crate) fn add_network(ruleset: &mut Ruleset, network: &OverlayNetwork, indexes: &LinkIndexes) {
    classify::add_network(ruleset.table(TableKey::inet(TABLE)), network);
    source_guard::add_network(ruleset, network, indexes);
}

/// Adds the limits of a published port to the host's tables.
pub(crate) fn add_port(ruleset: &mut Ruleset, topology: &Topology, port: PortKey) {
    limited_ports::add_port(ruleset.table(TableKey::inet(TABLE)), topology, port);
    access::add_port(ruleset, topology, port);
}

/// Adds a namespace to the host's tables, apart from [`add_guards`].
pub(crate) fn add_namespace(
    ruleset: &mut Ruleset,
    topology: &Topology,
    namespace: &LocalNamespace,
) {
    let table = ruleset.table(TableKey::inet(TABLE));
    classify::add_namespace(table, topology, namespace);
    ipv6_servers::add_namespace(table, topology, namespace);

    access::add_namespace(ruleset, topology, namespace);
}

/// Adds the tables for the namespace of a workload, without the part of [`add_client_elements`].
pub(crate) fn add_namespace_tables(
    ruleset: &mut Ruleset,
    topology: &Topology,
    namespace: &LocalNamespace,
) {
    access::add_namespace_table(ruleset, topology, namespace);

    if let Some(chain) = multi_homed::chain(namespace) {
        ruleset
            .table(TableKey::inet(TABLE))
            .chain("networks", chain);
    }
}

const TABLE: &str = "swarm-boundary";
