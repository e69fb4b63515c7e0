//! Checks whether the conntrack and neighbour tables are running out of space.

use std::collections::{BTreeMap, BTreeSet};

use overlay_linux::{proc_net, shell};

use super::read_number;
use crate::{
    Cause, Finding, NetNs, WorkloadId,
    health::{cluster_view::ClusterView, names::list_names},
    model::topology::Topology,
};

/// A counter in one of the kernel's statistics files, with its value at the previous reading.
#[derive(Debug)]
struct Counter {
    table: &'static str,
    column: &'static str,
    last: Option<u64>,
}

/// Remembers the counters of the previous round.
#[derive(Debug)]
pub(super) struct KernelTables {
    evicted_connections: Counter,
    /// Each counter is paired with its IP version, as spelled in the sysctl names.
    neighbour_overflows: [(Counter, &'static str); 2],
}

/// Checks the workloads' conntrack tables. Each namespace has its own entry count, but they all have the same limit.
#[derive(Debug, Default)]
pub(super) struct WorkloadTables {
    /// The inode of the namespace at which the next round continues.
    next: u64,
    /// The namespaces that were at least half full, and are therefore visited in every round.
    suspects: BTreeSet<u64>,
}

impl KernelTables {
    pub(super) const fn new() -> Self {
        Self {
            evicted_connections: Counter::new("nf_conntrack", "early_drop"),
            neighbour_overflows: [
                (Counter::new("arp_cache", "table_fulls"), "ipv4"),
                (Counter::new("ndisc_cache", "table_fulls"), "ipv6"),
            ],
        }
    }

    pub(super) fn examine(&mut self) -> Vec<Finding> {
        let mut findings = Vec::new();
        if let Some(max) = conntrack_max() {
            let evicted = self.evicted_connections.increase();
            let count = conntrack_count().unwrap_or(0);
            findings.extend(full_host_table(count, max, evicted));
        }

        for (overflows, version) in &mut self.neighbour_overflows {
            if overflows.increase() > 0 {
                findings.push(full_neighbour_table(version));
            }
        }
        findings
    }
}

impl WorkloadTables {
    /// Returns the workloads whose table is full or nearly full, each with the limit.
    pub(super) fn examine(&mut self, topology: &Topology) -> BTreeMap<WorkloadId, u64> {
        let Some(max) = conntrack_max() else {
            return BTreeMap::new();
        };
        let namespaces = topology.namespaces.iter();
        let namespaces = namespaces
            .map(|(inode, namespace)| (*inode, namespace))
            .collect();
        let selected = self.select(&namespaces);
        let counts = conntrack_counts(
            selected
                .iter()
                .map(|(_, namespace)| &*namespace.netns)
                .collect(),
        );

        self.suspects.clear();
        let mut full = BTreeSet::new();
        for ((inode, _), count) in selected.iter().zip(counts) {
            if max > 0 && count >= max / 2 {
                self.suspects.insert(*inode);
            }
            if is_nearly_full(count, max) {
                full.insert(*inode);
            }
        }

        topology
            .workloads
            .iter()
            .filter(|(_, workload)| full.contains(&workload.netns.inode()))
            .map(|(id, _)| (id.clone(), max))
            .collect()
    }

    /// Selects the suspects and a limited number of the others, so that the cost of a round does not
    /// grow with the number of workloads.
    fn select<'n, T>(&mut self, namespaces: &'n BTreeMap<u64, T>) -> Vec<(u64, &'n T)> {
        // Go round-robin, starting where the previous round stopped.
        let in_turn = namespaces
            .range(self.next..)
            .chain(namespaces.range(..self.next));
        let (mut selected, mut others): (Vec<_>, Vec<_>) = in_turn
            .map(|(inode, namespace)| (*inode, namespace))
            .partition(|(inode, _)| self.suspects.contains(inode));

        self.next = others.get(MAX_IN_TURN).map_or(0, |(inode, _)| *inode);
        others.truncate(MAX_IN_TURN);
        selected.append(&mut others);
        selected
    }
}

/// The number of conntrack entries in each namespace, or 0 if it cannot be read. One thread enters
/// them all, because starting a thread takes longer than a read.
fn conntrack_counts(namespaces: Vec<&NetNs>) -> Vec<u64> {
    let Some(first) = namespaces.first() else {
        return Vec::new();
    };

    let counts = first.run(|| {
        let counts = namespaces.iter().map(|netns| {
            let count = netns.enter().ok().and_then(|()| conntrack_count());
            count.unwrap_or(0)
        });
        counts.collect()
    });
    counts.unwrap_or_default()
}

/// The number of conntrack entries in the calling thread's namespace.
fn conntrack_count() -> Option<u64> {
    read_number("/proc/sys/net/netfilter/nf_conntrack_count")
}

fn conntrack_max() -> Option<u64> {
    read_number("/proc/sys/net/netfilter/nf_conntrack_max")
}

/// Reports a host table that is full or nearly full. The kernel evicts entries only when the table is full, so
/// `evicted` reveals a burst that came and went between two rounds.
fn full_host_table(count: u64, max: u64, evicted: u64) -> Option<Finding> {
    if !is_nearly_full(count, max) && evicted == 0 {
        return None;
    }

    let state = if count >= max || evicted > 0 {
        "full"
    } else {
        "nearly full"
    };
    let problem = format!(
        "the conntrack table of this host is {state} ({count} of {max} entries); a full table drops \
         new connections, including those of published ports and tasks"
    );
    Some(Finding::new(
        Cause::FullConntrack,
        problem,
        conntrack_remedy(max),
    ))
}

/// Explains the result of [`WorkloadTables::examine`].
pub(super) fn explain_workloads(
    full: &BTreeMap<WorkloadId, u64>,
    view: &dyn ClusterView,
) -> Option<Finding> {
    let max = *full.values().next()?;
    let names = list_names(full.keys().map(|id| {
        let name = view.workload_name(id);
        name.unwrap_or_else(|| format!("workload {id}"))
    }));

    let problem = format!(
        "the conntrack table of {names} is full or nearly full (at most {max} entries); a full table \
         drops new connections"
    );
    Some(Finding::new(Cause::FullConntrack, problem, conntrack_remedy(max)).about("workloads"))
}

/// A maximum of 0 means that there is no limit.
const fn is_nearly_full(count: u64, max: u64) -> bool {
    max > 0 && count >= max - max / 10
}

fn conntrack_remedy(max: u64) -> String {
    let raised = max.saturating_mul(2).max(262_144);
    format!(
        "Run \"{}\" and save that in /etc/sysctl.d, or stop the program that opens so many connections",
        shell!("sysctl -w net.netfilter.nf_conntrack_max={raised}", raised)
    )
}

fn full_neighbour_table(version: &str) -> Finding {
    let prefix = format!("net.{version}.neigh.default");
    let path = format!("/proc/sys/{}/gc_thresh3", prefix.replace('.', "/"));
    let max = read_number(&path).unwrap_or(1024);

    let finding = Finding::new(
        Cause::FullNeighbourTable,
        format!(
            "the {version} neighbour table of this host overflows at {max} entries, so packets to \
             further addresses are dropped"
        ),
        format!(
            "Run \"{}\" and save that in /etc/sysctl.d",
            shell!(
                "sysctl -w {prefix}.gc_thresh2={soft} {prefix}.gc_thresh3={hard}",
                prefix,
                soft = max.saturating_mul(4),
                hard = max.saturating_mul(8)
            )
        ),
    );
    finding.about(version)
}

impl Counter {
    const fn new(table: &'static str, column: &'static str) -> Self {
        Self {
            table,
            column,
            last: None,
        }
    }

    /// The increase since the last call, or 0 if the kernel lacks the counter.
    fn increase(&mut self) -> u64 {
        let present = proc_net::table_counter(self.table, self.column);

        let last = std::mem::replace(&mut self.last, present);
        present
            .zip(last)
            .map_or(0, |(present, last)| present.saturating_sub(last))
    }
}

/// The number of namespaces that a round visits, apart from the suspects.
const MAX_IN_TURN: usize = 50;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_are_limited_but_reach_every_namespace_and_repeat_a_suspect() {
        let namespaces: BTreeMap<u64, ()> = (0..150).map(|inode| (inode, ())).collect();
        let mut tables = WorkloadTables::default();
        tables.suspects.insert(149);

        let mut visited = BTreeSet::new();
        for _ in 0..3 {
            let round = tables.select(&namespaces);
            assert!(round.contains(&(149, &())) && round.len() <= MAX_IN_TURN + 1);
            visited.extend(round);
        }
        assert_eq!(visited.len(), namespaces.len());
    }

    #[test]
    fn a_conntrack_table_is_reported_when_it_is_nearly_full_or_has_overflowed() {
        assert_eq!(full_host_table(899, 1000, 0), None);
        assert_eq!(full_host_table(899, 0, 0), None);

        let nearly_full = full_host_table(900, 1000, 0).unwrap();
        assert!(nearly_full.problem.contains("is nearly full"));

        let overflowed = full_host_table(10, 1000, 5).unwrap();
        assert!(overflowed.problem.contains("is full"));
    }
}
