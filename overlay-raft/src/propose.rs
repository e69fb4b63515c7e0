//! Proposals of commands and of changes of the members.

use bytes::Bytes;
use raft::eraftpb::{Message, MessageType};

use crate::consensus::{Consensus, PendingProposal};
use crate::convert::payload_to_engine;
use crate::log::{MAX_COMMAND_LEN, MAX_CONTEXT_LEN, MemberChange, Payload};
use crate::output::ProposalId;
use crate::{MemberId, ProposeError};

impl Consensus {
    pub(crate) fn queue_command(&mut self, id: ProposalId, command: Bytes) {
        let len = command.len();
        if len > MAX_COMMAND_LEN {
            self.fail_proposal(
                id,
                ProposeError::TooLarge {
                    len,
                    max: MAX_COMMAND_LEN,
                },
            );
        } else {
            self.queued_commands.push((id, command));
        }
    }

    pub(crate) fn queue_change(&mut self, id: ProposalId, change: MemberChange) {
        if let MemberChange::Add { context, .. } = &change
            && context.len() > MAX_CONTEXT_LEN
        {
            let error = ProposeError::TooLarge {
                len: context.len(),
                max: MAX_CONTEXT_LEN,
            };
            self.fail_proposal(id, error);
            return;
        }

        self.queued_changes.push_back((id, change));
    }

    /// Appends the queued commands to the log, in as few messages as possible.
    pub(crate) fn append_queued_commands(&mut self) {
        let commands = std::mem::take(&mut self.queued_commands);
        if !self.is_leader() {
            for (id, _) in commands {
                self.fail_as_follower(id);
            }
            return;
        }

        let mut batch = Vec::new();
        let mut size = 0;
        for (id, command) in commands {
            size += command.len();
            batch.push((id, Payload::Command(command)));
            if size >= MAX_BATCH_LEN {
                self.append(std::mem::take(&mut batch));
                size = 0;
            }
        }

        if !batch.is_empty() {
            self.append(batch);
        }
    }

    /// Whether this member leads and the previous change of the members is committed. The leader
    /// must also have committed an entry of its term, because an earlier change could still be
    /// replaced otherwise.
    pub(crate) fn can_change_members(&self) -> bool {
        let engine = &self.engine.raft;
        self.is_leader() && !engine.has_pending_conf() && engine.commit_to_current_term()
    }

    pub(crate) fn append_queued_changes(&mut self) {
        while let Some((id, change)) = self.queued_changes.front().cloned() {
            if self.is_leader() && !self.can_change_members() {
                return;
            }

            self.queued_changes.pop_front();
            if !self.is_leader() {
                self.fail_as_follower(id);
            } else if let Err(error) = self.check_change(&change) {
                self.fail_proposal(id, error);
            } else {
                self.append(vec![(id, Payload::Change(change))]);
            }
        }
    }

    /// After the loss of the leadership the results of pending proposals are unknown.
    pub(crate) fn fail_pending_proposals(&mut self) {
        for proposal in std::mem::take(&mut self.pending_proposals).into_values() {
            self.fail_proposal(proposal.id, ProposeError::LeadershipLost);
        }
    }

    fn check_change(&self, change: &MemberChange) -> Result<(), ProposeError> {
        match *change {
            MemberChange::Add { id, .. } if self.membership.removed.contains(&id) => {
                Err(ProposeError::MemberRemoved { id })
            }
            MemberChange::Add { .. } => Ok(()),
            MemberChange::Remove { id } => self.check_removal(id),
        }
    }

    /// The voters that remain must have a quorum.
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

    fn append(&mut self, batch: Vec<(ProposalId, Payload)>) {
        let mut index = self.engine.raft.raft_log.last_index();
        let (ids, payloads): (Vec<_>, Vec<_>) = batch.into_iter().unzip();
        let is_accepted = self.append_payloads(&payloads);

        for id in ids {
            index += 1;
            if is_accepted {
                let term = self.engine.raft.term;
                self.pending_proposals
                    .insert(index, PendingProposal { term, id });
            } else {
                self.fail_proposal(id, ProposeError::Busy);
            }
        }
    }

    /// Whether the engine has accepted the entries.
    pub(crate) fn append_payloads(&mut self, payloads: &[Payload]) -> bool {
        let entries: Vec<_> = payloads.iter().map(payload_to_engine).collect();
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgPropose);
        message.from = self.config.id.get();
        message.set_entries(entries.into());

        self.engine.raft.step(message).is_ok()
    }

    fn fail_as_follower(&mut self, id: ProposalId) {
        let leader = MemberId::from_engine(self.engine.raft.leader_id)
            .filter(|leader| *leader != self.config.id);
        self.fail_proposal(id, ProposeError::NotLeader { leader });
    }
}

/// Total length of the commands that are appended in one message.
const MAX_BATCH_LEN: usize = 1 << 20;
