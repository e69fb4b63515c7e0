//! Decides, without I/O or wall clocks, what happens when nodes of two [`Epoch`]s meet.
//!
//! A recovery starts a new epoch on the assumption that the managers it cannot reach are lost, but they may
//! only be cut off and still have a quorum. If nodes simply obeyed the newer epoch, a mistaken recovery would
//! roll back a working cluster. So each node decides for itself, and one that has a leader stays where it is.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{NodeId, State, election::LEADER_TIMEOUT, object::Epoch};

/// An epoch, and those that it was recovered from.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct EpochChain {
    /// The epoch.
    pub epoch: Epoch,
    /// Oldest first.
    pub predecessors: Vec<(Epoch, Takeover)>,
}

/// How a recovery relates to an earlier epoch.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Takeover {
    /// The recovery began with a backup, so it may lack what that epoch has committed since.
    Restored,
    /// One of that epoch's managers has continued alone, with its log up to here.
    Continued(LogPosition),
}

/// An entry of a Raft log.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct LogPosition {
    /// The term in which the entry was written. A manager's current term may be later without adding anything.
    pub term: u64,
    /// The index.
    pub index: u64,
}

/// What a node reports about its epoch, so that a node of another one can decide whether to follow it.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct EpochStatus {
    /// The node's epoch and its predecessors.
    #[serde(rename = "lineage")]
    pub chain: EpochChain,
    /// How long the node has been running in this epoch, which is therefore at least as old.
    pub age: Duration,
    /// How long ago the node last heard from a leader of this epoch, if it has since it started.
    pub leader_silence: Option<Duration>,
    /// Whether this manager has refused to follow another epoch, which may therefore still be alive.
    pub is_contested: bool,
}

/// A node that has to decide about a manager of another epoch.
#[derive(Clone, Copy, Debug)]
pub struct Observer<'a> {
    /// The node's own epoch.
    pub status: &'a EpochStatus,
    /// The epochs that it has been in before.
    pub left: &'a [Epoch],
    /// The epochs that it has refused to follow.
    pub refused: &'a [Epoch],
    /// What it knows in its role.
    pub role: Role<'a>,
}

/// What an [`Observer`] knows about the managers of its own epoch.
#[derive(Clone, Copy, Debug)]
pub enum Role<'a> {
    /// It is one of them.
    Manager {
        /// Its copy of the cluster state.
        state: &'a State,
        /// Its view of the Raft group.
        raft: RaftView,
    },
    /// It is a worker.
    Worker {
        /// Whether one of its own managers still responds, even without a leader.
        has_manager: bool,
    },
}

/// A manager's view of its Raft group.
#[derive(Clone, Copy, Debug)]
pub struct RaftView {
    /// Whether it has a leader.
    pub has_leader: bool,
    /// The last entry that it knows to be committed.
    pub committed: LogPosition,
}

/// What a node does about a manager of another epoch.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Decision {
    /// It forgets about that manager, which has been removed from the cluster.
    Ignore,
    /// It sees no conflict, because that manager is going to follow this node's epoch.
    ExpectFollower,
    /// It enters that epoch as a worker.
    Follow,
    /// It cannot tell yet whether its own managers are lost.
    Wait,
    /// It stays until an operator decides, even if it loses its leader later.
    Refuse,
}

impl EpochChain {
    /// Returns the chain of a recovery from this epoch.
    #[must_use]
    pub fn followed_by(mut self, epoch: Epoch, takeover: Takeover) -> Self {
        // Managers follow an epoch that has continued their log. A backup contains the chain of its cluster, so
        // a restore would inherit that claim even if it is only a test. To prevent that, it counts as a restore
        // of all predecessors.
        if takeover == Takeover::Restored {
            for (_, inherited) in &mut self.predecessors {
                *inherited = takeover;
            }
        }

        self.predecessors.push((self.epoch, takeover));
        if self.predecessors.len() > MAX_PREDECESSORS {
            self.predecessors.remove(0);
        }
        Self { epoch, ..self }
    }

    /// Whether this epoch has kept everything that `epoch` had committed up to this position.
    pub fn continues(&self, epoch: Epoch, committed: LogPosition) -> bool {
        let Some(Takeover::Continued(end)) = self.takeover_of(epoch) else {
            return false;
        };
        end.term >= committed.term && end.index >= committed.index
    }

    /// Whether a node that has `left` these epochs, or its cluster, has moved on from `epoch`.
    pub fn is_past(&self, epoch: Epoch, left: &[Epoch]) -> bool {
        left.contains(&epoch) || self.takeover_of(epoch).is_some()
    }

    /// Returns `None` if `epoch` is not a predecessor.
    pub fn takeover_of(&self, epoch: Epoch) -> Option<Takeover> {
        self.predecessors
            .iter()
            .find_map(|(known, takeover)| (*known == epoch).then_some(*takeover))
    }
}

impl Observer<'_> {
    /// Decides about the manager `node`, given what it has reported about its epoch and its Raft group.
    pub fn decide(&self, node: NodeId, other: &EpochStatus, other_raft: RaftView) -> Decision {
        if let Role::Manager { state, .. } = self.role
            && state.was_removed(node)
        {
            return Decision::Ignore;
        }

        let chain = &self.status.chain;
        let epoch = other.chain.epoch;
        if other_raft.can_give_way(epoch, chain) {
            return Decision::ExpectFollower;
        }
        if chain.is_past(epoch, self.left) || self.refused.contains(&epoch) {
            return Decision::Refuse;
        }

        match self.role {
            Role::Manager { raft, .. } => self.status.manager_decides(raft, other),
            Role::Worker { has_manager } => self.status.worker_decides(has_manager, other),
        }
    }
}

impl RaftView {
    /// A manager of `epoch` that follows another one gives up its log, so it does that only if it has no leader
    /// and the successor contains everything that it knows to be committed.
    fn can_give_way(self, epoch: Epoch, successor: &EpochChain) -> bool {
        !self.has_leader && successor.continues(epoch, self.committed)
    }
}

impl EpochStatus {
    fn manager_decides(&self, raft: RaftView, other: &Self) -> Decision {
        if !raft.can_give_way(self.chain.epoch, &other.chain) {
            Decision::Refuse
        } else if self.leader_silence.unwrap_or(self.age) < LEADER_TIMEOUT {
            // Managers that have just returned with a quorum may still elect a leader.
            Decision::Wait
        } else {
            Decision::Follow
        }
    }

    fn worker_decides(&self, has_manager: bool, other: &Self) -> Decision {
        // Workers must not abandon a working cluster for a mistaken recovery. If we have heard from our leader
        // since the other epoch began, our managers were not lost at that time.
        let had_leader = self
            .leader_silence
            .is_some_and(|silence| silence.saturating_add(MAX_DELAY) < other.age);

        if had_leader {
            Decision::Refuse
        } else if has_manager || other.is_contested {
            Decision::Wait
        } else {
            Decision::Follow
        }
    }
}

/// Every greeting carries the predecessors, so only the latest are kept.
const MAX_PREDECESSORS: usize = 32;
/// Allows for the time that a leader's last message and the other node's status spend in transit.
const MAX_DELAY: Duration = Duration::from_secs(2);
