//! Writes to the embedding program's store.

use super::not_found;
use crate::object::Node;
use crate::spec::NodeRole;
use crate::state::STORE_FORMAT;
use crate::store::{Area, Batch};
use crate::{ObjectKind, ReplyValue, RequestError, RequestErrorKind, State};

impl State {
    /// Whether the log contains a write to the store, which an older manager cannot apply.
    pub const fn uses_store(&self) -> bool {
        self.format >= STORE_FORMAT
    }

    /// Checks that all managers can apply writes to the store. An older one would stop.
    ///
    /// # Errors
    /// `FailedPrecondition` with the name of a manager that has to be upgraded, or `Unavailable` while a
    /// new manager has not described itself yet.
    pub fn check_store_support(&self) -> Result<(), RequestError> {
        if self.uses_store() {
            return Ok(());
        }

        // A node that is not in the Raft group yet will be kept out of it if it is too old.
        let outdated = self.nodes.values().find(|node| {
            let is_promoted = node.spec.role == NodeRole::Manager && has_registered(node);
            (node.manager.is_some() || is_promoted) && !node.description.supports_store
        });
        let Some(manager) = outdated else {
            return Ok(());
        };

        if !has_registered(manager) {
            let text = format!("manager {} is still joining; try again", manager.id);
            return Err(RequestError::new(RequestErrorKind::Unavailable, text));
        }
        let text = format!(
            "the store is unavailable until all managers support it; upgrade or demote {}",
            manager.display_name()
        );
        Err(RequestError::new(
            RequestErrorKind::FailedPrecondition,
            text,
        ))
    }

    /// Rejects a promotion that would never finish, because the leader keeps the node out of the Raft group.
    pub(super) fn check_promotion(&self, node: &Node) -> Result<(), RequestError> {
        if !self.uses_store() || !has_registered(node) || node.description.supports_store {
            return Ok(());
        }

        let text = format!(
            "{} is too old to be a manager, because the cluster uses the store; upgrade it",
            node.display_name()
        );
        Err(RequestError::rpc(
            RequestErrorKind::FailedPrecondition,
            text,
        ))
    }

    pub(super) fn write_store(&mut self, batch: &Batch) -> Result<ReplyValue, RequestError> {
        // Even a rejected batch is in the log, where it would stop an older manager.
        self.format = self.format.max(STORE_FORMAT);
        batch.check()?;

        // An area is deleted together with its node, so nothing would ever clean up after an unknown one.
        for (key, value) in &batch.writes {
            if let Some(Area::Private(node)) = Area::of(key)
                && value.is_some()
                && !self.nodes.contains_key(&node)
            {
                return Err(not_found(ObjectKind::Node, node));
            }
        }

        self.store.write(batch)?;
        Ok(ReplyValue::Revision(self.store.revision()))
    }
}

const fn has_registered(node: &Node) -> bool {
    node.description.installed.is_some()
}
