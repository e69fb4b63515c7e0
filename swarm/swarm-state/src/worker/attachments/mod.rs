//! A state machine without I/O for the attachments of a node.
//!
//! ```text
//!   wish ─▶ the owner's calls, one at a time ─▶ what is wanted ─▶ admit, save, connect, disconnect, erase ─▶ answer
//!                      ▲                              │
//!                      └─── assignment ◀── leader ◀───┘ requests for grants
//! ```
//!
//! The driver calls [`AttachmentSupervisor::poll_output`] after each input and at
//! [`AttachmentSupervisor::poll_timeout`]. An input costs what it changes: only the owners that it concerns are
//! looked at.

mod attached;
mod call;
mod context;
pub mod deadlines;
mod facts;
mod granting;
mod leader_sync;
mod messages;
mod owner;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

pub use self::attached::{Attached, AttachmentSettings, Placement};
use self::context::{Context, unavailable};
use self::deadlines::LEAVE_TIMEOUT;
use self::leader_sync::LeaderSync;
pub use self::messages::{
    AttachmentAction, AttachmentOutput, CallId, DataPlaneState, GrantRequest, Wish,
};
use self::owner::Owner;
pub use self::owner::not_attached;
use super::grants::Grants;
use crate::{Assignment, ListChanges, RequestError, RequestErrorKind, TaskId};

/// Decides what happens to a node's attachments, and answers every call within [`deadlines::CALL_TIMEOUT`].
///
/// An attachment's entry in the assignment is its *grant*. The attachments here are the truth, and the leader is
/// asked until the assignment matches them, so lost messages, crashes and detaching without a leader need no
/// special handling.
#[derive(Debug)]
pub struct AttachmentSupervisor<S> {
    owners: BTreeMap<String, Owner<S>>,
    /// When each owner that is waiting for something has to be looked at again.
    timers: BTreeMap<String, Instant>,
    sync: LeaderSync,
    cx: Context<S>,
    /// The call of [`leave`](Self::leave), and its deadline.
    leaving: Option<(CallId, Instant)>,
    last_call: u64,
}

/// Calls and queries.
impl<S: AttachmentSettings> AttachmentSupervisor<S> {
    /// Starts with the `records` of the previous daemon whose devices still exist. The driver describes those that
    /// are [`attached`](Self::attached) to the data plane before its first pass.
    pub fn new(now: Instant, grants: Grants, mut records: Vec<Attached<S>>) -> Self {
        let mut supervisor = Self {
            owners: BTreeMap::new(),
            timers: BTreeMap::new(),
            sync: LeaderSync::default(),
            cx: Context::new(now, grants),
            leaving: None,
            last_call: 0,
        };

        records.sort_by_key(|record| record.serial);
        for record in records.into_iter().map(Arc::new) {
            let name = &record.request.owner;
            let owner = supervisor.owners.entry(name.clone());
            owner.or_insert_with(|| Owner::new(name)).adopt(&record);
        }
        for name in Vec::from_iter(supervisor.owners.keys().cloned()) {
            supervisor.advance(now, &name);
        }
        supervisor
    }

    /// Records a wish. The wishes for one owner take effect in this order.
    pub fn call(&mut self, now: Instant, owner: &str, wish: Wish<S>) -> CallId {
        let id = self.next_call();
        self.change(now, owner, |owner, _| owner.enqueue(now, id, wish));
        id
    }

    /// Removes all attachments and gives up all grants, because the node leaves the swarm.
    pub fn leave(&mut self, now: Instant) -> CallId {
        let error = unavailable("this node is leaving the swarm");
        for name in Vec::from_iter(self.owners.keys().cloned()) {
            self.change(now, &name, |owner, cx| owner.abandon(&error, cx));
        }
        self.cx.grants.leave();
        self.sync.review_soon(now);

        let id = self.next_call();
        self.leaving = Some((id, now + LEAVE_TIMEOUT));
        id
    }

    /// The attachments that are in effect.
    pub fn attached(&self) -> impl Iterator<Item = &Arc<Attached<S>>> {
        self.owners.values().flat_map(|owner| &owner.attached)
    }

    /// The attachment of an owner in the network with this name or id.
    pub fn find(&self, owner: &str, network: &str) -> Option<&Arc<Attached<S>>> {
        self.owners.get(owner)?.find(network)
    }

    /// The attachments that are in effect, being made or being removed, some of them more than once.
    pub fn versions(&self) -> impl Iterator<Item = &Attached<S>> {
        self.owners.values().flat_map(Owner::versions)
    }

    /// The attachments that have a record, which includes those whose devices are gone until they are removed.
    pub fn recorded(&self) -> impl Iterator<Item = &Arc<Attached<S>>> {
        self.owners.values().flat_map(Owner::recorded)
    }

    /// Whether the owner's steps are for a [`Wish::Detach`].
    pub fn is_detaching(&self, owner: &str) -> bool {
        self.owners.get(owner).is_some_and(Owner::is_detaching)
    }

    /// Why the managers have last rejected an attachment.
    pub fn refusal(&self, id: TaskId) -> Option<&RequestError> {
        self.cx.refusals.get(&id)
    }

    /// The error for a call that has waited too long for the data plane. `None` if that is running.
    pub fn why_paused(&self) -> Option<RequestError> {
        self.cx.why_paused()
    }
}

/// What the driver has seen.
impl<S: AttachmentSettings> AttachmentSupervisor<S> {
    /// Sets the assignment, which the data plane must have already. `is_own` is false if this host may be a clone.
    /// Returns the ids of the node's grants that have changed.
    pub fn set_assignment(
        &mut self,
        now: Instant,
        assignment: &Arc<Assignment>,
        is_own: bool,
    ) -> Vec<TaskId> {
        self.cx.owns_assignment = is_own;
        let former = self.cx.assignment.replace(Arc::clone(assignment));
        let before = former
            .as_ref()
            .map_or(&[][..], |former| &former.attachments);
        let changes: ListChanges<TaskId, _> = ListChanges::between(before, &assignment.attachments);

        let own = |assignment: Option<&'_ Arc<Assignment>>, id| {
            let grant = assignment?.attachment(id)?;
            (grant.node_id == assignment?.node).then(|| Arc::clone(grant))
        };
        let changed = changes.changed.iter().map(|grant| grant.id);

        let mut ids = Vec::new();
        let mut owners = BTreeSet::new();
        for id in changed.chain(changes.removed) {
            let before = own(former.as_ref(), id);
            let after = own(Some(assignment), id);
            self.cx.index(before.as_deref(), after.as_deref());
            if let Some(grant) = after.or(before) {
                ids.push(id);
                owners.insert(grant.owner.clone());
                owners.extend(self.cx.users.get(&id).cloned());
                self.sync.review_soon(now);
            }
        }
        for name in owners {
            self.advance(now, &name);
        }
        ids
    }

    /// Sets the assignment that the next daemon will start with.
    pub fn set_saved_assignment(&mut self, now: Instant, assignment: Option<Arc<Assignment>>) {
        self.cx.saved_assignment = assignment;
        self.advance_waiting(now, None);
    }

    /// Sets whether there is a session with a leader.
    pub fn set_session(&mut self, now: Instant, has_session: bool) {
        if has_session == self.cx.session_lost_at.is_none() {
            return;
        }
        self.cx.session_lost_at = (!has_session).then_some(now);
        self.sync.handle_session();
        self.advance_waiting(now, None);
    }

    /// Sets the state of the data plane, which is never paused again once it runs.
    pub fn set_data_plane(&mut self, now: Instant, state: DataPlaneState) {
        if state != self.cx.data_plane {
            self.cx.data_plane = state;
            for name in Vec::from_iter(self.owners.keys().cloned()) {
                self.advance(now, &name);
            }
        }
    }

    /// Sets whether a member is out of rotation because it is not listening, which the managers are told.
    pub fn set_held_back(&mut self, id: TaskId, is_held_back: bool) {
        let Some(owner) = self.cx.users.get(&id) else {
            return;
        };

        if is_held_back {
            self.sync.held_back.insert(id);
        } else {
            self.sync.held_back.remove(&id);
        }
        self.sync.touch(owner);
    }

    /// Has an attachment connected again, because something has changed that the driver adds to its settings.
    pub fn reconnect(&mut self, now: Instant, id: TaskId) {
        if let Some(name) = self.cx.users.get(&id).cloned() {
            self.change(now, &name, |owner, _| owner.reconnect(id));
        }
    }

    /// Reports the end of an [`AttachmentAction::Admit`], with the final settings.
    pub fn handle_admission(&mut self, now: Instant, owner: &str, result: Result<S, RequestError>) {
        self.change(now, owner, |owner, cx| {
            owner.handle_admission(now, result, cx)
        });
    }

    /// Reports the end of any other [`AttachmentAction`].
    pub fn handle_result(&mut self, now: Instant, owner: &str, result: Result<(), RequestError>) {
        self.change(now, owner, |owner, cx| owner.handle_result(now, result, cx));
    }

    /// Reports the end of an [`AttachmentOutput::Settle`].
    pub fn handle_settled(&mut self, now: Instant, owner: &str, call: CallId) {
        self.change(now, owner, |owner, _| owner.handle_settled(call));
    }

    /// Reports the end of an [`AttachmentOutput::SaveVoidGrants`].
    pub fn handle_void_grants_saved(&mut self, now: Instant, has_succeeded: bool) {
        self.sync.handle_saved(now, has_succeeded, &mut self.cx);
    }

    /// Reports the end of an [`AttachmentOutput::Ask`], with the requests that the managers have rejected. `None`
    /// means that it has failed as a whole, although it may still take effect.
    pub fn handle_response(&mut self, now: Instant, refused: Option<Vec<(TaskId, RequestError)>>) {
        self.sync.handle_response(now, refused.as_deref(), |id| {
            let owner = self
                .cx
                .users
                .get(&id)
                .and_then(|name| self.owners.get(name));
            owner.is_some_and(Owner::has_calls)
        });

        for (id, error) in refused.into_iter().flatten() {
            self.handle_refusal(now, id, error);
        }
    }

    /// When [`poll_output`](Self::poll_output) has to be called if there is no input.
    pub fn poll_timeout(&self) -> Option<Instant> {
        let sync = if self.can_ask() {
            self.sync.poll_timeout()
        } else {
            None
        };
        let leaving = self.leaving.map(|(_, deadline)| deadline);
        self.timers
            .values()
            .copied()
            .chain(sync)
            .chain(leaving)
            .min()
    }

    /// Returns the next thing to do.
    pub fn poll_output(&mut self, now: Instant) -> Option<AttachmentOutput<S>> {
        if self.cx.outputs.is_empty() {
            self.advance_waiting(now, Some(now));
            if self.can_ask() {
                self.sync.send(now, &self.owners, &mut self.cx);
            }
            self.finish_leaving(now);
        }
        self.cx.outputs.pop_front()
    }
}

impl<S: AttachmentSettings> AttachmentSupervisor<S> {
    const fn next_call(&mut self) -> CallId {
        self.last_call += 1;
        CallId(self.last_call)
    }

    const fn can_ask(&self) -> bool {
        self.cx.session_lost_at.is_none() && self.cx.assignment.is_some()
    }

    fn advance(&mut self, now: Instant, owner: &str) {
        self.change(now, owner, |_, _| {});
    }

    /// Advances the owners that are waiting, or only those whose time has come by `due`.
    fn advance_waiting(&mut self, now: Instant, due: Option<Instant>) {
        let waiting = self.timers.iter();
        let waiting = waiting.filter(|(_, time)| due.is_none_or(|due| **time <= due));
        for name in Vec::from_iter(waiting.map(|(name, _)| name.clone())) {
            self.advance(now, &name);
        }
    }

    /// Every change of an owner goes through here, so that the indexes stay true.
    fn change(
        &mut self,
        now: Instant,
        name: &str,
        change: impl FnOnce(&mut Owner<S>, &mut Context<S>),
    ) {
        let owner = self.owners.entry(name.to_owned());
        let owner = owner.or_insert_with(|| Owner::new(name));
        let mut unused: BTreeSet<TaskId> = owner.versions().map(Attached::id).collect();

        change(owner, &mut self.cx);
        match owner.advance(now, &mut self.cx) {
            Some(time) => self.timers.insert(name.to_owned(), time),
            None => self.timers.remove(name),
        };

        for id in owner.versions().map(Attached::id) {
            unused.remove(&id);
            self.cx.users.entry(id).or_insert_with(|| name.to_owned());
        }
        if owner.is_empty() {
            self.owners.remove(name);
        }

        self.sync.touch(name);
        for id in unused {
            self.cx.users.remove(&id);
            self.cx.refusals.remove(&id);
            self.sync.held_back.remove(&id);

            // A workload that has started without a leader may have used the grant of another owner.
            if let Some(grant) = self.cx.grant(id) {
                self.sync.touch(&grant.owner);
            }
        }
    }

    fn handle_refusal(&mut self, now: Instant, id: TaskId, error: RequestError) {
        let Some(name) = self.cx.users.get(&id).cloned() else {
            return;
        };
        let is_new = self.cx.refusals.insert(id, error.clone()).as_ref() != Some(&error);

        let mut running = self
            .owners
            .get(&name)
            .into_iter()
            .flat_map(|owner| &owner.attached);
        if let Some(attached) = running.find(|attached| attached.id() == id).cloned() {
            // It would otherwise keep asking, and take its address back while the new owner restarts.
            let is_displaced =
                error.kind == RequestErrorKind::AlreadyExists && self.cx.grant(id).is_none();
            if is_displaced {
                self.call(now, &name, Wish::Discard(Arc::clone(&attached)));
            }
            if is_new || is_displaced {
                self.cx.emit(AttachmentOutput::Rejected {
                    attached,
                    error,
                    is_displaced,
                });
            }
        }
        self.advance(now, &name);
    }

    fn finish_leaving(&mut self, now: Instant) {
        let Some((call, deadline)) = self.leaving else {
            return;
        };

        // Without a leader the grants cannot be released, so there is no point in waiting for that.
        let assignment = self.cx.assignment.as_deref();
        let has_grants =
            assignment.is_some_and(|assignment| assignment.own_attachments().next().is_some());
        if now >= deadline || (self.owners.is_empty() && !(has_grants && self.can_ask())) {
            self.leaving = None;
            self.cx.emit(AttachmentOutput::Answer(call, Ok(None)));
        }
    }
}
