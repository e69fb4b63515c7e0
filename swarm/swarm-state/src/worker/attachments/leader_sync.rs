//! Asks the leader for the difference between the node's attachments and its assignment.
//!
//! Only the owners that something has happened to are compared at once. Spares and the limits on dormant grants
//! concern all grants, and are left to a *review* that follows once things are quiet.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::attached::{Attached, AttachmentSettings, has_same_settings};
use super::context::Context;
use super::deadlines::{
    EXPIRY_CHECK_INTERVAL, MAX_REVIEW_DELAY, REJECTED_RETRY_INTERVAL, REPORT_INTERVAL,
    RESEND_INTERVAL, RETRY_INTERVAL, REVIEW_DELAY, SLOW_RETRY_INTERVAL,
};
use super::messages::{AttachmentOutput, GrantRequest};
use super::owner::Owner;
use crate::object::AttachmentReport;
use crate::worker::grants::{GrantChange, VoidGrants};
use crate::{Assignment, AttachRequest, Id, RequestError, RequestErrorKind, TaskId};

#[derive(Debug, Default)]
pub(super) struct LeaderSync {
    /// The owners whose grants may differ from their attachments.
    touched: BTreeSet<String>,
    /// The attachments that are out of rotation because they are not listening.
    pub(super) held_back: BTreeSet<TaskId>,
    /// Whether anything has happened since the last comparison.
    is_due: bool,
    review_at: Option<Instant>,
    /// The first change that no review has seen.
    unreviewed_since: Option<Instant>,
    /// The changes that were sent recently, by grant or network.
    pauses: BTreeMap<Id, Pause>,
    /// When the first pause ends that holds up a change.
    retry_at: Option<Instant>,
    pending: Option<Pending>,
    saved_void: VoidGrants,
}

#[derive(Clone, Debug, PartialEq)]
enum Change {
    Grant(GrantChange),
    Report {
        id: TaskId,
        report: AttachmentReport,
        /// Whether more than the readiness differs, in which case `attach` waits for it.
        is_awaited: bool,
    },
}

/// The delay before one change may be sent again. A workload keeps its id when it restarts, so the delay applies only
/// to the same change of the same grant version.
#[derive(Debug)]
struct Pause {
    change: Change,
    version: Option<u64>,
    end: Instant,
}

/// What the driver is doing. Each change comes with the version of its grant.
#[derive(Debug)]
enum Pending {
    Saving(VoidGrants, Vec<(Change, Option<u64>)>),
    Asking(Vec<(Change, Option<u64>)>),
}

impl LeaderSync {
    pub(super) fn touch(&mut self, owner: &str) {
        if !self.touched.contains(owner) {
            self.touched.insert(owner.to_owned());
        }
        self.is_due = true;
    }

    /// Plans a review, after a change of the node's grants.
    pub(super) fn review_soon(&mut self, now: Instant) {
        let since = *self.unreviewed_since.get_or_insert(now);
        self.review_at = Some((now + REVIEW_DELAY).min(since + MAX_REVIEW_DELAY));
    }

    /// A new leader may not have heard what its predecessor was told.
    pub(super) fn handle_session(&mut self) {
        self.pauses.clear();
        self.is_due = true;
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        if self.pending.is_some() {
            return None;
        }
        self.review_at.into_iter().chain(self.retry_at).min()
    }

    /// Sends the most urgent request. Call this only while there is a session, because it declares grants void.
    pub(super) fn send<S: AttachmentSettings>(
        &mut self,
        now: Instant,
        owners: &BTreeMap<String, Owner<S>>,
        cx: &mut Context<S>,
    ) {
        let is_timed_out = self.poll_timeout().is_some_and(|time| time <= now);
        if self.pending.is_some() || !(self.is_due || is_timed_out) {
            return;
        }
        let Some(assignment) = cx.assignment.clone() else {
            return;
        };
        self.pauses.retain(|_, pause| pause.end > now);

        let is_review = self.review_at.is_some_and(|time| time <= now);
        if is_review {
            // The limits on dormant grants apply to all of them together.
            for grant in assignment.own_attachments() {
                if !grant.is_active() {
                    self.touch(&grant.owner);
                }
            }
        }
        self.is_due = false;

        let mut changes = self.compare_touched(now, &assignment, owners, cx);
        if is_review {
            let is_in_use = |id| cx.users.contains_key(&id);
            let spares = cx.grants.plan_spares(&assignment, is_in_use);
            changes.extend(spares.into_iter().map(Change::Grant));
        }

        let mut ready = Vec::new();
        let mut first_end = None;
        for change in changes {
            let version = change.version(&assignment);
            match self.pauses.get(&change.subject()) {
                Some(pause) if pause.holds_up(&change, version) => {
                    first_end = Some(pause.end.min(first_end.unwrap_or(pause.end)));
                }
                Some(_) | None => ready.push((change, version)),
            }
        }
        self.retry_at = first_end;

        // A review goes on until it has nothing left to send.
        if is_review && ready.is_empty() {
            self.unreviewed_since = None;
            self.review_at = Some(first_end.unwrap_or(now + EXPIRY_CHECK_INTERVAL));
        }
        self.start(most_urgent(ready), cx);
    }

    /// A failure holds up only the changes that needed the file.
    pub(super) fn handle_saved<S>(
        &mut self,
        now: Instant,
        has_succeeded: bool,
        cx: &mut Context<S>,
    ) {
        let Some(Pending::Saving(void, mut changes)) = self.pending.take() else {
            return;
        };

        // Compare again, so as not to ask for an attachment whose caller has given up meanwhile.
        self.is_due = true;
        if has_succeeded {
            self.saved_void = void;
            return;
        }
        changes.retain(|(change, _)| change.needs_saving(cx));
        for (change, version) in changes {
            self.pause(change, version, now + SLOW_RETRY_INTERVAL);
        }
    }

    /// `refused` is `None` if the request has failed as a whole. `is_awaited` tells whether a call waits for a grant.
    pub(super) fn handle_response(
        &mut self,
        now: Instant,
        refused: Option<&[(TaskId, RequestError)]>,
        is_awaited: impl Fn(TaskId) -> bool,
    ) {
        let Some(Pending::Asking(sent)) = self.pending.take() else {
            return;
        };
        self.is_due = true;

        for (change, version) in sent {
            let refusal = refused.map(|refused| {
                let mut refusals = refused.iter();
                refusals.find(|(id, _)| Id::from(*id) == change.subject())
            });
            let delay = match refusal {
                None => RETRY_INTERVAL,
                Some(Some((id, _))) if is_awaited(*id) => RETRY_INTERVAL,
                Some(Some((_, error))) if error.kind == RequestErrorKind::Unavailable => {
                    SLOW_RETRY_INTERVAL
                }
                Some(Some(_)) => REJECTED_RETRY_INTERVAL,
                Some(None) => change.resend_interval(),
            };
            self.pause(change, version, now + delay);
        }
    }

    fn compare_touched<S: AttachmentSettings>(
        &mut self,
        now: Instant,
        assignment: &Assignment,
        owners: &BTreeMap<String, Owner<S>>,
        cx: &mut Context<S>,
    ) -> Vec<Change> {
        if self.touched.is_empty() {
            return Vec::new();
        }
        let touched = self.touched.iter().filter_map(|name| owners.get(name));
        let workloads: Vec<_> = touched.flat_map(Owner::requested).collect();
        let requests: Vec<_> = workloads.iter().map(|workload| &workload.request).collect();

        let held = self.touched.iter().filter_map(|name| cx.held.get(name));
        let idle = held
            .flatten()
            .filter(|id| !cx.users.contains_key(id))
            .filter_map(|id| Some(&**assignment.attachment(*id)?));
        let grants = cx.grants.plan(now, assignment, &requests, idle);
        let changes = self.with_reports(grants, &workloads, assignment);

        let owners = changes.iter().filter_map(|change| {
            let id = TaskId::new(change.subject());
            let user = cx.users.get(&id);
            user.or_else(|| Some(&assignment.attachment(id)?.owner))
        });
        self.touched = owners.cloned().collect();
        changes
    }

    /// Adds the reports that differ from the managers' copy. Most attachments have nothing to report.
    fn with_reports<S: AttachmentSettings>(
        &self,
        grants: Vec<GrantChange>,
        workloads: &[&Attached<S>],
        assignment: &Assignment,
    ) -> Vec<Change> {
        let reports = workloads.iter().filter_map(|workload| {
            let id = workload.id();
            let grant = assignment
                .attachment(id)
                .filter(|grant| grant.is_active())?;
            let report = workload.report(self.held_back.contains(&id));

            (report != grant.report).then(|| Change::Report {
                is_awaited: !has_same_settings(&report, &grant.report),
                id,
                report,
            })
        });
        grants
            .into_iter()
            .map(Change::Grant)
            .chain(reports)
            .collect()
    }

    fn start<S>(&mut self, changes: Vec<(Change, Option<u64>)>, cx: &mut Context<S>) {
        let Some(request) = to_request(&changes) else {
            return;
        };

        // The node must have recorded that it no longer uses a grant before the leader may give its addresses
        // away. Otherwise it could start a workload on them after a restart.
        let needs_saving = changes.iter().any(|(change, _)| change.needs_saving(cx));
        if needs_saving && *cx.grants.void() != self.saved_void {
            let void = cx.grants.void().clone();
            cx.emit(AttachmentOutput::SaveVoidGrants(void.clone()));
            self.pending = Some(Pending::Saving(void, changes));
        } else {
            cx.emit(AttachmentOutput::Ask(request));
            self.pending = Some(Pending::Asking(changes));
        }
    }

    fn pause(&mut self, change: Change, version: Option<u64>, end: Instant) {
        let pause = Pause {
            change,
            version,
            end,
        };
        self.pauses.insert(pause.change.subject(), pause);
    }
}

impl Pause {
    fn holds_up(&self, change: &Change, version: Option<u64>) -> bool {
        // Whichever readiness a member reports next has to wait.
        let is_flapping = matches!(
            (&self.change, change),
            (
                Change::Report { .. },
                Change::Report {
                    is_awaited: false,
                    ..
                }
            )
        );
        self.version == version && (is_flapping || self.change == *change)
    }
}

impl Change {
    fn subject(&self) -> Id {
        match self {
            Self::Grant(GrantChange::Release(id) | GrantChange::Keep(id))
            | Self::Report { id, .. } => (*id).into(),
            Self::Grant(GrantChange::Attach(request)) => request.id.into(),
            Self::Grant(GrantChange::Spares(network, _)) => (*network).into(),
        }
    }

    /// The version of the grant that it applies to. Spares use the node's newest grant.
    fn version(&self, assignment: &Assignment) -> Option<u64> {
        if matches!(self, Self::Grant(GrantChange::Spares(..))) {
            let versions = assignment.own_attachments().map(|grant| grant.meta.version);
            return versions.max();
        }
        Some(
            assignment
                .attachment(TaskId::new(self.subject()))?
                .meta
                .version,
        )
    }

    /// Changes of equal urgency belong to the same kind of request. Stopped workloads go before new ones, which may
    /// need their names or addresses.
    const fn urgency(&self) -> u8 {
        match self {
            Self::Grant(GrantChange::Keep(_)) => 4,
            Self::Report { is_awaited, .. } if *is_awaited => 3,
            Self::Grant(GrantChange::Release(_) | GrantChange::Attach(_)) => 2,
            Self::Report { .. } => 1,
            Self::Grant(GrantChange::Spares(..)) => 0,
        }
    }

    const fn resend_interval(&self) -> Duration {
        match self {
            Self::Grant(GrantChange::Spares(..)) => SLOW_RETRY_INTERVAL,
            Self::Grant(_) => RESEND_INTERVAL,
            Self::Report { .. } => REPORT_INTERVAL,
        }
    }

    fn needs_saving<S>(&self, cx: &Context<S>) -> bool {
        matches!(self, Self::Grant(change) if cx.grants.needs_saving(change))
    }
}

/// As many of the most urgent changes as fit into one request.
fn most_urgent(mut changes: Vec<(Change, Option<u64>)>) -> Vec<(Change, Option<u64>)> {
    let highest = changes.iter().map(|(change, _)| change.urgency()).max();

    let mut items = 0;
    changes.retain(|(change, _)| Some(change.urgency()) == highest);
    changes.retain(|(change, _)| {
        items += if let Change::Grant(GrantChange::Spares(_, count)) = change {
            *count
        } else {
            1
        };
        items <= AttachRequest::MAX_PER_OPERATION
    });
    changes
}

fn to_request(changes: &[(Change, Option<u64>)]) -> Option<GrantRequest> {
    let mut detach = Vec::new();
    let mut attach = Vec::new();
    let mut dormant = Vec::new();
    let mut spares = Vec::new();
    let mut reports = Vec::new();
    for (change, _) in changes {
        match change.clone() {
            Change::Grant(GrantChange::Release(id)) => detach.push(id),
            Change::Grant(GrantChange::Attach(request)) => attach.push(*request),
            Change::Grant(GrantChange::Keep(id)) => dormant.push(id),
            Change::Grant(GrantChange::Spares(network, count)) => {
                spares.extend(std::iter::repeat_n(network, count));
            }
            Change::Report { id, report, .. } => reports.push((id, report)),
        }
    }

    Some(match changes.first()?.0 {
        Change::Grant(GrantChange::Release(_) | GrantChange::Attach(_)) => {
            GrantRequest::Update { detach, attach }
        }
        Change::Grant(GrantChange::Keep(_) | GrantChange::Spares(..)) => {
            GrantRequest::Reserve { dormant, spares }
        }
        Change::Report { .. } => GrantRequest::Report(reports),
    })
}
