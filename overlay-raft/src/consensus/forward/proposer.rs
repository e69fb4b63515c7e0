//! The proposer's side of forwarding: queueing, retransmission and matching results.

use std::collections::BTreeMap;

use crate::consensus::Consensus;
use crate::consensus::slow_links::LONG_MESSAGE_LEN;
use crate::log::{Entry, MemberChange, Origin, Payload};
use crate::output::{Action, Output, ProposalId};
use crate::wire::{Forward, Proposal, Traffic, encode_forward};
use crate::{MemberId, ProposeError};

/// This member's outstanding proposals, keyed by number.
#[derive(Debug)]
pub(crate) struct Outbox {
    /// [`Origin::run`] of these proposals.
    run: u64,
    next_number: u64,
    /// Proposals waiting for a leader. No copy of them can currently be committed.
    unsent: BTreeMap<u64, Pending>,
    /// Proposals sent to the leader of `term`.
    sent: BTreeMap<u64, Pending>,
    term: u64,
}

/// On whose behalf this member forwards a proposal.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Requester {
    /// A local caller, which waits for the result.
    Caller(ProposalId),
    /// A node that has asked to join.
    NewMember,
    /// This member, because its context has changed.
    OwnContext,
}

impl Requester {
    fn caller(self) -> Option<ProposalId> {
        match self {
            Self::Caller(id) => Some(id),
            Self::NewMember | Self::OwnContext => None,
        }
    }
}

/// An outstanding proposal. All times are in ticks.
#[derive(Debug)]
struct Pending {
    requester: Requester,
    proposal: Proposal,
    since: u64,
    repeat_at: u64,
}

impl Pending {
    /// Whether to send it again. A long command waits for `long_delay` more than others, and is not due
    /// at all if that is `None`.
    fn is_due(&self, now: u64, long_delay: Option<u64>) -> bool {
        let is_long = matches!(&self.proposal, Proposal::Command(command) if command.len() >= LONG_MESSAGE_LEN);
        if is_long {
            long_delay.is_some_and(|delay| self.repeat_at.saturating_add(delay) <= now)
        } else {
            self.repeat_at <= now
        }
    }
}

impl Outbox {
    pub(crate) const fn new(run: u64) -> Self {
        Self {
            run,
            next_number: 1,
            unsent: BTreeMap::new(),
            sent: BTreeMap::new(),
            term: 0,
        }
    }

    /// Finds a sent membership change by its content. Changes are idempotent, so their entries
    /// carry no origin.
    fn number_of(&self, change: &MemberChange) -> Option<u64> {
        let wanted = Proposal::Change(change.clone());
        let (number, _) = self
            .sent
            .iter()
            .find(|(_, pending)| pending.proposal == wanted)?;
        Some(*number)
    }
}

impl Consensus {
    pub(crate) fn forward(&mut self, requester: Requester, proposal: Proposal) {
        let pending = Pending {
            requester,
            proposal,
            since: self.ticks,
            repeat_at: 0,
        };
        if let Err(error) = pending.proposal.check_len() {
            self.fail_forward(&pending, error);
            return;
        }

        self.outbox.unsent.insert(self.outbox.next_number, pending);
        self.outbox.next_number += 1;
    }

    /// Proposes to record [`Config::context`](crate::Config::context) if the log has another one. Called on every tick.
    ///
    /// Our requests carry the context too, which is how the leader finds us again. But only their receivers learn it,
    /// and only in memory. Followers hardly talk to each other, so after the leader's failure they would look for each
    /// other at their old addresses.
    pub(crate) fn forward_own_context(&mut self) {
        let id = self.config.id;
        if let Some(current) = &self.config.context
            && self
                .membership
                .members
                .get(&id)
                .is_some_and(|recorded| recorded != current)
        {
            self.forward_context(Requester::OwnContext, id, current.clone());
        }
    }

    /// Proposes to record the context of a member that is joining or has moved. The request is repeated until it
    /// succeeds, so duplicates are ignored.
    pub(crate) fn forward_context(&mut self, requester: Requester, id: MemberId, context: Vec<u8>) {
        let is_known = self.membership.members.get(&id) == Some(&context);
        let proposal = Proposal::Change(MemberChange::Add { id, context });

        let pending = self.outbox.unsent.values().chain(self.outbox.sent.values());
        let similar: Vec<&Pending> = pending
            .filter(|pending| pending.requester == requester)
            .collect();
        let is_repeated = similar.iter().any(|other| other.proposal == proposal);
        if !is_known && !is_repeated && similar.len() < MAX_JOINS {
            self.forward(requester, proposal);
        }
    }

    /// Sends the waiting proposals if there is a leader.
    pub(crate) fn send_forwards(&mut self) {
        if self.outbox.unsent.is_empty() {
            return;
        }
        let Some(leader) = self.leader_for_forwards() else {
            return;
        };

        let unsent = std::mem::take(&mut self.outbox.unsent);
        let numbers: Vec<u64> = unsent.keys().copied().collect();
        self.outbox.sent.extend(unsent);
        self.outbox.term = self.engine.raft.term;
        for number in numbers {
            self.send_forward(leader, number);
        }
    }

    /// Expires old proposals and retransmits those that may have been lost. Called on every tick.
    pub(crate) fn repeat_forwards(&mut self) {
        let now = self.ticks;

        let usual_timeout = self.config.proposal_ticks() + self.slow_disk_ticks();
        if let Some(timeout) = self.request_timeout(usual_timeout) {
            // The errors differ because an unsent proposal has definitely not been applied, whereas a
            // sent one may still be.
            while let Some(pending) = pop_expired(&mut self.outbox.unsent, now, timeout) {
                self.fail_forward(&pending, ProposeError::NotLeader { leader: None });
            }
            while let Some(pending) = pop_expired(&mut self.outbox.sent, now, timeout) {
                self.fail_forward(&pending, ProposeError::Timeout);
            }
        }

        let Some(leader) = self.leader_for_forwards() else {
            return;
        };

        // A long command that moves is probably ours, on its way to the leader or back in the log.
        let long_delay = if self.has_moved(leader, self.stall_ticks()) {
            None
        } else {
            Some(self.config.snapshot_resend_ticks.into())
        };
        let due = self
            .outbox
            .sent
            .iter()
            .filter(|(_, pending)| pending.is_due(now, long_delay));
        let numbers: Vec<u64> = due.map(|(number, _)| *number).collect();
        for number in numbers {
            self.send_forward(leader, number);
        }
    }

    /// Matches an applied entry against our outstanding proposals and returns the one it completes.
    pub(crate) fn take_forward(&mut self, entry: &Entry) -> Option<ProposalId> {
        if entry.term > self.outbox.term {
            // A command that is so slow that it costs the leader its quorum must not do so over and over.
            let timeout = self.config.proposal_ticks() + self.slow_disk_ticks();
            while let Some(pending) = pop_expired(&mut self.outbox.sent, self.ticks, timeout) {
                self.fail_forward(&pending, ProposeError::Timeout);
            }

            // Terms never decrease along the log, so whatever we sent to the old leader can no
            // longer be committed and is safe to resend.
            self.outbox.unsent.append(&mut self.outbox.sent);
        }

        let outbox = &mut self.outbox;
        if entry.term != outbox.term {
            return None;
        }

        let number = match &entry.payload {
            Payload::Forwarded { origin, .. } if origin.run == outbox.run => origin.number,
            Payload::Change(change) => outbox.number_of(change)?,
            Payload::Forwarded { .. }
            | Payload::Command(_)
            | Payload::Empty
            | Payload::Promotion(_) => return None,
        };
        #[cfg(feature = "tracing")]
        crate::trace::forward_committed(self.config.id, number, entry.index);
        outbox.sent.remove(&number)?.requester.caller()
    }

    /// Fails a proposal that the leader of `term` has rejected.
    pub(crate) fn handle_refusal(&mut self, term: u64, origin: Origin, error: ProposeError) {
        if origin.run == self.outbox.run
            && term == self.outbox.term
            && let Some(pending) = self.outbox.sent.remove(&origin.number)
        {
            self.fail_forward(&pending, error);
        }
    }

    /// Fails all sent proposals when their outcome can no longer be read from the log, for example
    /// because a snapshot has skipped over their entries.
    pub(crate) fn fail_sent_forwards(&mut self) {
        for pending in std::mem::take(&mut self.outbox.sent).into_values() {
            self.fail_forward(&pending, ProposeError::LeadershipLost);
        }
    }

    /// Settles all proposals after this member's removal, since it will receive no more entries.
    pub(crate) fn end_forwards(&mut self) {
        // If we asked to be removed, that proposal has evidently succeeded.
        let id = self.config.id;
        if let Some(number) = self.outbox.number_of(&MemberChange::Remove { id })
            && let Some(removal) = self.outbox.sent.remove(&number)
        {
            let mut members = self.membership.members.clone();
            members.remove(&id);
            self.outputs
                .push_back(Output::Action(Action::UpdateMembers {
                    index: self.applied,
                    members,
                    proposal: removal.requester.caller(),
                }));
        }

        self.fail_sent_forwards();
        for pending in std::mem::take(&mut self.outbox.unsent).into_values() {
            self.fail_forward(&pending, ProposeError::NotLeader { leader: None });
        }
    }

    /// Returns the leader once we have applied an entry from its term. By then, all proposals sent
    /// to earlier leaders are settled and we have caught up without needing a snapshot.
    fn leader_for_forwards(&self) -> Option<MemberId> {
        let engine = &self.engine.raft;
        if self.term_of(self.applied) != Some(engine.term) {
            return None;
        }
        MemberId::from_engine(engine.leader_id)
    }

    fn send_forward(&mut self, leader: MemberId, number: u64) {
        let outbox = &mut self.outbox;
        let oldest = outbox.sent.keys().next().copied().unwrap_or(number);
        let Some(pending) = outbox.sent.get_mut(&number) else {
            return;
        };

        // Back off as the proposal ages, since more copies would only burden a busy leader.
        let pause = u64::from(self.config.heartbeat_ticks) * 3 + (self.ticks - pending.since) / 4;
        pending.repeat_at = self.ticks + pause;

        let forward = Forward {
            term: outbox.term,
            origin: Origin {
                run: outbox.run,
                number,
            },
            oldest,
            proposal: pending.proposal.clone(),
            is_join: pending.requester == Requester::NewMember,
        };
        if leader == self.config.id {
            self.handle_forward(leader, forward);
        } else {
            #[cfg(feature = "tracing")]
            crate::trace::forward_sent(self.config.id, leader, number);
            let message = encode_forward(self.header(leader), &forward);
            self.send(leader, message, Traffic::Other);
        }
    }

    fn fail_forward(&mut self, pending: &Pending, error: ProposeError) {
        if let Some(id) = pending.requester.caller() {
            self.fail_proposal(id, error);
        }
    }
}

/// Removes the oldest proposal, which has the lowest number, if it has timed out.
fn pop_expired(pending: &mut BTreeMap<u64, Pending>, now: u64, timeout: u64) -> Option<Pending> {
    let oldest = pending.first_entry()?;
    (now - oldest.get().since >= timeout).then(|| oldest.remove())
}

/// The most join requests that a member forwards concurrently.
const MAX_JOINS: usize = 16;
