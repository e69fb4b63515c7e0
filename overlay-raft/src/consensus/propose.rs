//! Appends proposed commands and membership changes to the leader's log.

use bytes::Bytes;
use raft::eraftpb::{Message, MessageType};

use super::{Consensus, PendingProposal};
use crate::convert::payload_to_engine;
use crate::log::{MAX_COMMAND_LEN, MAX_CONTEXT_LEN, MemberChange, Origin, Payload};
use crate::output::ProposalId;
use crate::wire::Proposal;
use crate::{MemberId, ProposeError};

/// Where a queued proposal came from.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Proposer {
    /// A local caller that requires this member to be the leader.
    Local(ProposalId),
    /// A member, possibly this one, that reads the result from its log.
    Forwarded {
        from: MemberId,
        term: u64,
        origin: Origin,
        is_join: bool,
    },
}

impl Proposal {
    pub(crate) fn check_len(&self) -> Result<(), ProposeError> {
        let (len, max) = match self {
            Self::Command(command) => (command.len(), MAX_COMMAND_LEN),
            Self::Change(MemberChange::Add { context, .. }) => (context.len(), MAX_CONTEXT_LEN),
            Self::Change(MemberChange::Remove { .. }) => return Ok(()),
        };

        if len > max {
            return Err(ProposeError::TooLarge { len, max });
        }
        Ok(())
    }
}

impl Consensus {
    pub(crate) fn queue_proposal(&mut self, proposer: Proposer, proposal: Proposal) {
        if let Err(error) = proposal.check_len() {
            self.refuse(proposer, error);
            return;
        }

        match proposal {
            Proposal::Command(command) => self.queued_commands.push((proposer, command)),
            Proposal::Change(change) => self.queued_changes.push_back((proposer, change)),
        }
    }

    /// Appends the queued commands to the log, in as few messages as possible.
    pub(crate) fn append_queued_commands(&mut self) {
        // The engine drops proposals during a leadership transfer, so keep them queued until it
        // ends.
        if self.is_transferring() {
            return;
        }

        let mut batch = Vec::new();
        let mut size = 0;
        for (proposer, command) in std::mem::take(&mut self.queued_commands) {
            let payload = match self.admit(proposer, command) {
                Ok(payload) => payload,
                Err(error) => {
                    self.refuse(proposer, error);
                    continue;
                }
            };

            size += payload.command().map_or(0, Bytes::len);
            batch.push((proposer, payload));
            if size >= MAX_BATCH_LEN {
                self.append(std::mem::take(&mut batch));
                size = 0;
            }
        }

        if !batch.is_empty() {
            self.append(batch);
        }
    }

    /// Whether we may append a membership change, of which only one can be in flight. A new leader
    /// must first commit an entry in its own term, because until then an earlier change could still
    /// be overwritten.
    pub(crate) fn can_change_members(&self) -> bool {
        let engine = &self.engine.raft;
        let is_settled = !engine.has_pending_conf() && engine.commit_to_current_term();
        self.is_leader() && is_settled && !self.is_transferring()
    }

    pub(crate) fn append_queued_changes(&mut self) {
        while let Some((proposer, change)) = self.queued_changes.front().cloned() {
            // A leader keeps the change queued until its turn. Any other member rejects it below.
            if self.is_leader() && !self.can_change_members() {
                return;
            }

            self.queued_changes.pop_front();
            let checked = self.check_leadership(proposer);
            match checked.and_then(|()| self.check_change(proposer, &change)) {
                Ok(()) => self.append(vec![(proposer, Payload::Change(change))]),
                Err(error) => self.refuse(proposer, error),
            }
        }
    }

    /// Fails our uncommitted proposals after losing leadership, since their outcome is now unknown.
    pub(crate) fn fail_pending_proposals(&mut self) {
        for proposal in std::mem::take(&mut self.pending_proposals).into_values() {
            self.fail_proposal(proposal.id, ProposeError::LeadershipLost);
        }
    }

    /// Turns a command into the payload of its entry. Every command passes here, whoever proposed it and how.
    fn admit(&self, proposer: Proposer, command: Bytes) -> Result<Payload, ProposeError> {
        self.check_leadership(proposer)?;

        let from = match proposer {
            Proposer::Local(_) => self.config.id,
            Proposer::Forwarded { from, .. } => from,
        };
        let command = (self.config.admit.0)(from, command)
            .filter(|command| command.len() <= MAX_COMMAND_LEN)
            .ok_or(ProposeError::Refused)?;

        Ok(match proposer {
            Proposer::Local(_) => Payload::Command(command),
            Proposer::Forwarded { origin, .. } => Payload::Forwarded { origin, command },
        })
    }

    fn check_change(&self, proposer: Proposer, change: &MemberChange) -> Result<(), ProposeError> {
        let is_join = matches!(proposer, Proposer::Forwarded { is_join: true, .. });
        match *change {
            MemberChange::Add { id, .. } if self.membership.removed.contains(&id) => {
                Err(ProposeError::MemberRemoved { id })
            }
            MemberChange::Add { id, .. } if is_join && self.is_taken(id) => {
                Err(ProposeError::Refused)
            }
            MemberChange::Add { .. } => Ok(()),
            MemberChange::Remove { id } => self.check_removal(id),
        }
    }

    /// Whether a newcomer with this id would cut a member off. A silent learner does not count, because its
    /// join may have failed with a wrong address.
    fn is_taken(&self, id: MemberId) -> bool {
        self.membership.members.contains_key(&id)
            && (!self.membership.learners.contains(&id) || self.is_reachable(id))
    }

    /// Rejects a removal that would leave the remaining voters without a quorum.
    fn check_removal(&self, id: MemberId) -> Result<(), ProposeError> {
        if !self.membership.members.contains_key(&id) {
            return Err(ProposeError::MemberNotFound { id });
        }

        let voters: Vec<MemberId> = self
            .membership
            .voters()
            .filter(|voter| *voter != id)
            .collect();
        let remaining = voters.len();
        let reachable = voters
            .iter()
            .filter(|voter| self.is_reachable(**voter))
            .count();

        let quorum = remaining / 2 + 1;
        if reachable < quorum {
            return Err(ProposeError::QuorumLoss {
                id,
                reachable,
                remaining,
            });
        }
        Ok(())
    }

    fn append(&mut self, batch: Vec<(Proposer, Payload)>) {
        // The engine does not return the new indexes, but it appends all of the batch or nothing.
        let mut index = self.engine.raft.raft_log.last_index();
        let (proposers, payloads): (Vec<_>, Vec<_>) = batch.into_iter().unzip();
        let is_accepted = self.append_payloads(&payloads);

        for proposer in proposers {
            index += 1;
            if !is_accepted {
                self.refuse(proposer, ProposeError::Busy);
            } else if let Proposer::Local(id) = proposer {
                let term = self.engine.raft.term;
                self.pending_proposals
                    .insert(index, PendingProposal { term, id });
            }
        }
    }

    /// Proposes entries to the engine and returns whether it accepted them.
    pub(crate) fn append_payloads(&mut self, payloads: &[Payload]) -> bool {
        let entries: Vec<_> = payloads.iter().map(payload_to_engine).collect();
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgPropose);
        message.from = self.config.id.get();
        message.set_entries(entries.into());

        self.engine.raft.step(message).is_ok()
    }

    /// Reports that a proposal was not appended.
    pub(crate) fn refuse(&mut self, proposer: Proposer, error: ProposeError) {
        match proposer {
            Proposer::Local(id) => self.fail_proposal(id, error),
            Proposer::Forwarded {
                from, term, origin, ..
            } => self.refuse_forward(from, term, origin, error),
        }
    }

    fn check_leadership(&self, proposer: Proposer) -> Result<(), ProposeError> {
        let engine = &self.engine.raft;
        // A forwarded proposal is valid only in the term that it was sent for. Its proposer sends
        // it again in a later term, so appending this copy too would apply it twice.
        let is_for_this_term = match proposer {
            Proposer::Local(_) => true,
            Proposer::Forwarded { term, .. } => term == engine.term,
        };
        if self.is_leader() && is_for_this_term {
            return Ok(());
        }

        let leader =
            MemberId::from_engine(engine.leader_id).filter(|leader| *leader != self.config.id);
        Err(ProposeError::NotLeader { leader })
    }
}

/// The total command length at which a batch is closed.
const MAX_BATCH_LEN: usize = 1 << 20;
