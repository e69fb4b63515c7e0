//! Collections of objects with a secondary index.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Index;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::demand::Demand;
use crate::object::{AttachmentGrant, Config, Network, Node, Secret, Service, Task};
use crate::spec::{FixedAddresses, PolicyDefault, Protocol};
use crate::{ConfigId, NetworkId, NodeId, SecretId, ServiceId};

/// A property by which objects can be found.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Key {
    /// An object's name. Attachments are indexed by the name of the service that they asked to join.
    Name(String),
    /// The ingress network.
    Ingress,
    /// Networks that are closed by default.
    Closed,
    /// Nodes with a container engine.
    Engine,
    /// A published port of a service.
    Port(Protocol, u16),
    /// Services with a port in the ingress network.
    Published,
    /// Services with the label `task-addresses`.
    FixedTaskAddresses,
    /// Services whose `allow-from` lists the service of their own stack that has this full name.
    Client(String),
    /// Services and attachments in this network that have an `allow-from` list.
    ProtectedIn(NetworkId),
    /// The network of a service, task, attachment or node.
    Network(NetworkId),
    /// A secret of a service.
    Secret(SecretId),
    /// A config of a service.
    Config(ConfigId),
    /// The service of a task.
    Service(ServiceId),
    /// The service and slot of a task.
    Slot(ServiceId, u64),
    /// The node of a task or attachment.
    Node(NodeId),
    /// The node of an attachment, and its own network.
    NodeIn(NodeId, NetworkId),
    /// The attachments of this node whose names exceed [`AttachmentGrant::USUAL_NAMES_SIZE`].
    LongNames(NodeId),
    /// Tasks that should run and have no node.
    Unassigned,
    /// What a service asks for.
    Demand(Demand),
}

/// Objects that can be found by their keys.
pub(crate) trait Indexed: Clone {
    fn keys(&self) -> Vec<Key>;

    /// The objects whose reconciliation can depend on this one.
    fn affected(&self) -> Affected {
        Affected::default()
    }
}

/// A service and a node that a changed object belongs to.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct Affected {
    pub(crate) service: Option<ServiceId>,
    pub(crate) node: Option<NodeId>,
}

/// A copy-on-write collection of objects, keyed by id.
#[derive(Clone, Debug)]
pub struct Table<I, T> {
    objects: BTreeMap<I, Arc<T>>,
    index: BTreeMap<Key, Ids<I>>,
    /// The services and nodes affected since the last [`take_affected`](Self::take_affected).
    affected: BTreeSet<Affected>,
    /// The number of changes.
    version: u64,
    /// The object of each of the latest changes, oldest first.
    recent: VecDeque<I>,
}

/// The ids of the objects that share a key. Most keys have only one, which then needs no allocation.
#[derive(Clone, Debug)]
enum Ids<I> {
    One(I),
    Several(BTreeSet<I>),
}

impl<I: Ord, T> Table<I, T> {
    /// Returns the object with this id.
    pub fn get(&self, id: &I) -> Option<&T> {
        self.objects.get(id).map(|object| &**object)
    }

    /// Whether an object with this id exists.
    pub fn contains_key(&self, id: &I) -> bool {
        self.objects.contains_key(id)
    }

    /// The number of objects.
    pub fn len(&self) -> usize {
        self.objects.len()
    }

    /// Whether there are no objects.
    pub fn is_empty(&self) -> bool {
        self.objects.is_empty()
    }

    /// All ids with their objects, in the order of the ids.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&I, &T)> + ExactSizeIterator + Clone {
        self.objects.iter().map(|(id, object)| (id, &**object))
    }

    /// All ids, in their order.
    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &I> + ExactSizeIterator + Clone {
        self.objects.keys()
    }

    /// All objects, in the order of their ids.
    pub fn values(&self) -> impl DoubleEndedIterator<Item = &T> + ExactSizeIterator + Clone {
        self.objects.values().map(|object| &**object)
    }

    /// The objects from this id on, in the order of the ids.
    pub(crate) fn from(&self, first: I) -> impl Iterator<Item = (&I, &T)> {
        self.objects
            .range(first..)
            .map(|(id, object)| (id, &**object))
    }

    /// Returns a snapshot of an object, which later changes do not affect.
    pub(crate) fn share(&self, id: &I) -> Option<Arc<T>> {
        self.objects.get(id).cloned()
    }

    /// A counter that increases with every change.
    pub(crate) const fn version(&self) -> u64 {
        self.version
    }

    /// The ids of the objects that were added, changed or removed after `version`. Returns `None` if that
    /// was too long ago.
    pub(crate) fn changed_since(&self, version: u64) -> Option<impl Iterator<Item = &I>> {
        let count = usize::try_from(self.version.checked_sub(version)?).ok()?;
        Some(self.recent.range(self.recent.len().checked_sub(count)?..))
    }

    /// The number of objects with this key.
    pub(crate) fn count(&self, key: &Key) -> usize {
        match self.index.get(key) {
            None => 0,
            Some(Ids::One(_)) => 1,
            Some(Ids::Several(ids)) => ids.len(),
        }
    }

    /// Returns the services and nodes affected since the last call.
    pub(crate) fn take_affected(&mut self) -> BTreeSet<Affected> {
        std::mem::take(&mut self.affected)
    }
}

impl Table<ServiceId, Service> {
    /// Each distinct demand, with the number of services that have it.
    pub(crate) fn demands(&self) -> impl Iterator<Item = (Demand, usize)> {
        let keys = self.index.range(Key::Demand(Demand::default())..);
        keys.map_while(|(key, _)| {
            let Key::Demand(demand) = key else {
                return None;
            };
            Some((*demand, self.count(key)))
        })
    }
}

#[expect(private_bounds, reason = "these functions are not public")]
impl<I: Copy + Ord, T: Indexed> Table<I, T> {
    pub(crate) const fn new() -> Self {
        Self {
            objects: BTreeMap::new(),
            index: BTreeMap::new(),
            affected: BTreeSet::new(),
            version: 0,
            recent: VecDeque::new(),
        }
    }

    /// Builds a table in bulk, which is faster than inserting the objects one at a time.
    pub(crate) fn with(objects: Vec<(I, Arc<T>)>) -> Self {
        let objects: BTreeMap<I, Arc<T>> = objects.into_iter().collect();

        // Sorting brings equal keys together, and a `BTreeMap` is also built fastest from sorted input.
        let mut keys: Vec<(Key, I)> = Vec::new();
        for (id, object) in &objects {
            keys.extend(object.keys().into_iter().map(|key| (key, *id)));
        }
        keys.sort_unstable();

        let index = keys.chunk_by(|(a, _), (b, _)| a == b).filter_map(|same| {
            let (key, first) = same.first()?;
            let ids = if same.len() == 1 {
                Ids::One(*first)
            } else {
                Ids::Several(same.iter().map(|(_, id)| *id).collect())
            };
            Some((key.clone(), ids))
        });

        Self {
            index: index.collect(),
            objects,
            ..Self::new()
        }
    }

    /// The objects with this key, by id.
    pub(crate) fn find<'a>(&'a self, key: &Key) -> impl Iterator<Item = &'a T> + use<'a, I, T> {
        self.index
            .get(key)
            .into_iter()
            .flat_map(Ids::iter)
            .filter_map(|id| self.indexed(id))
            .map(|object| &**object)
    }

    /// Like [`find`](Self::find), but returns handles that can be kept as snapshots.
    pub(crate) fn find_shared<'a>(
        &'a self,
        key: &Key,
    ) -> impl Iterator<Item = &'a Arc<T>> + use<'a, I, T> {
        self.index
            .get(key)
            .into_iter()
            .flat_map(Ids::iter)
            .filter_map(|id| self.indexed(id))
    }

    /// The object for an id that was found in the index.
    fn indexed(&self, id: &I) -> Option<&Arc<T>> {
        let object = self.objects.get(id);
        debug_assert!(object.is_some(), "the index lists a removed object");
        object
    }

    pub(crate) fn has_name(&self, name: &str) -> bool {
        self.index.contains_key(&Key::Name(name.to_owned()))
    }

    /// Makes a cheap copy that shares the objects but cannot look them up by key.
    pub(crate) fn without_index(&self) -> Self {
        Self {
            objects: self.objects.clone(),
            ..Self::new()
        }
    }

    pub(crate) fn insert(&mut self, id: I, object: T) {
        self.remove(&id);
        self.add_keys(id, object.keys());
        self.changed(id, object.affected());
        self.objects.insert(id, Arc::new(object));
    }

    pub(crate) fn remove(&mut self, id: &I) -> Option<Arc<T>> {
        let object = self.objects.remove(id)?;
        self.remove_keys(*id, &object.keys());
        self.changed(*id, object.affected());
        Some(object)
    }

    /// Changes an object and updates the index. `None` if the object does not exist.
    pub(crate) fn update<R>(&mut self, id: &I, edit: impl FnOnce(&mut T) -> R) -> Option<R> {
        let object = Arc::make_mut(self.objects.get_mut(id)?);
        let keys_before = object.keys();
        let affected_before = object.affected();

        let result = edit(object);
        let keys_after = object.keys();
        let affected_after = object.affected();

        // The edit may have assigned a task to a node, so record what it affected both before and
        // after.
        self.changed(*id, affected_before);
        self.changed(*id, affected_after);
        self.replace_keys(*id, &keys_before, &keys_after);

        Some(result)
    }

    /// Borrows an object mutably and marks it as changed. The index is not updated, so the caller must
    /// leave the object's keys alone.
    pub(crate) fn get_mut(&mut self, id: &I) -> Option<&mut T> {
        let affected = self.get(id)?.affected();
        self.changed(*id, affected);
        self.objects.get_mut(id).map(Arc::make_mut)
    }

    /// Like [`get_mut`](Self::get_mut), for all objects.
    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.affected
            .extend(self.objects.values().map(|object| object.affected()));
        self.version += 1;
        self.recent.clear();
        self.objects.values_mut().map(Arc::make_mut)
    }

    fn changed(&mut self, id: I, affected: Affected) {
        self.version += 1;
        if self.recent.len() == MAX_RECENT {
            self.recent.pop_front();
        }
        self.recent.push_back(id);

        if affected != Affected::default() {
            self.affected.insert(affected);
        }
    }

    /// Skips the keys that both lists begin or end with, because a node has one for each of its networks.
    fn replace_keys(&mut self, id: I, before: &[Key], after: &[Key]) {
        let (mut lost, mut gained) = (before, after);
        while let ([a, rest_a @ ..], [b, rest_b @ ..]) = (lost, gained)
            && a == b
        {
            (lost, gained) = (rest_a, rest_b);
        }
        while let ([rest_a @ .., a], [rest_b @ .., b]) = (lost, gained)
            && a == b
        {
            (lost, gained) = (rest_a, rest_b);
        }

        // A list may have a key twice.
        let mut lost = lost.to_vec();
        lost.retain(|key| !after.contains(key));
        self.remove_keys(id, &lost);
        self.add_keys(id, gained.to_vec());
    }

    fn add_keys(&mut self, id: I, keys: Vec<Key>) {
        for key in keys {
            self.index
                .entry(key)
                .and_modify(|ids| ids.insert(id))
                .or_insert(Ids::One(id));
        }
    }

    fn remove_keys(&mut self, id: I, keys: &[Key]) {
        for key in keys {
            let Some(ids) = self.index.get_mut(key) else {
                continue;
            };
            let is_empty = ids.remove(id);
            if is_empty {
                self.index.remove(key);
            }
        }
    }
}

impl<I: Copy + Ord> Ids<I> {
    fn iter(&self) -> impl Iterator<Item = &I> {
        let (one, several) = match self {
            Self::One(id) => (Some(id), None),
            Self::Several(ids) => (None, Some(ids)),
        };
        one.into_iter().chain(several.into_iter().flatten())
    }

    fn insert(&mut self, id: I) {
        match self {
            Self::One(first) if *first == id => {}
            Self::One(first) => *self = Self::Several([*first, id].into()),
            Self::Several(ids) => {
                ids.insert(id);
            }
        }
    }

    /// Removes an id, and returns whether it was the last one.
    fn remove(&mut self, id: I) -> bool {
        match self {
            Self::One(first) => *first == id,
            Self::Several(ids) => {
                ids.remove(&id);
                ids.is_empty()
            }
        }
    }
}

impl<I: PartialEq, T: PartialEq> PartialEq for Table<I, T> {
    fn eq(&self, other: &Self) -> bool {
        self.objects == other.objects // everything else follows from them
    }
}

impl<I: Eq, T: Eq> Eq for Table<I, T> {}

impl<I: Ord, T> Index<&I> for Table<I, T> {
    type Output = T;

    /// # Panics
    ///
    /// If no object has this id.
    fn index(&self, id: &I) -> &T {
        self.get(id).expect("the table has an object of this id")
    }
}

impl<I: Serialize + Ord, T: Serialize> Serialize for Table<I, T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.iter())
    }
}

impl<'de, I, T> Deserialize<'de> for Table<I, T>
where
    I: Copy + Ord + Deserialize<'de>,
    T: Indexed + Deserialize<'de>,
{
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let objects = BTreeMap::<I, T>::deserialize(deserializer)?;
        let shared = objects
            .into_iter()
            .map(|(id, object)| (id, Arc::new(object)));
        Ok(Self::with(shared.collect()))
    }
}

impl Indexed for Node {
    fn keys(&self) -> Vec<Key> {
        let networks = self.attachments.keys().copied().map(Key::Network);
        networks
            .chain(
                self.description
                    .container_engine
                    .iter()
                    .map(|_| Key::Engine),
            )
            .collect()
    }
}

impl Indexed for Network {
    fn keys(&self) -> Vec<Key> {
        let mut keys = vec![Key::Name(self.spec.name.clone())];
        if self.is_ingress() {
            keys.push(Key::Ingress);
        }
        if PolicyDefault::is_closed(&self.spec.labels) {
            keys.push(Key::Closed);
        }
        keys
    }
}

impl Indexed for Service {
    fn keys(&self) -> Vec<Key> {
        let mut keys = vec![
            Key::Name(self.spec.name.clone()),
            Key::Demand(Demand::of(&self.spec)),
        ];

        for port in &self.endpoint.ports {
            keys.push(Key::Port(port.protocol(), port.published_port));
        }
        if self.endpoint.spec.has_ingress_ports() {
            keys.push(Key::Published);
        }
        if self.spec.labels.contains_key(FixedAddresses::TASKS_LABEL) {
            keys.push(Key::FixedTaskAddresses);
        }
        let policy = self.spec.access();
        for clients in policy.allow_from.iter().chain(&policy.audit_allow_from) {
            for client in clients.entries() {
                keys.extend(self.spec.client_in_stack(&client.peer).map(Key::Client));
            }
        }
        if policy.allow_from.is_some() {
            for network in self.spec.task_networks() {
                keys.extend(network.target.parse().ok().map(Key::ProtectedIn));
            }
        }

        keys.extend(
            self.spec
                .task_networks()
                .iter()
                .filter_map(|network| network.target.parse().ok().map(Key::Network)),
        );

        if let Some(container) = &self.spec.task_template.container_spec {
            let secrets = container
                .secrets
                .iter()
                .filter_map(|secret| secret.secret_id.parse().ok());
            let configs = container
                .configs
                .iter()
                .filter_map(|config| config.config_id.parse().ok());
            keys.extend(secrets.map(Key::Secret).chain(configs.map(Key::Config)));
        }

        keys
    }

    fn affected(&self) -> Affected {
        Affected {
            service: Some(self.id),
            node: None,
        }
    }
}

impl Indexed for Task {
    fn keys(&self) -> Vec<Key> {
        let mut keys = Vec::with_capacity(4 + self.networks.len());
        keys.push(Key::Service(self.service_id));
        keys.push(Key::Slot(self.service_id, self.slot));
        if let Some(node) = self.node_id {
            keys.push(Key::Node(node));
        }
        if self.is_unassigned() {
            keys.push(Key::Unassigned);
        }
        for attachment in &self.networks {
            keys.push(Key::Network(attachment.network_id));
        }
        keys
    }

    fn affected(&self) -> Affected {
        Affected {
            service: Some(self.service_id),
            node: self.node_id,
        }
    }
}

impl Indexed for AttachmentGrant {
    fn keys(&self) -> Vec<Key> {
        let mut keys = vec![
            Key::Node(self.node_id),
            Key::NodeIn(self.node_id, self.interface.network_id),
        ];
        if Self::size_of_names(&self.requested_names) > Self::USUAL_NAMES_SIZE {
            keys.push(Key::LongNames(self.node_id));
        }
        keys.extend(
            self.networks()
                .map(|interface| Key::Network(interface.network_id)),
        );
        keys.extend(self.service_name.clone().map(Key::Name));
        if self.has_own_allow_from() {
            keys.push(Key::ProtectedIn(self.interface.network_id));
        }
        keys
    }
}

impl Indexed for Secret {
    fn keys(&self) -> Vec<Key> {
        vec![Key::Name(self.spec.name.clone())]
    }
}

impl Indexed for Config {
    fn keys(&self) -> Vec<Key> {
        vec![Key::Name(self.spec.name.clone())]
    }
}

/// How many changes of a table [`Table::changed_since`] can look back.
const MAX_RECENT: usize = 2048;
