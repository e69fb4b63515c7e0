//! Transfers of the leadership: on request, and because the leader cannot work.

use super::Consensus;
use crate::MemberId;
use crate::output::Event;

/// The last transfer that this leader has begun.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Transfer {
    to: MemberId,
    /// The tick in which it has failed.
    deadline: u64,
}

impl Consensus {
    pub(super) fn begin_transfer(&mut self, to: MemberId) {
        if !self.is_leader() || to == self.config.id {
            return;
        }

        // The successor must finish its present write, and store the rest of the log and its vote.
        let writes = if self.is_reachable(to) {
            3 * self.delays_of(to).disk
        } else {
            0
        };
        let deadline = self.ticks + u64::from(self.config.election_ticks) + writes;
        self.transfer = Some(Transfer { to, deadline });
        self.engine.transfer_leader(to.get());
    }

    /// Whether proposals have to wait, so that the successor can get the whole log.
    pub(crate) fn is_transferring(&self) -> bool {
        self.is_leader() && self.engine.raft.lead_transferee.is_some()
    }

    /// Called in each tick.
    pub(super) fn hand_over_if_due(&mut self) {
        if !self.is_leader() {
            self.transfer = None;
            return;
        }

        if let Some(Transfer { to, deadline }) = self.transfer {
            // The engine gives up after one election timeout, however slow the disks are.
            if self.ticks < deadline {
                self.engine.transfer_leader(to.get());
            }

            // After a failure, the proposals that have waited come first.
            if self.ticks < deadline + u64::from(self.config.election_ticks) {
                return;
            }
            self.transfer = None;
        }

        if let Some(to) = self.better_leader() {
            self.report(Event::HandingOver { to });
            self.begin_transfer(to);
        }
    }

    /// The voter that should lead instead of this member. Members are compared with each other, not
    /// with a fixed limit: if all are slow, another leader would not help.
    fn better_leader(&self) -> Option<MemberId> {
        let stuck_for = self.delays().state_machine;
        let is_stuck = stuck_for >= self.stuck_ticks();
        if !is_stuck && !self.is_disk_behind() {
            return None;
        }

        let own_delay = stuck_for.max(self.waits.disk);
        self.other_reachable_voters()
            .map(|id| {
                let delays = self.delays_of(id);
                (delays.disk.max(delays.state_machine), id)
            })
            .min()
            .filter(|(delay, _)| is_much_less(*delay, own_delay))
            .map(|(_, id)| id)
    }

    /// Whether the present write takes unusually long, and a majority is much faster without it.
    fn is_disk_behind(&self) -> bool {
        let wait = self.waits.disk;
        let usual = u64::from(self.config.election_ticks).max(self.waits.last_write * 2);

        // The delays of idle members are old. An entry that they have committed is evidence.
        let log = &self.engine.raft.raft_log;
        if wait < usual || log.committed <= log.persisted {
            return false;
        }

        let faster = self
            .other_reachable_voters()
            .filter(|id| is_much_less(self.delays_of(*id).disk, wait));
        faster.count() > self.membership.voters().count() / 2
    }

    fn other_reachable_voters(&self) -> impl Iterator<Item = MemberId> {
        self.membership
            .voters()
            .filter(|id| *id != self.config.id && self.is_reachable(*id))
    }
}

/// The factor keeps the leadership from bouncing between members of similar speed.
const fn is_much_less(delay: u64, own_delay: u64) -> bool {
    delay <= own_delay / 4
}
