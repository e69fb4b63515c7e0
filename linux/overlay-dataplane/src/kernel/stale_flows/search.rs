//! Reads the conntrack table, and deletes the stale entries in it.

use std::{collections::HashSet, fs, mem};

use overlay_linux::{
    conntrack::{Conntrack, ConntrackError, Entry},
    link::IpVersion,
    netns::{NetNs, visit},
    nft::Field,
};

use super::{
    suspects::Suspects,
    targets::{EndedTargets, PortTargets},
};
use crate::{
    PortKey, Protocol,
    kernel::routing_mesh::mesh_network,
    model::topology::{DesiredState, LocalInterface, LocalNamespace, Topology},
};

/// Deletes the entries of all published ports in the calling thread's namespace.
pub(crate) fn delete_all() -> Result<(), ConntrackError> {
    let deleted = Conntrack::open().and_then(|table| {
        table.delete_matching(|entry| {
            let target = entry.translated_destination().map(|to| to.ip());
            target.is_some_and(|to| mesh_network(IpVersion::of(to)).contains(&to))
        })
    });
    ignore_unsupported(deleted.map(drop))
}

/// Deletes the expired entries of all namespaces, unless the host and its workloads have only a few.
pub(super) fn delete_expired(topology: &Topology) -> Result<(), ConntrackError> {
    let host = Conntrack::open()?;

    let mut namespaces = topology.namespaces.values();
    let is_quiet = topology.namespaces.len() <= MAX_COUNTED_NAMESPACES
        && has_few_entries(&host)
        && namespaces.all(|namespace| {
            Conntrack::open_in(&namespace.netns).is_ok_and(|table| has_few_entries(&table))
        });

    if is_quiet {
        return Ok(());
    }
    host.delete_expired()
}

/// Reads a sysctl, because closing a netfilter socket just after a transaction can wait for the kernel.
pub(super) fn has_no_entries(netns: &NetNs) -> bool {
    let count = visit(netns, || {
        fs::read("/proc/sys/net/netfilter/nf_conntrack_count")
    });
    matches!(count, Ok(Ok(count)) if count == b"0\n")
}

/// Finds and deletes stale entries.
#[derive(Debug, Default)]
pub(super) struct Search {
    /// Stale TCP connections that have not seen a reply. They are spared until the next search,
    /// because a reply may be in flight and would be lost without the entry.
    unanswered: HashSet<Entry>,
    /// The connections that were already unanswered in the previous search.
    overdue: HashSet<Entry>,
    /// The namespaces that had no entry at all in the last search, or were gone.
    empty: HashSet<u64>,
}

impl Search {
    /// Searches the suspect ports and namespaces, and returns any errors.
    pub(super) fn delete_stale(
        &mut self,
        state: &DesiredState,
        suspects: &Suspects,
    ) -> Vec<String> {
        self.overdue = mem::take(&mut self.unanswered);
        self.empty.clear();
        let ended = EndedTargets::new(state);

        let mut errors = Vec::new();
        if let Err(error) = ignore_unsupported(self.delete_in_host(state, suspects, &ended)) {
            errors.push(error.to_string());
        }

        for inode in &suspects.namespaces {
            let Some(namespace) = state.topology.namespaces.get(inode) else {
                self.empty.insert(*inode);
                continue;
            };
            let deleted = self.delete_in_namespace(state, namespace, &ended);
            if let Err(error) = ignore_unsupported(deleted) {
                errors.push(format!("{:?}: {error}", namespace.netns));
            }
        }
        errors
    }

    /// Whether connections were spared, so that the search has to be repeated.
    pub(super) fn awaits_replies(&self) -> bool {
        !self.unanswered.is_empty()
    }

    pub(super) fn has_found_empty(&self, namespace: u64) -> bool {
        self.empty.contains(&namespace)
    }

    fn delete_in_host(
        &mut self,
        state: &DesiredState,
        suspects: &Suspects,
        ended: &EndedTargets<'_>,
    ) -> Result<(), ConntrackError> {
        if !suspects.any_port && suspects.ports.is_empty() {
            return Ok(());
        }

        let targets = PortTargets::new(state);
        let mut must_delete = |entry: &Entry| {
            let target = entry.translated_destination();
            target.is_some_and(|to| ended.contains_port_target(to.ip()))
                || self.must_delete(entry, || is_stale_in_host(entry, &state.topology, &targets))
        };

        // Let the kernel filter by port where that pays off: copying an entry to user space costs
        // ten times as much as skipping it.
        let table = Conntrack::open()?;
        if has_few_entries(&table)
            || suspects.any_port
            || suspects.ports.len() > MAX_FILTERED_SEARCHES
        {
            return table.delete_matching(must_delete).map(drop);
        }
        for &(PortKey { protocol, port, .. }, version) in &suspects.ports {
            table.delete_matching_at_port(version, protocol.number(), port, &mut must_delete)?;
        }
        Ok(())
    }

    fn delete_in_namespace(
        &mut self,
        state: &DesiredState,
        namespace: &LocalNamespace,
        ended: &EndedTargets<'_>,
    ) -> Result<(), ConntrackError> {
        // A search walks the entries of all namespaces, but counting those of one is cheap.
        let table = Conntrack::open_in(&namespace.netns)?;
        if table.count().is_ok_and(|count| count == 0) {
            self.empty.insert(namespace.netns.inode());
            return Ok(());
        }

        let deleted = table.delete_matching(|entry| {
            let target = entry.translated_destination();
            target.is_some_and(|to| {
                ended.contains_backend(namespace, entry.original.destination, to.ip())
            }) || self.must_delete(entry, || {
                is_stale_at_vip(entry, state, namespace)
                    || has_missed_gateway_nat(entry, &state.topology, namespace)
            })
        });
        deleted.map(drop)
    }

    /// Whether an entry whose target still exists is stale, and would never time out.
    fn must_delete(&mut self, entry: &Entry, is_stale: impl FnOnce() -> bool) -> bool {
        let is_tcp = entry.protocol == Protocol::Tcp.number();
        if !is_tcp || self.overdue.contains(entry) {
            return is_stale();
        }

        // An established connection is left to close normally, and an unanswered one has until the next
        // search to receive its reply.
        if entry.status & Field::SEEN_REPLY == 0 && is_stale() {
            self.unanswered.insert(*entry);
        }
        false
    }
}

/// An entry of a published port is stale if its DNAT target does not serve the port, or if it has no
/// DNAT although the port is served.
fn is_stale_in_host(entry: &Entry, topology: &Topology, targets: &PortTargets<'_>) -> bool {
    let Ok(protocol) = Protocol::try_from(entry.protocol) else {
        return false;
    };
    let port = PortKey::new(protocol, entry.original.destination_port);
    let addr = entry.original.destination;
    let version = IpVersion::of(addr);
    let targets = targets.of(port, version);

    // NAT is decided on a connection's first packet, so a flow that began before the port was
    // served stays without DNAT. Only flows to this host's own addresses should have had one.
    let Some(to) = entry.translated_destination() else {
        let is_local = addr.is_loopback() || topology.underlay.has_address(addr);
        return is_local && !targets.is_empty() && !topology.kept_ports.contains(&(port, addr));
    };

    // Leave entries created by other software's DNAT rules alone.
    let is_ours = mesh_network(version).contains(&to.ip())
        || topology.gateway.own(version).contains(&to.ip());
    is_ours && !targets.contains(&to)
}

/// An entry of a VIP is stale if its DNAT target is not a backend, or if it has no DNAT although
/// there are backends.
fn is_stale_at_vip(entry: &Entry, state: &DesiredState, namespace: &LocalNamespace) -> bool {
    let Some(vip) = state
        .vips_of(namespace)
        .find_map(|vips| vips.get(&entry.original.destination))
    else {
        return false;
    };

    match entry.translated_destination() {
        Some(to) => !vip.backends.contains(&to.ip()),
        None => !vip.backends.is_empty(),
    }
}

/// A namespace's gateway interface carries packets a moment before its rules take effect. A flow
/// that begins then gets neither the DNAT of a published port nor the SNAT of the way out, so it is
/// never answered.
fn has_missed_gateway_nat(entry: &Entry, topology: &Topology, namespace: &LocalNamespace) -> bool {
    let source = entry.original.source;
    let destination = entry.original.destination;

    let has_nat = entry.translated_destination().is_some() || entry.reply.destination != source;
    if has_nat || entry.status & Field::SEEN_REPLY != 0 {
        return false;
    }

    let is_for_published_port = namespace.workloads.iter().any(|workload| {
        workload.has_published_ports()
            && topology.gateway_addr(workload, IpVersion::of(destination)) == destination
    });

    let mut addresses = namespace.interfaces().flat_map(LocalInterface::ips);
    let mut subnets = namespace.interfaces().flat_map(LocalInterface::subnets);
    let is_outbound =
        addresses.any(|own| own == source) && !subnets.any(|subnet| subnet.contains(&destination));

    is_for_published_port || is_outbound
}

fn has_few_entries(table: &Conntrack) -> bool {
    table.count().is_ok_and(|count| count < FEW_ENTRIES)
}

/// Tolerates a kernel without ctnetlink, where stale entries simply have to time out.
fn ignore_unsupported(result: Result<(), ConntrackError>) -> Result<(), ConntrackError> {
    match result {
        Err(ConntrackError::Unsupported { .. }) => Ok(()),
        result => result,
    }
}

/// Each filtered search walks the table. Beyond this number, one unfiltered search is cheaper.
const MAX_FILTERED_SEARCHES: usize = 6;
/// Below this number of entries, a namespace is far from any limit, and copying all of them costs less
/// than a second walk of the table.
const FEW_ENTRIES: u32 = 1000;
/// With more namespaces than this, counting their entries takes longer than walking the table.
const MAX_COUNTED_NAMESPACES: usize = 16;
