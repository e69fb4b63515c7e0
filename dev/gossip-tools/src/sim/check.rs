//! Rules that hold at each step, whatever happens.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use overlay_gossip::{Changes, MemberState, NetworkId, NodeName, Phase, Record, TableSnapshot};

use super::{Node, World};

/// A violated rule.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Violation {
    /// The node that violates it.
    pub node: usize,
    /// Virtual time since the start.
    pub at: Duration,
    /// What the node does.
    pub what: String,
}

/// What the checks remember of earlier steps.
#[derive(Debug, Default)]
pub(super) struct Checks {
    /// The tables of each node and run, as a reader gets them from the reported changes.
    snapshots: BTreeMap<(usize, u64, NetworkId, String), TableSnapshot>,
    violations: Vec<Violation>,
    incarnations: Vec<Incarnations>,
    /// Incarnations with which nodes were declared dead, by observer and subject.
    deaths: BTreeMap<(usize, usize), u32>,
    /// All versions that owners have written.
    written: BTreeMap<RecordId, BTreeMap<u64, (Phase, bytes::Bytes)>>,
    /// The last version that each observer had.
    seen: BTreeMap<(usize, RecordId), u64>,
}

/// Incarnations of a node.
#[derive(Clone, Copy, Debug, Default)]
struct Incarnations {
    /// The last one in this run.
    last: u32,
    /// The highest one in all runs.
    highest: u32,
}

#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
struct RecordId {
    owner: NodeName,
    network: NetworkId,
    table: String,
    key: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{} {} at {:?}", self.node, self.what, self.at)
    }
}

impl fmt::Display for RecordId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{} of {}", self.table, self.key, self.owner)
    }
}

impl Checks {
    pub(super) fn add_node(&mut self) {
        self.incarnations.push(Incarnations::default());
    }

    pub(super) fn start(&mut self, node: usize) {
        self.incarnations[node].last = 0;
        self.deaths.retain(|(observer, _), _| *observer != node);
        self.seen.retain(|(observer, _), _| *observer != node);
    }
}

impl World {
    /// The violated rules so far.
    #[must_use]
    pub fn violations(&self) -> &[Violation] {
        &self.checks.violations
    }

    pub(super) fn add_violation(&mut self, node: usize, what: impl Into<String>) {
        if self.checks.violations.len() < MAX_VIOLATIONS {
            let at = self.elapsed();
            self.checks.violations.push(Violation {
                node,
                at,
                what: what.into(),
            });
        }
    }

    pub(super) fn check_datagram(&mut self, node: usize, len: usize) {
        if len > self.config.max_datagram_len {
            self.add_violation(node, format!("sends a datagram of {len} bytes"));
        }
    }

    /// Runs after each step of a node.
    pub(super) fn check(&mut self, node: usize) {
        let Node {
            membership: Some(membership),
            name,
            ..
        } = &mut self.nodes[node]
        else {
            return;
        };
        let changes = membership.take_changes();
        let queued = membership.stats().queued_broadcasts;
        let members = membership.member_count();
        let is_contradictory = self.views.len() <= MAX_NODES_FOR_SLOW_CHECKS
            && membership.has_contradictory_broadcasts();
        let local = membership.member(name).expect("a node knows itself");
        let incarnation = local.incarnation;
        let state = local.state;

        let known = &mut self.checks.incarnations[node];
        let is_lower = incarnation < known.last;
        *known = Incarnations {
            last: incarnation,
            highest: known.highest.max(incarnation),
        };
        if is_lower {
            self.add_violation(node, "lowers its own incarnation");
        }
        if state == MemberState::Dead {
            self.add_violation(node, "considers itself dead");
        }
        // One message about the state of each member, and a few suspicions.
        if queued > 4 * members + 64 {
            self.add_violation(
                node,
                format!("queues {queued} messages about {members} members"),
            );
        }
        if is_contradictory {
            self.add_violation(node, "queues several states of one member");
        }
        for (network, table) in &changes.tables {
            self.check_table(node, network, table);
            if self.views.len() <= MAX_NODES_FOR_SLOW_CHECKS {
                self.check_changes(node, network, table, &changes);
            }
        }
    }

    /// The reported changes of a table lead to its content.
    fn check_changes(&mut self, node: usize, network: &NetworkId, table: &str, changes: &Changes) {
        let Some(membership) = &self.nodes[node].membership else {
            return;
        };
        let key = (
            node,
            self.nodes[node].runs,
            network.clone(),
            table.to_owned(),
        );
        let snapshot = self.checks.snapshots.entry(key).or_default();
        membership.update_snapshot(snapshot, network, table, changes);
        if !snapshot.iter().eq(&membership.records(network, table)) {
            self.add_violation(node, format!("does not report a change of table {table}"));
        }
    }

    /// Runs after each event about a member. `is_up`: the new state, if it has changed.
    pub(super) fn check_member(
        &mut self,
        node: usize,
        subject: usize,
        name: &NodeName,
        is_up: Option<bool>,
    ) {
        let Some(member) = self
            .membership(node)
            .and_then(|membership| membership.member(name))
        else {
            return;
        };
        let incarnation = member.incarnation;
        let addr = member.addr;
        let state = member.state;

        if !self.has_forged_messages
            && incarnation > self.checks.incarnations[subject].highest.max(1)
            && addr == self.nodes[subject].addr
        {
            self.add_violation(node, format!("stores an incarnation that {name} never had"));
        }

        // Only a restart or a newer incarnation may revive a member that was declared dead.
        match is_up {
            Some(false) => drop(self.checks.deaths.insert((node, subject), incarnation)),
            Some(true) if state.is_up() => {
                let death = self.checks.deaths.remove(&(node, subject));
                if death.is_some_and(|death| incarnation <= death) && self.nodes[subject].runs == 1
                {
                    self.add_violation(node, format!("revives {name} without a newer incarnation"));
                }
            }
            Some(true) | None => {}
        }
    }

    /// Records are as their owners wrote them, and never replaced by older versions.
    fn check_table(&mut self, node: usize, network: &NetworkId, table: &str) {
        let Some(membership) = self.membership(node) else {
            return;
        };

        let local_name = super::name(node);
        for record in membership.records(network, table) {
            let Record {
                network,
                table,
                key,
                owner,
                version,
                phase,
                value,
                ..
            } = record;
            let is_own = owner == local_name;
            let id = RecordId {
                owner,
                network,
                table,
                key,
            };

            if is_own {
                self.checks
                    .written
                    .entry(id.clone())
                    .or_default()
                    .insert(version, (phase, value));
            } else {
                let written = self
                    .checks
                    .written
                    .get(&id)
                    .and_then(|versions| versions.get(&version));
                if written.is_none_or(|written| *written != (phase, value)) {
                    self.add_violation(node, format!("stores what the owner never wrote: {id}"));
                }
            }

            let last = self.checks.seen.insert((node, id.clone()), version);
            if last.is_some_and(|last| last > version) {
                self.add_violation(node, format!("returns to an older version of {id}"));
            }
        }
    }
}

const MAX_VIOLATIONS: usize = 50;
const MAX_NODES_FOR_SLOW_CHECKS: usize = 32;
