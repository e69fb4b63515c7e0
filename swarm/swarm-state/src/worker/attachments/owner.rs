//! The attachments of one owner, and its calls, which take effect one at a time.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use super::attached::{Attached, AttachmentSettings, has_same_settings};
use super::call::{Call, Stage};
use super::context::{Context, unavailable};
use super::deadlines::SLOW_RETRY_INTERVAL;
use super::facts::{Allowed, Facts};
use super::granting;
use super::messages::{AttachmentAction, AttachmentOutput, CallId, DataPlaneState, Wish};
use crate::{AttachRequest, RequestError, RequestErrorKind, TaskId};

#[derive(Debug)]
pub(super) struct Owner<S> {
    name: String,
    /// What is in effect: one attachment for each network. Only a call that succeeds changes this.
    pub(super) attached: Vec<Arc<Attached<S>>>,
    facts: Facts<S>,
    /// Only the first has begun.
    calls: VecDeque<Call<S>>,
    /// The step that the driver is carrying out.
    action: Option<AttachmentAction<S>>,
    /// When a disk that has failed is tried again. A call tries it at once.
    disk_retry_at: Option<Instant>,
    last_serial: u64,
}

impl<S: AttachmentSettings> Owner<S> {
    pub(super) fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            attached: Vec::new(),
            facts: Facts::default(),
            calls: VecDeque::new(),
            action: None,
            disk_retry_at: None,
            last_serial: 0,
        }
    }

    /// Takes over a record, and must get those with lower serial numbers first. Two records in one network are
    /// from a replacement that has not succeeded, so the older one stays.
    pub(super) fn adopt(&mut self, attached: &Arc<Attached<S>>) {
        let network = attached.placement.as_ref().map(|placed| &placed.network);
        if self.find(network.map_or("", String::as_str)).is_none() {
            self.attached.push(Arc::clone(attached));
        }

        self.last_serial = attached.serial;
        self.facts.saved.push(Arc::clone(attached));
        self.facts.connected.push(Arc::clone(attached));
    }

    pub(super) fn find(&self, network: &str) -> Option<&Arc<Attached<S>>> {
        self.attached
            .iter()
            .find(|attached| attached.is_in(network))
    }

    /// Every version that is wanted or of which something is left, some of them more than once.
    pub(super) fn versions(&self) -> impl Iterator<Item = &Attached<S>> {
        let existing = self.facts.saved.iter().chain(&self.facts.connected);
        let in_progress = self.action.iter().filter_map(|action| match action {
            AttachmentAction::Save(attached) | AttachmentAction::Connect(attached) => {
                Some(attached)
            }
            AttachmentAction::Admit { .. }
            | AttachmentAction::Erase(_)
            | AttachmentAction::Disconnect(_) => None,
        });
        let all = self.attached.iter().chain(existing).chain(in_progress);
        all.map(|attached| &**attached).chain(self.wished())
    }

    /// The versions for which the managers should have a grant, one for each id.
    pub(super) fn requested(&self) -> impl Iterator<Item = &Attached<S>> {
        let wished = self.wished();
        let others = self.attached.iter().map(|attached| &**attached);
        others
            .filter(move |attached| wished.is_none_or(|wished| wished.id() != attached.id()))
            .filter(|attached| !self.has_failed_successor(attached))
            .chain(wished)
            .filter(|attached| attached.needs_grant())
    }

    pub(super) fn recorded(&self) -> &[Arc<Attached<S>>] {
        &self.facts.saved
    }

    pub(super) fn is_detaching(&self) -> bool {
        matches!(self.stage(), Some(Stage::Disconnecting(Some(_))))
    }

    pub(super) fn has_calls(&self) -> bool {
        !self.calls.is_empty()
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.has_calls() && self.action.is_none() && self.versions().next().is_none()
    }

    pub(super) fn enqueue(&mut self, now: Instant, id: CallId, wish: Wish<S>) {
        self.calls.push_back(Call {
            id,
            made_at: now,
            stage: Stage::Queued(wish),
            since: now,
        });
    }

    pub(super) fn reconnect(&mut self, id: TaskId) {
        self.facts.stale.insert(id);
    }

    /// Gives up all attachments and calls.
    pub(super) fn abandon(&mut self, error: &RequestError, cx: &mut Context<S>) {
        self.attached.clear();
        for call in self.calls.drain(..) {
            cx.emit(AttachmentOutput::Answer(call.id, Err(error.clone())));
        }
    }

    pub(super) fn handle_admission(
        &mut self,
        now: Instant,
        result: Result<S, RequestError>,
        cx: &Context<S>,
    ) {
        self.action = None;

        // The call may have run out of time meanwhile.
        let Some(Stage::Admitting { request, is_ready }) = self.stage() else {
            return;
        };
        let request = request.clone();
        let is_ready = *is_ready;

        let stage = match result {
            Ok(settings) => self.plan_attach(*request, settings, is_ready, cx),
            Err(error) => Stage::Done(Err(error)),
        };
        self.enter(now, stage);
    }

    pub(super) fn handle_result(
        &mut self,
        now: Instant,
        result: Result<(), RequestError>,
        cx: &mut Context<S>,
    ) {
        let Some(action) = self.action.take() else {
            return;
        };
        self.facts.record(&action, result.is_ok());

        // An attachment that was disconnected for a replacement that has failed is back.
        if let AttachmentAction::Connect(connected) = &action
            && self
                .attached
                .iter()
                .any(|attached| Arc::ptr_eq(attached, connected))
        {
            cx.emit(AttachmentOutput::Publish(Arc::clone(connected)));
        }

        let Err(error) = result else {
            return;
        };
        let is_of_call = if let AttachmentAction::Connect(connected) = &action {
            self.wished().is_some_and(|new| new.id() == connected.id())
        } else {
            self.disk_retry_at = Some(now + SLOW_RETRY_INTERVAL);
            matches!(
                self.stage(),
                Some(Stage::Applying { .. } | Stage::Erasing(_))
            )
        };
        if is_of_call {
            self.enter(now, Stage::Undoing(error));
        }
    }

    pub(super) fn handle_settled(&mut self, id: CallId) {
        if let Some(call) = self.calls.front_mut().filter(|call| call.id == id)
            && let Stage::Settling { is_settled, .. } = &mut call.stage
        {
            *is_settled = true;
        }
    }

    /// Moves on as far as possible, and returns when to do so again if nothing else happens.
    pub(super) fn advance(&mut self, now: Instant, cx: &mut Context<S>) -> Option<Instant> {
        self.disk_retry_at.take_if(|time| *time <= now);

        loop {
            self.answer(now, cx);
            let Some(stage) = self.next_stage(now, cx) else {
                break;
            };
            self.enter(now, stage);
        }

        if self.action.is_none()
            && let Some(action) = self.next_action(now, cx)
        {
            self.start(action, cx);
        }

        let deadlines = self.calls.iter().map(|call| call.next_deadline(now, cx));
        deadlines.chain([self.disk_retry_at]).flatten().min()
    }

    /// Answers the calls that are done or have run out of time.
    fn answer(&mut self, now: Instant, cx: &mut Context<S>) {
        self.calls.retain(|call| {
            let answer = if let Stage::Done(answer) = &call.stage {
                answer.clone()
            } else if let Some(error) = call.expiry(now, cx) {
                Err(error)
            } else {
                return true;
            };
            cx.emit(AttachmentOutput::Answer(call.id, answer));
            false
        });
    }

    /// The stage that the first call can enter now.
    fn next_stage(&mut self, now: Instant, cx: &mut Context<S>) -> Option<Stage<S>> {
        let call = self.calls.front_mut()?;
        if let Stage::Granting { new, present } = &mut call.stage {
            return match granting::try_place(new, present.as_deref(), (call.since, now), cx) {
                Ok(false) => None,
                Ok(true) => Some(Stage::Applying {
                    new: Arc::new((**new).clone()),
                    present: present.take(),
                    is_attach: true,
                }),
                Err(error) => Some(Stage::Undoing(error)),
            };
        }

        // Until its wish is met, a call stays in its stage for as long as there are steps to take.
        let is_met = matches!(call.stage, Stage::Settling { .. } | Stage::Releasing(_));
        if !is_met && (self.action.is_some() || self.next_action(now, cx).is_some()) {
            return None;
        }

        let call = self.calls.front()?;
        let awaits_managers = cx.has_leader(now) && now < call.confirmation_ends();
        match &call.stage {
            Stage::Queued(wish) => self.begin(wish.clone(), cx),
            Stage::Applying { .. } => self.commit(cx),
            Stage::Settling {
                attached,
                is_attach,
                is_settled,
            } => {
                let is_complete =
                    *is_settled && (!is_attach || is_recorded(attached, awaits_managers, cx));
                if is_complete && *is_attach {
                    self.facts.introduced.insert(attached.id());
                }
                (is_complete || now >= call.settling_ends(*is_attach))
                    .then(|| Stage::Done(Ok(Some(Arc::clone(attached)))))
            }
            Stage::Erasing(network) => {
                let network = network.clone();
                self.attached.retain(|attached| !attached.is_in(&network));
                Some(Stage::Disconnecting(Some(network)))
            }
            Stage::Disconnecting(Some(network)) => Some(Stage::Releasing(network.clone())),
            // The caller may remove the network next, which fails as long as the managers consider a grant active.
            Stage::Releasing(network) if awaits_managers && self.has_active_grant(network, cx) => {
                None
            }
            Stage::Disconnecting(None) | Stage::Releasing(_) => Some(Stage::Done(Ok(None))),
            Stage::Undoing(_) if self.awaits_lost_grant(now, cx) => None,
            Stage::Undoing(error) => Some(Stage::Done(Err(error.clone()))),
            Stage::Admitting { .. } | Stage::Granting { .. } | Stage::Done(_) => None,
        }
    }

    fn begin(&mut self, wish: Wish<S>, cx: &mut Context<S>) -> Option<Stage<S>> {
        match wish {
            // Until the first pass, a namespace may hold stale interfaces, and nothing could be connected.
            Wish::Attach { .. } if cx.data_plane != DataPlaneState::Running => None,
            Wish::Attach {
                request,
                settings,
                is_ready,
            } => {
                let present = self.find(&request.network).cloned();
                self.start(AttachmentAction::Admit { settings, present }, cx);
                Some(Stage::Admitting { request, is_ready })
            }
            Wish::SetReady(network, is_ready) => Some(match self.find(&network) {
                Some(present) => Stage::Applying {
                    new: changed(present, |new| new.is_ready = is_ready),
                    present: Some(Arc::clone(present)),
                    is_attach: false,
                },
                None => Stage::Done(Err(not_attached(&self.name, &network))),
            }),
            Wish::Detach(network) => Some(Stage::Erasing(network)),
            Wish::Discard(gone) => {
                // A successor may have the same id and serial number, but then it has another device.
                self.attached.retain(|attached| {
                    !(attached.has_interface_of(&gone) && attached.settings == gone.settings)
                });
                Some(Stage::Disconnecting(None))
            }
        }
    }

    fn plan_attach(
        &mut self,
        request: AttachRequest,
        settings: S,
        is_ready: bool,
        cx: &Context<S>,
    ) -> Stage<S> {
        let present = self.find(&request.network).cloned();

        // Even a call that changes nothing goes to the data plane, so that it reports what is wrong there.
        if let Some(present) = &present
            && present.settings.can_become(&settings)
            && has_grant(present, cx)
        {
            self.reconnect(present.id());
            return Stage::Applying {
                new: changed(present, |new| new.settings = settings),
                present: Some(Arc::clone(present)),
                is_attach: true,
            };
        }

        self.last_serial += 1;
        let mut new = Attached {
            request,
            serial: self.last_serial,
            settings,
            is_ready,
            placement: None,
        };
        if !new.needs_grant() {
            return Stage::Applying {
                new: Arc::new(new),
                present,
                is_attach: true,
            };
        }

        granting::select_id(&mut new, present.as_deref(), cx);
        Stage::Granting {
            new: Box::new(new),
            present,
        }
    }

    /// Puts the first call's version into effect, now that the disk and the kernel have it.
    fn commit(&mut self, cx: &mut Context<S>) -> Option<Stage<S>> {
        let call = self.calls.front()?;
        let Stage::Applying { new, is_attach, .. } = &call.stage else {
            return None;
        };

        if *is_attach && !has_grant(new, cx) {
            let text = "the managers removed the attachment in the meantime; try again";
            return Some(Stage::Undoing(unavailable(text)));
        }

        self.attached = self.wanted().into_iter().cloned().collect();

        cx.emit(AttachmentOutput::Publish(Arc::clone(new)));
        if new.needs_grant() {
            cx.emit(AttachmentOutput::Settle {
                call: call.id,
                attached: Arc::clone(new),
                introduces: *is_attach && !self.facts.introduced.contains(&new.id()),
            });
        }
        Some(Stage::Settling {
            attached: Arc::clone(new),
            is_attach: *is_attach,
            is_settled: !new.needs_grant(),
        })
    }

    fn next_action(&self, now: Instant, cx: &Context<S>) -> Option<AttachmentAction<S>> {
        // The record goes first, or the next daemon would connect the workload again.
        if let Some(Stage::Erasing(network)) = self.stage() {
            let records = self
                .facts
                .saved
                .iter()
                .filter(|attached| attached.is_in(network));
            let record = records.max_by_key(|attached| attached.serial);
            return record.cloned().map(AttachmentAction::Erase);
        }

        let allowed = Allowed {
            disk: self.disk_retry_at.is_none()
                || matches!(self.stage(), Some(Stage::Applying { .. })),
            connecting: cx.data_plane == DataPlaneState::Running
                && !self.awaits_lost_grant(now, cx),
        };
        self.facts.next_action(&self.wanted(), allowed)
    }

    fn start(&mut self, action: AttachmentAction<S>, cx: &mut Context<S>) {
        if let AttachmentAction::Connect(attached) = &action {
            self.facts.stale.remove(&attached.id());
        }
        cx.emit(AttachmentOutput::Act(self.name.clone(), action.clone()));
        self.action = Some(action);
    }

    /// What should be on disk and in the kernel.
    fn wanted(&self) -> Vec<&Arc<Attached<S>>> {
        let mut wanted: Vec<_> = self.attached.iter().collect();
        if let Some(Stage::Applying { new, present, .. }) = self.stage() {
            wanted.retain(|attached| {
                present
                    .as_ref()
                    .is_none_or(|present| !Arc::ptr_eq(present, attached))
            });
            wanted.push(new);
        }
        wanted
    }

    /// The version that the first call is about to put into effect.
    fn wished(&self) -> Option<&Attached<S>> {
        match self.stage()? {
            Stage::Granting { new, .. } => Some(new),
            Stage::Applying { new, .. } => Some(new),
            Stage::Queued(_)
            | Stage::Admitting { .. }
            | Stage::Settling { .. }
            | Stage::Erasing(_)
            | Stage::Disconnecting(_)
            | Stage::Releasing(_)
            | Stage::Undoing(_)
            | Stage::Done(_) => None,
        }
    }

    /// Whether something is left of a replacement, which may hold the addresses that `attached` would ask for.
    fn has_failed_successor(&self, attached: &Attached<S>) -> bool {
        let network = attached.placement.as_ref().map(|placed| placed.network_id);
        self.versions().any(|other| {
            other.id() != attached.id()
                && network.is_some_and(|network| other.is_in(network.as_str()))
                && self.wished().is_none_or(|wished| wished.id() != other.id())
        })
    }

    /// Whether a replacement has failed after taking the grant of its predecessor, which is being asked for again.
    fn awaits_lost_grant(&self, now: Instant, cx: &Context<S>) -> bool {
        self.calls.front().is_some_and(|call| {
            matches!(call.stage, Stage::Undoing(_))
                && cx.has_leader(now)
                && now < call.confirmation_ends()
                && !self.attached.iter().all(|attached| has_grant(attached, cx))
        })
    }

    fn has_active_grant(&self, network: &str, cx: &Context<S>) -> bool {
        let Some(assignment) = &cx.assignment else {
            return false;
        };

        let held = cx.held.get(&self.name).into_iter().flatten();
        held.filter_map(|id| cx.grant(*id))
            .filter(|grant| grant.is_active())
            .filter_map(|grant| assignment.network(grant.interface.network_id))
            .any(|assigned| assigned.name == network || assigned.id.as_str() == network)
    }

    fn stage(&self) -> Option<&Stage<S>> {
        Some(&self.calls.front()?.stage)
    }

    fn enter(&mut self, now: Instant, stage: Stage<S>) {
        if let Some(call) = self.calls.front_mut() {
            call.stage = stage;
            call.since = now;
        }
    }
}

/// Returns the same version if `change` has no effect, which then needs no new record.
fn changed<S: AttachmentSettings>(
    present: &Arc<Attached<S>>,
    change: impl FnOnce(&mut Attached<S>),
) -> Arc<Attached<S>> {
    let mut new = Attached::clone(present);
    change(&mut new);
    if new == **present {
        Arc::clone(present)
    } else {
        Arc::new(new)
    }
}

fn has_grant<S>(attached: &Attached<S>, cx: &Context<S>) -> bool {
    !attached.needs_grant() || cx.grant(attached.id()).is_some()
}

/// Whether a daemon that restarts without a leader would find the grant, and the managers know about the host
/// ports, which they could otherwise give to a new service.
fn is_recorded<S: AttachmentSettings>(
    attached: &Attached<S>,
    awaits_managers: bool,
    cx: &Context<S>,
) -> bool {
    let Some(grant) = cx.grant(attached.id()) else {
        return true;
    };

    let saved = cx.saved_assignment.as_deref();
    saved.is_some_and(|saved| saved.attachment(grant.id).is_some())
        && (!awaits_managers || has_same_settings(&grant.report, &attached.settings.report()))
}

/// The error for a call that needs an attachment which does not exist.
pub fn not_attached(owner: &str, network: &str) -> RequestError {
    let text = format!("{owner} is no longer attached to network {network}");
    RequestError::new(RequestErrorKind::NotFound, text)
}
