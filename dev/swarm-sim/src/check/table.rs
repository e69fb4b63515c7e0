//! Invariants of the endpoint tables.

use std::collections::{BTreeMap, BTreeSet};

use overlay_gossip::{NetworkId, Phase, Record};
use swarm_state::TaskId;

use super::Violation;
use crate::NodeIndex;

/// The endpoints that each node has seen, by network.
#[derive(Debug, Default)]
pub(crate) struct TableCheck {
    seen: BTreeMap<(NodeIndex, NetworkId), BTreeMap<String, Seen>>,
    forgotten_starts: BTreeSet<String>,
    forgotten_stops: BTreeSet<String>,
}

#[derive(Clone, Copy, Debug)]
struct Seen {
    phase: Phase,
    version: u64,
    is_stale: bool,
    /// The table does not contain it any more.
    has_vanished: bool,
}

impl TableCheck {
    /// Compares a table with the earlier ones. A task runs once, so its endpoint does not return.
    /// Only a stale record can expire while its task runs without a daemon; the next daemon
    /// publishes it again.
    pub(crate) fn check(
        &mut self,
        node: NodeIndex,
        network: &NetworkId,
        records: &[Record],
    ) -> Result<(), Violation> {
        let seen = self.seen.entry((node, network.clone())).or_default();
        for record in records {
            let next = Seen {
                phase: record.phase,
                version: record.version,
                is_stale: record.stale,
                has_vanished: false,
            };
            let Some(last) = seen.insert(record.key.clone(), next) else {
                continue;
            };

            let may_start_again = self.forgotten_starts.contains(&record.key);
            if may_start_again && record.version > last.version {
                continue;
            }

            let network = network.to_string();
            let task = record.key.clone();
            let is_published_again = last.is_stale && record.version > last.version;
            if last.has_vanished && !is_published_again {
                return Err(Violation::EndpointReappeared {
                    node,
                    network,
                    task,
                    phase: record.phase,
                });
            }

            let may_serve_again =
                last.phase == Phase::Draining && self.forgotten_stops.contains(&record.key);
            if last.phase > record.phase && !may_serve_again {
                return Err(Violation::PhaseDecreased {
                    node,
                    network,
                    task,
                    from: last.phase,
                    to: record.phase,
                });
            }
            if last.version > record.version {
                return Err(Violation::VersionDecreased {
                    node,
                    network,
                    task,
                    from: last.version,
                    to: record.version,
                });
            }
        }

        for (key, last) in seen.iter_mut() {
            last.has_vanished |= !records.iter().any(|record| record.key == *key);
        }
        Ok(())
    }

    /// The node has left the network and deleted its table.
    pub(crate) fn left(&mut self, node: NodeIndex, network: &NetworkId) {
        self.seen.remove(&(node, network.clone()));
    }

    /// A daemon has ended before the managers learnt that it had started this task, and the host
    /// has neither a process nor an exit code of it. Nobody can tell it from a new task, so it may
    /// start again.
    pub(crate) fn forget_start(&mut self, task: TaskId) {
        self.forgotten_starts.insert(task.to_string());
    }

    /// A daemon has ended that could not save that this task has to stop. The next one must keep
    /// its tasks in service without a leader, so the task may get connections until the leader
    /// repeats the order.
    pub(crate) fn forget_stop(&mut self, task: TaskId) {
        self.forgotten_stops.insert(task.to_string());
    }

    /// The node was powered off.
    pub(crate) fn stopped(&mut self, node: NodeIndex) {
        self.seen.retain(|(watcher, _), _| *watcher != node);
    }
}
