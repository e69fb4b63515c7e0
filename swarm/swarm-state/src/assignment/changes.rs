//! The difference between two assignments of a node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::types::{AssignedNetwork, AssignedNode, AssignedService, AssignedTask, Assignment};
use crate::object::{AttachmentGrant, Config, Secret};
use crate::{ConfigId, NetworkId, NodeId, SecretId, ServiceId, TaskId};

/// An incremental update of an [`Assignment`], which the leader sends once the worker has a complete
/// one.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct AssignmentChanges {
    /// All other fields, if any of them has changed. The lists below are left empty in here.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub settings: Option<Box<Assignment>>,
    /// Changes of [`Assignment::tasks`].
    #[serde(skip_serializing_if = "ListChanges::is_empty")]
    pub tasks: ListChanges<TaskId, AssignedTask>,
    /// Changes of [`Assignment::attachments`].
    #[serde(skip_serializing_if = "ListChanges::is_empty")]
    pub attachments: ListChanges<TaskId, Arc<AttachmentGrant>>,
    /// Changes of [`Assignment::networks`].
    #[serde(skip_serializing_if = "ListChanges::is_empty")]
    pub networks: ListChanges<NetworkId, AssignedNetwork>,
    /// Changes of [`Assignment::services`].
    #[serde(skip_serializing_if = "ListChanges::is_empty")]
    pub services: ListChanges<ServiceId, Arc<AssignedService>>,
    /// Changes of [`Assignment::secrets`].
    #[serde(skip_serializing_if = "ListChanges::is_empty")]
    pub secrets: ListChanges<SecretId, Secret>,
    /// Changes of [`Assignment::configs`].
    #[serde(skip_serializing_if = "ListChanges::is_empty")]
    pub configs: ListChanges<ConfigId, Config>,
    /// Changes of [`Assignment::nodes`].
    #[serde(skip_serializing_if = "ListChanges::is_empty")]
    pub nodes: ListChanges<NodeId, AssignedNode>,
}

/// The changes of a list that is sorted by id.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct ListChanges<I, T> {
    /// The ids of removed items.
    pub removed: Vec<I>,
    /// New and changed items.
    pub changed: Vec<T>,
}

/// An item of a list that is sent as [`ListChanges`].
pub trait ListItem<I> {
    /// The id by which the list is sorted.
    fn id(&self) -> I;
}

impl AssignmentChanges {
    /// Whether nothing has changed.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl Assignment {
    /// Applies changes that were computed for this assignment.
    pub fn update(&mut self, changes: AssignmentChanges) {
        // The new settings come with empty lists, so carry ours over.
        if let Some(settings) = changes.settings {
            let mut before = std::mem::replace(self, *settings);
            self.take_lists(&mut before);
        }

        changes.tasks.apply(&mut self.tasks);
        changes.attachments.apply(&mut self.attachments);
        changes.networks.apply(&mut self.networks);
        changes.services.apply(&mut self.services);
        changes.secrets.apply(&mut self.secrets);
        changes.configs.apply(&mut self.configs);
        changes.nodes.apply(&mut self.nodes);
    }

    /// Moves the lists of [`AssignmentChanges`] from another assignment into this one.
    pub(super) fn take_lists(&mut self, from: &mut Self) {
        self.tasks = std::mem::take(&mut from.tasks);
        self.attachments = std::mem::take(&mut from.attachments);
        self.networks = std::mem::take(&mut from.networks);
        self.services = std::mem::take(&mut from.services);
        self.secrets = std::mem::take(&mut from.secrets);
        self.configs = std::mem::take(&mut from.configs);
        self.nodes = std::mem::take(&mut from.nodes);
    }
}

impl<I: Copy + Ord, T: ListItem<I> + Clone + PartialEq> ListChanges<I, T> {
    /// Replaces a list and returns the difference.
    pub(super) fn replace(list: &mut Vec<T>, next: Vec<T>) -> Self {
        Self::between(&std::mem::replace(list, next), list)
    }

    /// The difference between two lists.
    pub fn between(former: &[T], next: &[T]) -> Self {
        // Both lists are sorted by id, so one pass over them finds all differences.
        let mut changes = Self::default();
        let mut former = former.iter().peekable();
        for item in next {
            while let Some(removed) = former.next_if(|old| old.id() < item.id()) {
                changes.removed.push(removed.id());
            }
            if former.next_if(|old| old.id() == item.id()) != Some(item) {
                changes.changed.push(item.clone());
            }
        }
        changes.removed.extend(former.map(T::id));
        changes
    }

    /// Adds the difference between one item of a list and its next value.
    pub(super) fn compare_item(&mut self, list: &[T], id: I, next: Option<T>) {
        let present = Self::position(list, id).and_then(|at| list.get(at));
        if present == next.as_ref() {
            return;
        }

        match next {
            Some(item) => self.changed.push(item),
            None => self.removed.push(id),
        }
    }

    /// Updates the list for which these changes were computed.
    pub fn apply(self, list: &mut Vec<T>) {
        if !self.removed.is_empty() {
            let removed: BTreeSet<I> = self.removed.into_iter().collect();
            list.retain(|item| !removed.contains(&item.id()));
        }

        // Collect new items and add them afterwards, so that the list stays sorted for the binary
        // search.
        let mut added = BTreeMap::new();
        for item in self.changed {
            if let Some(present) = Self::position(list, item.id()).and_then(|at| list.get_mut(at)) {
                *present = item;
            } else {
                added.insert(item.id(), item);
            }
        }
        if !added.is_empty() {
            list.extend(added.into_values());
            list.sort_by_key(T::id);
        }
    }

    fn position(list: &[T], id: I) -> Option<usize> {
        list.binary_search_by_key(&id, T::id).ok()
    }
}

impl<I, T> ListChanges<I, T> {
    /// Whether nothing has changed.
    pub const fn is_empty(&self) -> bool {
        self.removed.is_empty() && self.changed.is_empty()
    }
}

impl<I, T> Default for ListChanges<I, T> {
    fn default() -> Self {
        Self {
            removed: Vec::new(),
            changed: Vec::new(),
        }
    }
}

macro_rules! items {
    ($($item:ty: $id:ty = $($field:ident).+;)*) => {$(
        impl ListItem<$id> for $item {
            fn id(&self) -> $id {
                self.$($field).+
            }
        }
    )*};
}

items! {
    AssignedTask: TaskId = task.id;
    Arc<AttachmentGrant>: TaskId = id;
    AssignedNetwork: NetworkId = id;
    Arc<AssignedService>: ServiceId = id;
    Secret: SecretId = id;
    Config: ConfigId = id;
    AssignedNode: NodeId = id;
}
