//! Runs the real passes against the [`Model`], and injects faults between the two.

use std::collections::BTreeMap;
use std::future::pending;
use std::time::Duration;

use axum::http::StatusCode;
use futures_util::FutureExt as _;

use super::model::{Change, Model, refused};
use crate::api::app::records::{Record, Request};
use crate::api::error::ApiError;
use crate::engine::attached::plan::{Action, Attached, Namespace, Observed, Pause, Phase};
use crate::engine::attached::reconcile::{Host, Next, reconcile};

/// What happens at one observation, action or write of the record.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Fault {
    /// The daemon is killed in the middle of it, and the next one starts.
    Crash,
    Refuse,
    LoseAnswer,
    /// There is no answer, and the engine acts on the request a few seconds later.
    Delay,
    /// This happens just before it, and the event is lost.
    Outside(Change),
}

/// The rules that this design has replaced, to show that the checks notice them.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Flaw {
    CountsAttachments,
    TrustsRecordedBridges,
    NeedsAnswerToCreate,
    PrefersPauseNamespace,
    TakesDeadPauseForReboot,
    ForgetsPolicyAfterFailure,
    NeverRetries,
}

#[derive(Clone, Debug, Default)]
pub(super) struct World {
    pub(super) model: Model,
    pub(super) flaw: Option<Flaw>,
    /// By the number of the call at which they happen.
    pub(super) faults: BTreeMap<usize, Fault>,
    pub(super) calls: usize,
    pub(super) actions: Vec<Action>,
    /// The worker's record, if there is a worker.
    pub(super) record: Option<Record>,
    pub(super) saved: Option<Record>,
    /// The number of runs when the user last stopped the container, until the user starts it.
    pub(super) stopped_at: Option<u32>,
    /// Whether the engine has refused a start for a reason of its own since its last restart.
    pub(super) has_given_up: bool,
    has_forgotten_policy: bool,
    is_retrying: bool,
    last_seen: Option<Observed>,
    unchanged_for: Duration,
    delayed: Vec<(Record, Action)>,
}

impl World {
    pub(super) fn new(model: Model) -> Self {
        Self {
            model,
            ..Self::default()
        }
    }

    /// Runs one pass, and returns its answer unless the daemon has crashed.
    pub(super) fn pass(
        &mut self,
        request: Option<Request>,
        is_urgent: bool,
    ) -> Option<Result<(), ApiError>> {
        let mut record = self.record.take()?;
        let Some(report) = reconcile(self, &mut record, request, is_urgent).now_or_never() else {
            self.record.clone_from(&self.saved);
            self.last_seen = None;
            return None;
        };

        self.record = (report.next != Next::Exit).then_some(record);
        self.is_retrying = match report.next {
            Next::Retry(error) => error.is_none() || self.flaw != Some(Flaw::NeverRetries),
            Next::Sleep | Next::Exit => false,
        };
        Some(report.answer)
    }

    /// Lets time pass until the worker sleeps. Without events, only the periodic comparison wakes it.
    pub(super) fn settle(&mut self) -> Result<(), &'static str> {
        for _ in 0..100 {
            let delayed = std::mem::take(&mut self.delayed);
            let is_awake = self.record.as_ref().is_some_and(|record| {
                self.is_retrying || self.last_seen != Some(self.see(&record.with_request_applied()))
            });
            if !is_awake && delayed.is_empty() {
                return Ok(());
            }

            self.unchanged_for += Duration::from_secs(5);
            if is_awake {
                self.pass(None, false);
            }
            self.model.change(Change::Retry);

            // The engine checks that the files of a new pause container exist.
            for (record, action) in delayed {
                if action != Action::CreatePause || self.saved.is_some() {
                    let _ = self.execute(&record, &action);
                }
            }
        }
        Err("the worker never sleeps")
    }

    pub(super) fn change(&mut self, change: Change) {
        if matches!(change, Change::Stop | Change::StopAll) && self.model.is_running() {
            self.stopped_at = Some(self.model.runs);
        }
        self.has_given_up &= change != Change::RestartEngine;
        self.model.change(change);
    }

    /// Whether nothing happens without our daemon.
    pub(super) fn is_alone(&self) -> bool {
        !self
            .faults
            .values()
            .any(|fault| matches!(fault, Fault::Outside(_)))
    }

    fn execute(&mut self, record: &Record, action: &Action) -> Result<(), ApiError> {
        // Of the user's own requests, the one that reaches the engine last counts.
        let is_start = matches!(record.request, Some(Request::Start | Request::Restart));
        let is_second_half =
            record.request == Some(Request::StopAndStart) && *action == Action::Resume;
        self.stopped_at
            .take_if(|_| is_second_half || (is_start && *action == Action::Forward));
        self.model.perform(record, action)
    }

    fn see(&self, record: &Record) -> Observed {
        let mut seen = self.model.observe(record);
        let (Some(flaw), Some(container)) = (self.flaw, &mut seen.container) else {
            return seen;
        };

        let count = self
            .model
            .network
            .as_ref()
            .map(|network| network.overlays.len());
        let is_idle = record.request.is_none();
        match (flaw, container.phase) {
            (Flaw::CountsAttachments, Phase::Running(namespace))
                if is_idle && count == Some(record.endpoints.len()) =>
            {
                seen.attached = Attached::To(namespace);
            }
            (Flaw::TrustsRecordedBridges, _) if is_idle => {
                seen.engine_networks = record
                    .engine_endpoints
                    .keys()
                    .map(|name| (name.clone(), true))
                    .collect();
            }
            (Flaw::NeedsAnswerToCreate, _)
                if record.container.is_empty() && !self.faults.is_empty() =>
            {
                seen.container = None;
            }
            (Flaw::PrefersPauseNamespace, Phase::Running(_)) if seen.pause == Pause::Running => {
                container.phase = Phase::Running(Namespace::OfPause);
            }
            (Flaw::TakesDeadPauseForReboot, Phase::Stopped)
                if self.stopped_at.is_some() && self.is_pause_killed() =>
            {
                container.phase = Phase::Blocked;
            }
            (Flaw::ForgetsPolicyAfterFailure, Phase::Blocked) if self.has_forgotten_policy => {
                container.phase = Phase::Stopped;
            }
            _ => {}
        }
        seen
    }

    fn is_pause_killed(&self) -> bool {
        self.faults
            .values()
            .any(|fault| *fault == Fault::Outside(Change::StopAll))
    }

    /// Returns the fault of this call, if the caller has to deal with it.
    async fn next_fault(&mut self) -> Option<Fault> {
        self.calls += 1;
        match *self.faults.get(&self.calls)? {
            Fault::Crash => pending().await,
            Fault::Outside(change) => {
                self.change(change);
                None
            }
            fault @ (Fault::Refuse | Fault::LoseAnswer | Fault::Delay) => Some(fault),
        }
    }
}

impl Host for World {
    async fn observe(&mut self, record: &Record) -> Result<(Observed, Duration), ApiError> {
        if self.next_fault().await.is_some() {
            self.unchanged_for = Duration::ZERO;
            return Err(silence());
        }

        let seen = self.see(&record.with_request_applied());
        let previous = self.last_seen.replace(seen.clone());
        if previous.is_none_or(|previous| {
            previous.container != seen.container || previous.pause != seen.pause
        }) {
            self.unchanged_for = Duration::ZERO;
        }
        Ok((seen, self.unchanged_for))
    }

    async fn perform(&mut self, record: &Record, action: &Action) -> Result<(), ApiError> {
        if record.request.is_some() {
            let saved = self.saved.as_ref().map(|saved| &saved.request);
            assert_eq!(
                saved,
                Some(&record.request),
                "a request is saved before anything is done"
            );
        }
        let record = record.with_request_applied();
        self.actions.push(action.clone());
        self.model.begin(&record, action);
        let fault = self.next_fault().await;

        let is_start = matches!(
            action,
            Action::Forward | Action::Resume | Action::Initialize
        );
        if is_start {
            self.unchanged_for = Duration::ZERO;
            self.has_given_up |= self.model.lacks_disk;
            self.has_forgotten_policy |= self.model.lacks_disk;
        }

        let is_local = matches!(
            action,
            Action::Attach(_) | Action::Detach | Action::SetWithdrawn(_) | Action::RemoveRecord
        );
        match fault {
            None => {
                self.saved.take_if(|_| *action == Action::RemoveRecord);
                self.execute(&record, action)
            }
            Some(Fault::Refuse) => Err(refused()),
            Some(Fault::Delay) => {
                self.delayed
                    .extend((!is_local).then(|| (record, action.clone())));
                Err(silence())
            }
            Some(_) => {
                let _ = self.execute(&record, action);
                Err(silence())
            }
        }
    }

    async fn save(&mut self, record: &Record) -> Result<(), ApiError> {
        if self.next_fault().await == Some(Fault::Refuse) {
            return Err(refused());
        }
        self.saved = Some(record.clone());
        self.unchanged_for = Duration::ZERO;
        Ok(())
    }
}

fn silence() -> ApiError {
    ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "no answer")
}
