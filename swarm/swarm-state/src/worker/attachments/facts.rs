//! What exists of one owner's attachments, and the step that brings it closer to what is wanted.
//!
//! Nothing is ever rolled back. A wish that fails is dropped, and what was done for it is then a difference like
//! any other.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::attached::{Attached, AttachmentSettings};
use super::messages::AttachmentAction;
use crate::TaskId;

#[derive(Debug)]
pub(super) struct Facts<S> {
    /// The versions that have a record on disk.
    pub(super) saved: Vec<Arc<Attached<S>>>,
    /// The versions that the data plane was last given.
    pub(super) connected: Vec<Arc<Attached<S>>>,
    /// Those of them that have to be given to it again.
    pub(super) stale: BTreeSet<TaskId>,
    /// Those of them that the other hosts are known to have heard of.
    pub(super) introduced: BTreeSet<TaskId>,
}

/// Which kinds of step can be taken at the moment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Allowed {
    pub(super) disk: bool,
    pub(super) connecting: bool,
}

impl<S: AttachmentSettings> Facts<S> {
    /// The order makes a crash harmless at any point. A record comes before its interface, so that the next daemon
    /// finds the namespace. The record of a replaced attachment goes last, so that it stays the fallback.
    pub(super) fn next_action(
        &self,
        wanted: &[&Arc<Attached<S>>],
        allowed: Allowed,
    ) -> Option<AttachmentAction<S>> {
        let is_saved = |attached| self.saved.iter().any(|saved| Arc::ptr_eq(saved, attached));
        if allowed.disk
            && let Some(unsaved) = wanted.iter().find(|attached| !is_saved(attached))
        {
            return Some(AttachmentAction::Save(Arc::clone(unsaved)));
        }

        let keeps_interface = |attached: &Attached<S>| {
            wanted
                .iter()
                .any(|version| version.has_interface_of(attached))
        };
        if let Some(unwanted) = self
            .connected
            .iter()
            .find(|attached| !keeps_interface(attached))
        {
            return Some(AttachmentAction::Disconnect(Arc::clone(unwanted)));
        }

        if allowed.connecting
            && let Some(outdated) = wanted.iter().find(|attached| !self.is_connected(attached))
        {
            return Some(AttachmentAction::Connect(Arc::clone(outdated)));
        }

        if !allowed.disk {
            return None;
        }
        let unwanted = self
            .saved
            .iter()
            .find(|saved| wanted.iter().all(|attached| attached.id() != saved.id()))?;
        Some(AttachmentAction::Erase(Arc::clone(unwanted)))
    }

    /// Notes the effect of a step that has ended.
    pub(super) fn record(&mut self, action: &AttachmentAction<S>, has_succeeded: bool) {
        match action {
            AttachmentAction::Save(attached) if has_succeeded => put(&mut self.saved, attached),
            AttachmentAction::Erase(attached) if has_succeeded => take(&mut self.saved, attached),
            // The data plane keeps a description that it could not apply, and may have applied a part of it.
            AttachmentAction::Connect(attached) => put(&mut self.connected, attached),
            AttachmentAction::Disconnect(attached) => {
                take(&mut self.connected, attached);
                self.stale.remove(&attached.id());
                self.introduced.remove(&attached.id());
            }
            AttachmentAction::Admit { .. }
            | AttachmentAction::Save(_)
            | AttachmentAction::Erase(_) => {}
        }
    }

    fn is_connected(&self, wanted: &Attached<S>) -> bool {
        !self.stale.contains(&wanted.id())
            && self.connected.iter().any(|attached| {
                attached.has_interface_of(wanted) && attached.settings == wanted.settings
            })
    }
}

impl<S> Default for Facts<S> {
    fn default() -> Self {
        Self {
            saved: Vec::new(),
            connected: Vec::new(),
            stale: BTreeSet::new(),
            introduced: BTreeSet::new(),
        }
    }
}

fn put<S>(list: &mut Vec<Arc<Attached<S>>>, attached: &Arc<Attached<S>>) {
    take(list, attached);
    list.push(Arc::clone(attached));
}

fn take<S>(list: &mut Vec<Arc<Attached<S>>>, attached: &Attached<S>) {
    list.retain(|other| other.id() != attached.id());
}
