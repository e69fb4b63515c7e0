//! Leadership transfers, either on request or because the leader's disk or state machine has
//! stalled.

use super::Consensus;
use crate::MemberId;
use crate::output::Event;

/// The most recent transfer started by this leader.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Transfer {
    to: MemberId,
    /// The tick at which the transfer is considered to have failed.
    deadline: u64,
}

impl Consensus {
    pub(super) fn begin_transfer(&mut self, to: MemberId) {
        if !self.is_leader() || to == self.config.id {
            return;
        }

        // Allow the successor three writes: the one in progress, the rest of the log, and its vote.
        let writes = if self.is_reachable(to) {
            3 * self.delays_of(to).disk
        } else {
            0
        };
        let deadline = self.ticks + u64::from(self.config.election_ticks) + writes;
        self.transfer = Some(Transfer { to, deadline });
        self.engine.transfer_leader(to.get());
    }

    /// Whether a transfer is under way. New proposals wait meanwhile, so that the successor can
    /// catch up.
    pub(crate) fn is_transferring(&self) -> bool {
        self.is_leader() && self.engine.raft.lead_transferee.is_some()
    }

    /// Continues a transfer, or starts one if another member would make a better leader. Called on
    /// every tick.
    pub(super) fn hand_over_if_due(&mut self) {
        if !self.is_leader() {
            self.transfer = None;
            return;
        }

        if let Some(Transfer { to, deadline }) = self.transfer {
            // The engine abandons a transfer after one election timeout, however slow the disks
            // are, so keep renewing it.
            if self.ticks < deadline {
                self.engine.transfer_leader(to.get());
            }

            // Pause after a failed transfer, so that the proposals it held up can go through.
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

    /// Picks a voter to take over if this leader has stalled. We compare against the other members
    /// instead of a fixed limit, because a new leader would not help if they are all slow.
    fn better_leader(&self) -> Option<MemberId> {
        let stuck_for = self.delays().state_machine;
        let is_stuck = stuck_for >= self.stuck_ticks();
        if !is_stuck && !self.is_disk_behind() {
            return None;
        }

        // Choose the voter whose slower component is the fastest, and only if it beats us by a wide margin.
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

    /// Whether our current write is taking unusually long while a majority has much faster disks.
    fn is_disk_behind(&self) -> bool {
        let wait = self.waits.disk;
        let usual = u64::from(self.config.election_ticks).max(self.waits.last_write * 2);

        // An idle member's reported delay may be out of date, so require proof that the others are
        // faster: an entry that they committed before we could persist it.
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

/// Requires a wide margin, so that leadership does not bounce between members of similar speed.
const fn is_much_less(delay: u64, own_delay: u64) -> bool {
    delay <= own_delay / 4
}
