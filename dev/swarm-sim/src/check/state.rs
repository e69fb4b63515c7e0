//! Invariants of the log and of the replicated state.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher};
use std::net::IpAddr;

use ipnet::IpNet;
use swarm_state::object::{NetworkAttachment, TaskState};
use swarm_state::{NetworkId, State, TaskId};

use super::Violation;
use super::handover::HandoverCheck;
use crate::NodeIndex;

/// The entries, task states and used addresses so far.
#[derive(Debug, Default)]
pub(crate) struct StateCheck {
    /// Digests of command and reply of each entry, from the first manager that applied it.
    entries: BTreeMap<u64, (u64, u64)>,
    /// Index and term of the last entry that is known to be committed.
    newest: (u64, u64),
    applied: BTreeMap<NodeIndex, u64>,
    leaders: BTreeMap<u64, NodeIndex>,
    /// The last state of each task; `None`: it was deleted.
    tasks: BTreeMap<TaskId, Option<TaskState>>,
    used_addresses: BTreeMap<(NetworkId, IpAddr), (NodeIndex, TaskId)>,
    pub(crate) handovers: HandoverCheck,
}

/// An applied entry.
#[derive(Clone, Copy)]
pub(crate) struct Applied<'a> {
    pub(crate) index: u64,
    /// The entry's term, if the log still has it.
    pub(crate) term: u64,
    pub(crate) command: &'a [u8],
    pub(crate) reply: &'a [u8],
    pub(crate) tasks_changed: bool,
}

impl StateCheck {
    pub(crate) fn applied(
        &mut self,
        node: NodeIndex,
        entry: Applied<'_>,
        state: &State,
    ) -> Result<(), Violation> {
        let index = entry.index;
        let last = self.applied.insert(node, index).unwrap_or(0);
        if last >= index {
            return Err(Violation::Order { index, last, node });
        }

        let digests = (digest(entry.command), digest(entry.reply));
        if let Some(known) = self.entries.get(&index) {
            return match *known {
                (command, _) if command != digests.0 => {
                    Err(Violation::EntryChanged { index, node })
                }
                (_, reply) if reply != digests.1 => Err(Violation::ReplyDiffers { index, node }),
                _ => Ok(()),
            };
        }

        self.entries.insert(index, digests);
        if index > self.newest.0 {
            self.newest = (index, entry.term);
            if entry.tasks_changed {
                self.check_tasks(state)?;
                check_leases(state)?;
            }
            self.handovers.check(state, entry.command)?;
        }
        Ok(())
    }

    /// Checks a state that was restored from a snapshot.
    pub(crate) fn restored(&mut self, node: NodeIndex, index: u64) -> Result<(), Violation> {
        let last = self.applied.insert(node, index).unwrap_or(0);
        if last > index {
            Err(Violation::Order { index, last, node })
        } else {
            Ok(())
        }
    }

    /// Checks a new leader. `has_entry` returns whether its log contains an entry.
    pub(crate) fn leader_elected(
        &mut self,
        node: NodeIndex,
        term: u64,
        has_entry: impl Fn(u64) -> bool,
    ) -> Result<(), Violation> {
        let first = *self.leaders.entry(term).or_insert(node);
        if first != node {
            return Err(Violation::TwoLeaders {
                first,
                second: node,
                term,
            });
        }

        let (index, committed_in) = self.newest;
        if term > committed_in && index > 0 && !has_entry(index) {
            return Err(Violation::EntryLost { index, term, node });
        }
        Ok(())
    }

    pub(crate) fn task_started(
        &mut self,
        node: NodeIndex,
        task: TaskId,
        networks: &[NetworkAttachment],
    ) -> Result<(), Violation> {
        for attachment in networks {
            let network = attachment.network_id;
            for address in attachment.addresses.iter().map(IpNet::addr) {
                if let Some((_, first)) =
                    self.used_addresses.insert((network, address), (node, task))
                {
                    return Err(Violation::AddressUsedTwice {
                        network,
                        address,
                        first,
                        second: task,
                    });
                }
            }
        }
        Ok(())
    }

    pub(crate) fn task_ended(&mut self, task: TaskId) {
        self.used_addresses.retain(|_, (_, user)| *user != task);
    }

    /// The daemon has ended: its memory is lost.
    pub(crate) fn daemon_ended(&mut self, node: NodeIndex) {
        self.applied.remove(&node);
    }

    /// The node was powered off: its processes are lost, too.
    pub(crate) fn stopped(&mut self, node: NodeIndex) {
        self.daemon_ended(node);
        self.used_addresses.retain(|_, (user, _)| *user != node);
    }

    /// Whether the log says that the start of a task has begun.
    pub(crate) fn knows_start(&self, task: TaskId) -> bool {
        let known = self.tasks.get(&task);
        known.is_some_and(|state| state.is_none_or(|state| state >= TaskState::Starting))
    }

    /// The last entry that a manager has applied.
    pub(crate) const fn newest(&self) -> u64 {
        self.newest.0
    }

    fn check_tasks(&mut self, state: &State) -> Result<(), Violation> {
        for (id, task) in state.tasks().iter() {
            let to = task.status.state;
            match self.tasks.insert(*id, Some(to)) {
                Some(Some(from)) if from > to => {
                    return Err(Violation::TaskStateDecreased {
                        task: *id,
                        from,
                        to,
                    });
                }
                Some(None) => {
                    return Err(Violation::TaskStateDecreased {
                        task: *id,
                        from: TaskState::Remove,
                        to,
                    });
                }
                Some(Some(_)) | None => {}
            }
        }

        for (id, known) in &mut self.tasks {
            if !state.tasks().contains_key(id) {
                *known = None;
            }
        }
        Ok(())
    }
}

/// Checks that no two tasks, nodes or services have the same address.
fn check_leases(state: &State) -> Result<(), Violation> {
    let tasks = state
        .tasks()
        .values()
        .filter(|task| !task.has_ended())
        .flat_map(|task| {
            task.networks.iter().flat_map(move |a| {
                a.addresses
                    .iter()
                    .map(move |net| (a.network_id, net.addr(), task.id.to_string()))
            })
        });
    let nodes = state.nodes().values().flat_map(|node| {
        node.attachments.iter().flat_map(move |(id, nets)| {
            nets.iter()
                .map(move |net| (*id, net.addr(), node.id.to_string()))
        })
    });
    let services = state.services().values().flat_map(|service| {
        service
            .endpoint
            .virtual_ips
            .iter()
            .map(move |vip| (vip.network, vip.addr.addr(), service.id.to_string()))
    });

    let mut holders = BTreeMap::new();
    for (network, address, holder) in tasks.chain(nodes).chain(services) {
        if let Some(first) = holders.insert((network, address), holder.clone()) {
            return Err(Violation::AddressAllocatedTwice {
                network,
                address,
                first,
                second: holder,
            });
        }
    }

    state.ipam().audit().map_err(|error| Violation::Allocator {
        reason: error.to_string(),
    })
}

fn digest(bytes: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(bytes);
    hasher.finish()
}
