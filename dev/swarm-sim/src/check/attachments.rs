//! What the calls for attachments promise.

use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

use swarm_state::worker::attachments::{CallId, deadlines::CALL_TIMEOUT};

use super::Violation;
use crate::worker::Worker;
use crate::{NodeIndex, Sandbox};

/// The calls so far, by node and owner. Each owner uses one network.
#[derive(Debug, Default)]
pub(crate) struct AttachmentCheck(BTreeMap<(NodeIndex, String), History>);

#[derive(Debug)]
struct History {
    /// What the calls that have ended may have left. There are several if a crash has taken a call's answer.
    allowed: Vec<Option<Sandbox>>,
    pending: VecDeque<Call>,
}

#[derive(Debug)]
struct Call {
    id: CallId,
    wanted: Option<Sandbox>,
    deadline: Instant,
}

impl AttachmentCheck {
    pub(crate) fn called(
        &mut self,
        now: Instant,
        (node, owner): (NodeIndex, &str),
        id: CallId,
        wanted: Option<Sandbox>,
    ) {
        let history = self.0.entry((node, owner.to_owned())).or_insert(History {
            allowed: vec![None],
            pending: VecDeque::new(),
        });
        history.pending.push_back(Call {
            id,
            wanted,
            deadline: now + CALL_TIMEOUT,
        });
    }

    /// Checks that the kernel has what a successful call has asked for. Returns the call's owner.
    pub(crate) fn answered(
        &mut self,
        (node, worker): (NodeIndex, &Worker),
        id: CallId,
        has_succeeded: bool,
    ) -> Result<Option<String>, Violation> {
        let mut histories = self.0.iter_mut().filter(|((of, _), _)| *of == node);
        let found = histories.find_map(|((_, owner), history)| {
            let position = history.pending.iter().position(|call| call.id == id)?;
            Some((owner, history.pending.remove(position)?, history))
        });
        let Some((owner, call, history)) = found else {
            return Ok(None);
        };

        if has_succeeded {
            history.allowed = vec![call.wanted];
            let interfaces = worker.attachment_host().interfaces.values();
            let mut own = interfaces.filter(|interface| interface.owner == *owner);
            history.check(node, owner, own.next().map(|interface| interface.sandbox))?;
        }
        Ok(Some(owner.clone()))
    }

    /// The calls that were pending may or may not have taken effect.
    pub(crate) fn daemon_ended(&mut self, node: NodeIndex) {
        for (_, history) in self.0.iter_mut().filter(|((of, _), _)| *of == node) {
            let wishes = history.pending.drain(..).map(|call| call.wanted);
            history.allowed.extend(wishes);
        }
    }

    pub(crate) fn powered_off(&mut self, node: NodeIndex) {
        self.0.retain(|(of, _), _| *of != node);
    }

    /// Checks the deadlines of a running node's calls, and what it has for each owner.
    pub(crate) fn check(
        &self,
        now: Instant,
        node: NodeIndex,
        worker: &Worker,
    ) -> Result<(), Violation> {
        for ((_, owner), history) in self.0.iter().filter(|((of, _), _)| *of == node) {
            if history.pending.iter().any(|call| call.deadline < now) {
                let owner = owner.clone();
                return Err(Violation::CallUnanswered { node, owner });
            }

            let found = worker
                .attached()
                .find(|attached| attached.request.owner == *owner);
            history.check(node, owner, found.map(|attached| attached.settings))?;
        }
        Ok(())
    }

    pub(crate) fn has_pending_calls(&self, node: NodeIndex) -> bool {
        let mut histories = self.0.iter().filter(|((of, _), _)| *of == node);
        histories.any(|(_, history)| !history.pending.is_empty())
    }
}

impl History {
    fn check(&self, node: NodeIndex, owner: &str, found: Option<Sandbox>) -> Result<(), Violation> {
        if self.allowed.contains(&found) || self.pending.iter().any(|call| call.wanted == found) {
            return Ok(());
        }
        Err(Violation::WrongAttachment {
            node,
            owner: owner.to_owned(),
            found,
            allowed: self.allowed.clone(),
        })
    }
}
