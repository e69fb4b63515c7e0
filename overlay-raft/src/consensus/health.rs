//! Measures how long this member waits for its disk and its state machine.

use std::time::Duration;

use super::Consensus;
use crate::wire::Delays;

/// Shows whether a member is being held up by its disk or its state machine.
///
/// Times are measured in whole [`Config::tick`](crate::Config::tick)s, so they are normally zero on
/// a healthy member.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Health {
    /// How long the current write has taken so far.
    pub disk_wait: Duration,
    /// How long the last completed write took, capped at ten election timeouts.
    pub write_time: Duration,
    /// How long the state machine has had pending work without making progress.
    pub apply_wait: Duration,
    /// Whether the current write failed with [`StoreError::Full`](crate::StoreError::Full) and is
    /// being retried. Only the tokio driver sets this.
    pub is_disk_full: bool,
}

/// This member's wait times, in ticks.
#[derive(Debug, Default)]
pub(crate) struct Waits {
    /// Time spent on the current write.
    pub(crate) disk: u64,
    pub(crate) last_write: u64,
    pub(crate) apply: u64,
    /// Time spent serialising the current snapshot.
    snapshot: u64,
}

impl Consensus {
    /// Reports how long this member has been waiting for its disk and its state machine.
    #[must_use]
    pub fn health(&self) -> Health {
        Health {
            disk_wait: self.duration_of(self.waits.disk),
            write_time: self.duration_of(self.waits.last_write),
            apply_wait: self.duration_of(self.waits.apply),
            is_disk_full: false,
        }
    }

    /// Advances the wait times by one tick. We count ticks rather than read the clock, so that
    /// pausing the whole process does not look like a slow disk.
    pub(super) fn count_waits(&mut self) {
        if !self.pending_writes.is_empty() {
            self.waits.disk += 1;
        }

        self.waits.snapshot = match self.pending_snapshot {
            Some(_) => self.waits.snapshot + 1,
            None => 0,
        };
    }

    pub(super) fn record_write(&mut self) {
        // Cap the time, because timeouts are scaled by it and a single hung write must not inflate them without limit.
        self.waits.last_write = self.waits.disk.min(self.hanging_ticks() - 1);
        self.waits.disk = 0;
    }

    pub(crate) fn delays(&self) -> Delays {
        // Snapshots of a large state can take seconds without holding up commands, so only count
        // the time beyond a generous allowance.
        let snapshot = self.waits.snapshot.saturating_sub(self.hanging_ticks());
        Delays {
            disk: self.waits.disk.max(self.waits.last_write),
            state_machine: self.waits.apply.max(snapshot),
        }
    }

    /// The write duration beyond which a disk is considered hung rather than slow.
    pub(crate) fn hanging_ticks(&self) -> u64 {
        u64::from(self.config.election_ticks) * 10
    }

    /// Extra time to allow a request on a slow disk: two writes for an election, one for the new
    /// leader's first entry, and one for the request itself.
    pub(crate) fn slow_disk_ticks(&self) -> u64 {
        self.waits.last_write * 4
    }

    /// Whether this member may start an election.
    pub(crate) fn can_campaign(&self) -> bool {
        // With writes pending, we could win on the strength of entries that a crash would then
        // lose.
        self.pending_writes.is_empty() && self.waits.apply < self.stuck_ticks()
    }

    /// How long the state machine may make no progress before it is considered stuck.
    pub(crate) fn stuck_ticks(&self) -> u64 {
        u64::from(self.config.election_ticks) * 2
    }

    /// Whether so much is queued behind a hung disk that we should stop taking entries.
    pub(crate) fn is_backlog_full(&self) -> bool {
        if self.waits.disk < self.hanging_ticks() {
            return false;
        }

        let backlog: usize = self.pending_writes.iter().map(|write| write.len).sum();
        backlog > MAX_BACKLOG_LEN
    }

    /// Periodically persists the commit index. On a slow disk we write less often, but do so even
    /// if nothing has changed, in order to notice when the disk recovers.
    pub(super) fn persist_commit_if_due(&mut self) {
        let interval = PERSIST_COMMIT_TICKS * (1 + self.waits.last_write / 2);
        if !self.ticks.is_multiple_of(interval) || !self.pending_writes.is_empty() {
            return;
        }

        // Skip the test write while there is no leader, since it would delay the election.
        let has_leader = self.engine.raft.leader_id != raft::INVALID_ID;
        if has_leader && self.waits.last_write >= u64::from(self.config.election_ticks) / 2 {
            self.persist_hard_state();
        } else {
            self.persist_commit();
        }
    }

    fn duration_of(&self, ticks: u64) -> Duration {
        let ticks = u32::try_from(ticks).unwrap_or(u32::MAX);
        self.config.tick.saturating_mul(ticks)
    }
}

/// How often a changed commit index is persisted when there are no other writes.
const PERSIST_COMMIT_TICKS: u64 = 10;
/// Must be below the maximum append size, because the leader resends all unacknowledged entries in
/// a single message.
const MAX_BACKLOG_LEN: usize = 512 << 10;
