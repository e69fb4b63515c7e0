//! Decides, without I/O or wall clocks, what happens when nodes of two [`Epoch`]s meet.
//!
//! A recovery cannot know whether the managers that it does not reach are lost. So it commands
//! nobody: each node decides from its own evidence, and stays where it is if it has none.

use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::object::Epoch;

/// An epoch, and those that it was recovered from.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct Lineage {
    /// The epoch.
    pub epoch: Epoch,
    /// Oldest first.
    pub predecessors: Vec<(Epoch, Takeover)>,
}

/// How a recovery relates to an earlier epoch.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Takeover {
    /// It began with a backup, which says nothing about what became of that epoch.
    Restored,
    /// One of that epoch's managers has continued alone, with its log up to here.
    Continued(LogPosition),
    /// An operator has asked to replace that epoch, even if it works.
    Replaced,
}

/// How far a Raft log goes.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct LogPosition {
    /// The term.
    pub term: u64,
    /// The index.
    pub index: u64,
}

/// What a node tells about its epoch when it meets another one.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct Testimony {
    /// The node's epoch.
    pub lineage: Lineage,
    /// The epoch began at least this long ago, by monotonic clocks.
    pub age: Duration,
    /// How long ago the node last heard from a leader of this epoch, if it has since it started.
    pub leader_silence: Option<Duration>,
    /// Set by the process in which an operator asked for a replacement. Its `age` is exact.
    pub replaces_older: bool,
    /// Whether this manager has met another epoch that is still alive.
    pub is_contested: bool,
}

/// The last time that a voting manager had no leader.
#[derive(Clone, Copy, Debug, Default)]
pub struct Outage {
    /// What the manager knew to be committed then. `None` if there has been no outage.
    committed: Option<LogPosition>,
    end: Option<Instant>,
}

impl Lineage {
    /// Returns the lineage of a recovery from this epoch.
    #[must_use]
    pub fn followed_by(mut self, epoch: Epoch, takeover: Takeover) -> Self {
        // Otherwise a trial of a backup would inherit the authority of a real recovery.
        if takeover == Takeover::Restored {
            for (_, inherited) in &mut self.predecessors {
                *inherited = takeover;
            }
        }

        self.add(self.epoch, takeover);
        Self { epoch, ..self }
    }

    /// Adds a predecessor. Only the latest 32 are kept, because every greeting carries them.
    pub fn add(&mut self, epoch: Epoch, takeover: Takeover) {
        self.predecessors.retain(|(known, _)| *known != epoch);
        self.predecessors.push((epoch, takeover));
        if self.predecessors.len() > MAX_PREDECESSORS {
            self.predecessors.remove(0);
        }
    }

    /// Returns `None` if `epoch` is not a predecessor.
    pub fn takeover_of(&self, epoch: Epoch) -> Option<Takeover> {
        self.predecessors
            .iter()
            .find_map(|(known, takeover)| (*known == epoch).then_some(*takeover))
    }
}

impl LogPosition {
    /// Whether a log that ends here has everything that was committed up to `other`.
    pub const fn covers(self, other: Self) -> bool {
        self.term >= other.term && self.index >= other.index
    }
}

impl Testimony {
    /// Whether a manager of this epoch gives way to `rival`, an epoch that it has never been in.
    ///
    /// Without an operator's request, that takes proof that the manager was really lost: at some moment
    /// after the recovery it had no leader, and nothing that the recovery lacks. A working group would
    /// at least have recorded that one of its members was missing.
    pub fn manager_yields(&self, now: Instant, outage: &Outage, rival: &Self) -> bool {
        if self.is_replaced_by(rival) {
            return true;
        }
        let Some(Takeover::Continued(log)) = rival.lineage.takeover_of(self.lineage.epoch) else {
            return false;
        };

        let has_nothing_newer = outage.committed.is_some_and(|own| log.covers(own));
        let was_after_recovery = outage.end.is_none_or(|end| now - end < rival.age);
        has_nothing_newer && was_after_recovery
    }

    /// Whether a worker of this epoch follows the manager `rival`, of an epoch that it has never been in.
    /// `has_manager` says whether one of its own still answers, even without a leader.
    pub fn worker_follows(&self, has_manager: bool, rival: &Self) -> bool {
        self.is_replaced_by(rival) || !(has_manager || rival.is_contested || self.disproves(rival))
    }

    /// Whether this node has heard from its leader since `recovery` began, which therefore was no emergency.
    pub fn disproves(&self, recovery: &Self) -> bool {
        // Lost managers can return with a quorum. Only they can tell whether they had been working all along.
        let is_up_to_managers = matches!(
            recovery.lineage.takeover_of(self.lineage.epoch),
            Some(Takeover::Continued(_))
        );
        let had_leader = self
            .leader_silence
            .is_some_and(|silence| silence.saturating_add(MAX_DELAY) < recovery.age);

        had_leader && !is_up_to_managers && !self.is_replaced_by(recovery)
    }

    /// A replacement also covers epochs that it could not name, but never one that began after it.
    fn is_replaced_by(&self, rival: &Self) -> bool {
        rival.lineage.takeover_of(self.lineage.epoch) == Some(Takeover::Replaced)
            || (rival.replaces_older && rival.age < self.age)
    }
}

impl Outage {
    /// Call this whenever the Raft status of a voter changes.
    pub fn observe(&mut self, now: Instant, has_leader: bool, committed: LogPosition) {
        if has_leader {
            self.end.get_or_insert(now);
            return;
        }

        // An election raises the term before there is a leader, but commits nothing.
        let is_unchanged = self.end.is_none()
            && self
                .committed
                .is_some_and(|known| known.index == committed.index);
        if !is_unchanged {
            self.committed = Some(committed);
            self.end = None;
        }
    }
}

const MAX_PREDECESSORS: usize = 32;
/// Allows for the time that a leader's last message and a testimony are on their way.
const MAX_DELAY: Duration = Duration::from_secs(2);
