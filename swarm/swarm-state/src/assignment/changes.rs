//! The difference between two assignments of a node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::CowList;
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
    /// Changes of [`Assignment::addresses`], where `None` means that the node has left the network. Without
    /// this field, `settings` has all addresses, as version 0.3 expects.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub addresses: Option<BTreeMap<NetworkId, Option<Vec<IpNet>>>>,
    /// Changes of [`Assignment::tasks`].
    #[serde(skip_serializing_if = "ListChanges::is_empty")]
    pub tasks: ListChanges<TaskId, AssignedTask>,
    /// Changes of [`Assignment::attachments`].
    #[serde(skip_serializing_if = "ListChanges::is_empty")]
    pub attachments: ListChanges<TaskId, Arc<AttachmentGrant>>,
    /// Changes of [`Assignment::networks`].
    #[serde(skip_serializing_if = "ListChanges::is_empty")]
    pub networks: ListChanges<NetworkId, Arc<AssignedNetwork>>,
    /// Changes of [`Assignment::services`].
    #[serde(skip_serializing_if = "ListChanges::is_empty")]
    pub services: ListChanges<ServiceId, Arc<AssignedService>>,
    /// Changes of [`Assignment::secrets`].
    #[serde(skip_serializing_if = "ListChanges::is_empty")]
    pub secrets: ListChanges<SecretId, Arc<Secret>>,
    /// Changes of [`Assignment::configs`].
    #[serde(skip_serializing_if = "ListChanges::is_empty")]
    pub configs: ListChanges<ConfigId, Arc<Config>>,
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
    /// Returns what has changed since `former`, apart from the pending releases. The items that both share are
    /// compared by address only.
    pub fn changes_since(&self, former: &Self) -> AssignmentChanges {
        let settings = (!self.has_same_settings(former)).then(|| {
            let mut settings = self.clone();
            settings.clear_lists();
            Box::new(settings)
        });

        let addresses = address_changes(&former.addresses, &self.addresses);
        AssignmentChanges {
            addresses: (settings.is_some() || !addresses.is_empty()).then_some(addresses),
            settings,
            tasks: ListChanges::between(&former.tasks, &self.tasks),
            attachments: ListChanges::between(&former.attachments, &self.attachments),
            networks: ListChanges::between(&former.networks, &self.networks),
            services: ListChanges::between(&former.services, &self.services),
            secrets: ListChanges::between(&former.secrets, &self.secrets),
            configs: ListChanges::between(&former.configs, &self.configs),
            nodes: ListChanges::between(&former.nodes, &self.nodes),
        }
    }

    /// Whether both are equal except for what changes most often: the services, the other nodes and
    /// their attachments, and the releases that await an acknowledgement.
    pub fn eq_ignore_other_nodes(&self, other: &Self) -> bool {
        let is_own = |assignment: &Self, id| {
            let grant = assignment.attachment(id);
            grant.is_some_and(|grant| grant.node_id == self.node)
        };
        let has_own_changes = ListChanges::between(&other.attachments, &self.attachments)
            .ids()
            .any(|id| is_own(self, id) || is_own(other, id));

        !has_own_changes
            && self.has_same_settings(other)
            && self.addresses == other.addresses
            && self.tasks == other.tasks
            && self.networks == other.networks
            && self.secrets == other.secrets
            && self.configs == other.configs
            && (self.nodes == other.nodes || self.own_node() == other.own_node())
    }

    /// Applies changes that were computed for this assignment.
    pub fn update(&mut self, changes: AssignmentChanges) {
        // The new settings come with empty lists, so carry ours over.
        if let Some(settings) = changes.settings {
            let mut before = std::mem::replace(self, *settings);
            self.take_lists(&mut before);
            if changes.addresses.is_some() {
                self.addresses = before.addresses;
            }
        }

        for (network, addresses) in changes.addresses.into_iter().flatten() {
            match addresses {
                Some(addresses) => self.addresses.insert(network, addresses),
                None => self.addresses.remove(&network),
            };
        }

        changes.tasks.apply_shared(&mut self.tasks);
        changes.attachments.apply(&mut self.attachments);
        changes.networks.apply(&mut self.networks);
        changes.services.apply(&mut self.services);
        changes.secrets.apply_shared(&mut self.secrets);
        changes.configs.apply_shared(&mut self.configs);
        changes.nodes.apply_shared(&mut self.nodes);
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

    fn clear_lists(&mut self) {
        self.addresses.clear();
        self.tasks = CowList::default();
        self.attachments.clear();
        self.networks.clear();
        self.services.clear();
        self.secrets = CowList::default();
        self.configs = CowList::default();
        self.nodes = CowList::default();
    }
}

/// The value for [`AssignmentChanges::addresses`].
pub(super) fn address_changes(
    former: &BTreeMap<NetworkId, Vec<IpNet>>,
    next: &BTreeMap<NetworkId, Vec<IpNet>>,
) -> BTreeMap<NetworkId, Option<Vec<IpNet>>> {
    let mut changes = BTreeMap::new();
    let mut former = former.iter().peekable();
    for (network, addresses) in next {
        while let Some((left, _)) = former.next_if(|(old, _)| *old < network) {
            changes.insert(*left, None);
        }
        if former.next_if(|(old, _)| *old == network) != Some((network, addresses)) {
            changes.insert(*network, Some(addresses.clone()));
        }
    }
    changes.extend(former.map(|(left, _)| (*left, None)));
    changes
}

impl<I: Copy + Ord, T: ListItem<I> + Clone + PartialEq> ListChanges<I, T> {
    /// Replaces a list and returns the difference.
    pub(super) fn replace(list: &mut Vec<T>, next: Vec<T>) -> Self {
        Self::between(&std::mem::replace(list, next), list)
    }

    /// The difference between two lists.
    pub fn between(former: &[T], next: &[T]) -> Self {
        let mut changes = Self::default();
        if std::ptr::eq(former, next) {
            return changes;
        }

        // Both lists are sorted by id, so one pass over them finds all differences.
        let mut former = former.iter().peekable();
        for item in next {
            // Items that share an `Arc` are equal without being read, whereas their ids would be cache misses.
            if former.next_if_eq(&item).is_some() {
                continue;
            }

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

    /// The ids of the removed, new and changed items.
    pub fn ids(&self) -> impl Iterator<Item = I> {
        let changed = self.changed.iter().map(T::id);
        self.removed.iter().copied().chain(changed)
    }

    /// Gives the items with these ids their `next` values, and returns the difference.
    pub(super) fn refresh(
        list: &mut Vec<T>,
        ids: BTreeSet<I>,
        mut next: impl FnMut(I) -> Option<T>,
    ) -> Self {
        let mut changes = Self::default();
        for id in ids {
            let present = Self::position(list, id).and_then(|at| list.get(at));
            match next(id) {
                next if present == next.as_ref() => {}
                Some(item) => changes.changed.push(item),
                None => changes.removed.push(id),
            }
        }

        changes.clone().apply(list);
        changes
    }

    /// Updates the list for which these changes were computed.
    pub fn apply(self, list: &mut Vec<T>) {
        if self.removed.len() + self.changed.len() > MAX_SINGLE_EDITS {
            return self.apply_in_bulk(list);
        }

        for id in self.removed {
            if let Some(at) = Self::position(list, id) {
                list.remove(at);
            }
        }
        for item in self.changed {
            let (Ok(at) | Err(at)) = list.binary_search_by_key(&item.id(), T::id);
            match list.get_mut(at) {
                Some(present) if present.id() == item.id() => *present = item,
                Some(_) | None => list.insert(at, item),
            }
        }
    }

    /// Like [`apply`](Self::apply), but leaves the list shared if nothing has changed.
    fn apply_shared(self, list: &mut CowList<T>) {
        if !self.is_empty() {
            self.apply(list);
        }
    }

    fn apply_in_bulk(self, list: &mut Vec<T>) {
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

/// Each single edit moves the rest of a list, so beyond this number it is faster to sort the list again.
const MAX_SINGLE_EDITS: usize = 16;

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
    Arc<AssignedNetwork>: NetworkId = id;
    Arc<AssignedService>: ServiceId = id;
    Arc<Secret>: SecretId = id;
    Arc<Config>: ConfigId = id;
    AssignedNode: NodeId = id;
}
