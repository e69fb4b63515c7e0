//! The attachments that should exist on this node, with their states and the node's grants.
//!
//! They are one value because each decision needs all of them: a grant must not be released between being selected
//! and being entered, and two calls must not select the same one. Nothing here does I/O or takes a lock.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
    time::Instant,
};

use swarm_state::{
    Assignment, AttachRequest, RequestError, RequestErrorKind, TaskId,
    worker::{GrantChange, Grants},
};

use super::{
    AttachOptions, AttachmentStatus,
    device::OpenDevice,
    entry::{Entry, EntryState},
    slot,
};

/// Includes the attachments that are being attached or removed. A transition of an entry that is no longer in
/// the table has no effect.
#[derive(Clone, Debug, Default)]
pub(in crate::worker) struct Table {
    rows: BTreeMap<TaskId, Row>,
    grants: Grants,
}

/// A change replaces the `Arc` of the state, so a copy of the table shares everything else.
#[derive(Clone, Debug)]
struct Row {
    entry: Arc<Entry>,
    state: Arc<EntryState>,
}

/// An attachment that has neither an id nor a slot yet.
pub(super) struct NewEntry {
    /// Used unless the node already has a suitable grant.
    pub(super) unused_id: TaskId,
    pub(super) source: Source,
    pub(super) options: AttachOptions,
    pub(super) device: OpenDevice,
    pub(super) replaces: Option<TaskId>,
    /// The interfaces that exist in its namespace.
    pub(super) links: BTreeSet<String>,
}

/// Where the addresses of a new attachment come from.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Source {
    /// The owner's previous grant if it still fits, otherwise a new one from the leader.
    Leader,
    /// The best idle grant, because there is no leader.
    Substitute,
}

/// Queries.
impl Table {
    pub(super) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&Arc<Entry>, &EntryState)> {
        self.rows.values().map(|row| (&row.entry, &*row.state))
    }

    /// The entries that the rest of the cluster knows about.
    pub(super) fn in_networks(&self) -> impl Iterator<Item = (&Arc<Entry>, &EntryState)> {
        self.iter().filter(|(entry, _)| entry.options.has_network())
    }

    pub(super) fn select(
        &self,
        is_wanted: impl Fn(&Entry, &EntryState) -> bool,
    ) -> Vec<Arc<Entry>> {
        let wanted = self.iter().filter(|(entry, state)| is_wanted(entry, state));
        wanted.map(|(entry, _)| Arc::clone(entry)).collect()
    }

    pub(super) fn get(&self, id: TaskId) -> Option<&Arc<Entry>> {
        Some(&self.rows.get(&id)?.entry)
    }

    /// The connected attachment of an owner in the network with this name or id.
    pub(super) fn find(&self, owner: &str, network: &str) -> Option<Arc<Entry>> {
        let (entry, _) = self.iter().find(|(_, state)| {
            let status = state.status.as_ref();
            status.is_some_and(|status| status.is_of(owner, network))
        })?;
        Some(Arc::clone(entry))
    }

    /// The state of an entry. One that is no longer in the table counts as removed.
    pub(super) fn state(&self, entry: &Entry) -> Arc<EntryState> {
        match self.rows.get(&entry.id).filter(|row| row.is_of(entry)) {
            Some(row) => Arc::clone(&row.state),
            None => Arc::new(EntryState {
                is_removed: true,
                ..EntryState::default()
            }),
        }
    }

    pub(super) const fn grants(&self) -> &Grants {
        &self.grants
    }

    /// Whether the request could start without a leader, once the attachment that it replaces is gone.
    pub(super) fn has_substitute(&self, assignment: &Assignment, request: &AttachRequest) -> bool {
        let is_in_use = |id| self.rows.contains_key(&id) && Some(id) != request.replaces;
        let substitute = self.grants.substitute(assignment, request, is_in_use);
        substitute.is_some()
    }
}

/// Transitions.
impl Table {
    /// Enters an attachment that the previous daemon has connected.
    pub(super) fn adopt(&mut self, status: AttachmentStatus, device: OpenDevice) {
        let entry = self.insert(Entry::adopted(&status, device));
        self.set_status(&entry, status);
    }

    pub(super) fn set_grants(&mut self, grants: Grants) {
        self.grants = grants;
    }

    /// Gives a new attachment its slot and its id. Without an `assignment`, no existing grant is used.
    pub(super) fn add(
        &mut self,
        new: NewEntry,
        assignment: Option<&Assignment>,
    ) -> Result<Arc<Entry>, RequestError> {
        let neighbours = self
            .iter()
            .filter(|(other, _)| other.device.identity() == new.device.identity())
            .filter(|(other, _)| Some(other.id) != new.replaces)
            .map(|(other, _)| (&other.options, &other.slot));
        let slot = slot::select(&new.options, &new.device, neighbours, new.links.clone())?;

        let id = self.select_id(&new, assignment)?;
        if new.source == Source::Substitute {
            self.grants.note_use(id, &new.options.name);
        }

        Ok(self.insert(Entry {
            id,
            options: new.options,
            device: new.device,
            slot,
            replaces: new.replaces,
        }))
    }

    /// Marks an entry as connected, or changes its options or its readiness.
    pub(super) fn set_status(&mut self, entry: &Entry, status: AttachmentStatus) {
        self.change(entry, |state| {
            // Becoming ready again invalidates the other nodes' confirmation of the drain.
            state.is_drained &= !status.is_ready;
            state.status = Some(status);
        });
    }

    /// Records whether all nodes have confirmed a drain. That means nothing if the entry has become ready meanwhile.
    pub(super) fn set_drain_confirmed(&mut self, entry: &Entry, is_confirmed: bool) {
        self.change(entry, |state| {
            state.is_drained = is_confirmed && !state.is_ready();
        });
    }

    pub(super) fn set_refusal(&mut self, entry: &Entry, error: RequestError) {
        self.change(entry, |state| state.refusal = Some(error));
    }

    pub(super) fn set_held_back(&mut self, entry: &Entry, is_held_back: bool) {
        self.change(entry, |state| state.is_held_back = is_held_back);
    }

    pub(super) fn set_bridge_dns_servers(&mut self, entry: &Entry, servers: Vec<IpAddr>) {
        self.change(entry, |state| state.bridge_dns_servers = servers);
    }

    pub(super) fn set_supervised(&mut self, entry: &Entry, is_supervised: bool) {
        self.change(entry, |state| state.is_supervised = is_supervised);
    }

    /// Takes all entries in networks out of rotation, because the host shuts down. Returns them.
    #[cfg(feature = "unstable")]
    pub(super) fn evacuate(&mut self) -> Vec<Arc<Entry>> {
        let entries = self.select(|entry, _| entry.options.has_network());
        for entry in &entries {
            self.change(entry, |state| state.is_evacuated = true);
        }
        entries
    }

    /// Tells the supervisor to stop. The entry keeps its grant and its slot until it is [removed](Self::remove).
    pub(super) fn begin_removal(&mut self, entry: &Entry) {
        self.change(entry, |state| state.is_removed = true);
    }

    pub(super) fn remove(&mut self, entry: &Entry) {
        if self.rows.get(&entry.id).is_some_and(|row| row.is_of(entry)) {
            self.rows.remove(&entry.id);
        }
    }

    /// Gives up all idle grants from now on, because the node leaves the swarm.
    pub(super) const fn leave(&mut self) {
        self.grants.leave();
    }

    /// Returns the requests that bring the assignment in line with the table. See [`Grants::plan`].
    pub(super) fn plan(&mut self, now: Instant, assignment: &Assignment) -> Vec<GrantChange> {
        let workloads: Vec<AttachRequest> = self
            .in_networks()
            .map(|(entry, state)| entry.request(state))
            .collect();
        self.grants.plan(now, assignment, &workloads)
    }

    fn select_id(
        &self,
        new: &NewEntry,
        assignment: Option<&Assignment>,
    ) -> Result<TaskId, RequestError> {
        let request = new.options.to_request(new.unused_id);
        let is_in_use = |id| self.rows.contains_key(&id);

        match new.source {
            // A replacement takes the addresses of the attachment that it replaces, so it needs no previous grant.
            Source::Leader if new.replaces.is_some() || !new.options.has_network() => {
                Ok(new.unused_id)
            }
            Source::Leader => Ok(assignment
                .and_then(|assignment| self.grants.previous(assignment, &request, is_in_use))
                .unwrap_or(new.unused_id)),
            Source::Substitute => assignment
                .and_then(|assignment| self.grants.substitute(assignment, &request, is_in_use))
                .ok_or_else(|| no_address(&new.options)),
        }
    }

    fn insert(&mut self, entry: Entry) -> Arc<Entry> {
        let entry = Arc::new(entry);
        let row = Row {
            entry: Arc::clone(&entry),
            state: Arc::default(),
        };
        self.rows.insert(entry.id, row);
        entry
    }

    fn change(&mut self, entry: &Entry, change: impl FnOnce(&mut EntryState)) {
        if let Some(row) = self.rows.get_mut(&entry.id).filter(|row| row.is_of(entry)) {
            change(Arc::make_mut(&mut row.state));
        }
    }
}

impl Row {
    fn is_of(&self, entry: &Entry) -> bool {
        std::ptr::eq(&*self.entry, entry)
    }
}

/// The error for a workload that cannot get addresses from either the leader or the node's reserve.
pub(super) fn no_address(options: &AttachOptions) -> RequestError {
    let AttachOptions { name, network, .. } = options;
    let text = format!(
        "no leader of the swarm has given {name} an address, and this node has no suitable one in \
         reserve in network {network}; try again"
    );
    RequestError::new(RequestErrorKind::Unavailable, text)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use overlay_dataplane::NetNs;
    use swarm_io::files;
    use swarm_state::object::Reservation;

    use super::{super::describe::new_status, *};
    use crate::clock;

    /// An assignment in which the node has one grant.
    struct Swarm {
        assignment: Assignment,
        grant: TaskId,
        network: String,
    }

    impl Swarm {
        fn with_spare() -> Self {
            let saved =
                Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/0.3/assignment.json");
            let mut assignment: Assignment = files::sync::load(&saved).unwrap().unwrap();
            assignment.attachments.truncate(1);
            let spare = Arc::make_mut(&mut assignment.attachments[0]);
            spare.node_id = assignment.node;
            spare.reservation = Some(Reservation::Spare);

            Self {
                grant: spare.id,
                network: spare.interface.network_id.to_string(),
                assignment,
            }
        }

        /// Adds a workload in the namespace with this number, without a leader.
        fn start(&self, table: &mut Table, netns: u32) -> Result<Arc<Entry>, RequestError> {
            let new = NewEntry {
                source: Source::Substitute,
                ..request(netns, &self.network)
            };
            table.add(new, Some(&self.assignment))
        }

        fn releases_grant(&self, table: &mut Table) -> bool {
            let changes = table.plan(clock::instant(), &self.assignment);
            changes.contains(&GrantChange::Release(self.grant))
        }
    }

    fn request(netns: u32, network: &str) -> NewEntry {
        NewEntry {
            unused_id: TaskId::from_random(clock::random()),
            source: Source::Leader,
            options: AttachOptions::namespace(format!("c{netns}"), "/unused", network),
            device: OpenDevice::imaginary(netns, NetNs::current().ok()),
            replaces: None,
            links: BTreeSet::new(),
        }
    }

    #[test]
    fn a_grant_has_one_user_until_that_is_completely_removed() {
        let swarm = Swarm::with_spare();
        let mut table = Table::default();
        let first = swarm.start(&mut table, 1).unwrap();
        assert_eq!(first.id, swarm.grant);
        assert!(swarm.start(&mut table, 2).is_err());

        table.begin_removal(&first);
        assert!(swarm.start(&mut table, 2).is_err());

        table.remove(&first);
        assert_eq!(swarm.start(&mut table, 2).unwrap().id, swarm.grant);
    }

    #[test]
    fn a_grant_is_either_used_or_released_whichever_comes_first() {
        let swarm = Swarm::with_spare();
        let mut table = Table::default();
        table.leave();

        let mut used_first = table.clone();
        swarm.start(&mut used_first, 1).unwrap();
        assert!(!swarm.releases_grant(&mut used_first));

        assert!(swarm.releases_grant(&mut table));
        let refused = swarm.start(&mut table, 1).unwrap_err();
        assert_eq!(refused.kind, RequestErrorKind::Unavailable);
        assert!(table.is_empty());
    }

    #[test]
    fn a_removed_entry_cannot_affect_its_successor_with_the_same_id() {
        let swarm = Swarm::with_spare();
        let mut table = Table::default();
        let former = swarm.start(&mut table, 1).unwrap();
        table.remove(&former);
        let successor = swarm.start(&mut table, 2).unwrap();

        table.begin_removal(&former);
        table.remove(&former);

        assert!(table.state(&former).is_removed);
        assert!(!table.state(&successor).is_removed);
    }

    #[test]
    fn becoming_ready_invalidates_the_confirmation_of_a_drain() {
        let swarm = Swarm::with_spare();
        let mut table = Table::default();
        let entry = swarm.start(&mut table, 1).unwrap();
        let status = |is_ready| AttachmentStatus {
            is_ready,
            ..new_status(&entry, &swarm.assignment).unwrap()
        };

        table.set_status(&entry, status(false));
        table.set_drain_confirmed(&entry, true);
        let snapshot = table.clone();

        table.set_status(&entry, status(true));
        assert!(!table.state(&entry).is_drained);
        table.set_drain_confirmed(&entry, true);
        assert!(!table.state(&entry).is_drained, "a late confirmation");
        assert!(snapshot.state(&entry).is_drained);
    }

    #[test]
    fn attachments_of_one_namespace_get_different_slots_before_their_interfaces_exist() {
        let mut table = Table::default();
        let mut slot = |netns, network| {
            let slot = &table.add(request(netns, network), None).unwrap().slot;
            format!("{} {}", slot.interface.as_ref().unwrap(), slot.dns_addr)
        };

        assert_eq!(slot(1, "front"), "eth0 127.0.0.11");
        assert_eq!(slot(1, "back"), "eth1 127.0.0.12");
        assert_eq!(slot(2, "front"), "eth0 127.0.0.11");
    }

    #[test]
    fn a_device_joins_a_network_once_unless_its_attachment_is_replaced() {
        let tap = |network| NewEntry {
            device: OpenDevice::imaginary(1, None),
            ..request(1, network)
        };

        for (first, second, replacement) in [
            (request(1, "app"), request(1, "app"), request(1, "app")),
            (tap("app"), tap("other"), tap("other")),
        ] {
            let mut table = Table::default();
            let replaces = Some(table.add(first, None).unwrap().id);
            let refused = table.add(second, None).unwrap_err();
            assert_eq!(refused.kind, RequestErrorKind::AlreadyExists);
            table
                .add(
                    NewEntry {
                        replaces,
                        ..replacement
                    },
                    None,
                )
                .unwrap();
        }
    }
}
