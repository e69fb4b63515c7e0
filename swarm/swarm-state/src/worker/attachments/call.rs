//! The stages of a call.
//!
//! ```text
//!   attach:    Queued ─▶ Admitting ─▶ Granting ─▶ Applying ─▶ Settling ─▶ answer
//!   set_ready: Queued ──────────────────────────▶ Applying ─▶ Settling ─▶ answer
//!   detach:    Queued ─▶ Erasing ─▶ Disconnecting ─▶ Releasing ─────────▶ answer
//!   a failure before Settling or Disconnecting ─▶ Undoing ──────────────▶ error
//! ```

use std::sync::Arc;
use std::time::Instant;

use super::attached::Attached;
use super::context::{Context, unavailable};
use super::deadlines::{
    CALL_TIMEOUT, CONFIRMATION_TIMEOUT, DATA_PLANE_TIMEOUT, INTRODUCTION_TIMEOUT, TABLES_TIMEOUT,
};
use super::granting;
use super::messages::{CallId, Wish};
use crate::{AttachRequest, RequestError};

#[derive(Debug)]
pub(super) struct Call<S> {
    pub(super) id: CallId,
    pub(super) made_at: Instant,
    pub(super) stage: Stage<S>,
    /// When the stage has begun.
    pub(super) since: Instant,
}

#[derive(Debug)]
pub(super) enum Stage<S> {
    Queued(Wish<S>),
    Admitting {
        request: Box<AttachRequest>,
        is_ready: bool,
    },
    Granting {
        new: Box<Attached<S>>,
        present: Option<Arc<Attached<S>>>,
    },
    /// `new` is wanted in place of `present`, but is not in effect until the disk and the kernel have it.
    Applying {
        new: Arc<Attached<S>>,
        present: Option<Arc<Attached<S>>>,
        /// False for a change of readiness, which needs neither a grant nor the data plane.
        is_attach: bool,
    },
    Settling {
        attached: Arc<Attached<S>>,
        is_attach: bool,
        /// Whether the driver has reported the end of its wait.
        is_settled: bool,
    },
    /// With the name or id of the network.
    Erasing(String),
    /// With the network in which the grant is awaited next, if any.
    Disconnecting(Option<String>),
    Releasing(String),
    Undoing(RequestError),
    Done(Result<Option<Arc<Attached<S>>>, RequestError>),
}

impl<S> Call<S> {
    /// The error for a call that has run out of time.
    pub(super) fn expiry(&self, now: Instant, cx: &Context<S>) -> Option<RequestError> {
        if now < self.made_at + DATA_PLANE_TIMEOUT {
            return None;
        }
        let error = cx.why_paused().or_else(|| {
            let text = "this host's disk or kernel has not finished the change in time; try again";
            (now >= self.made_at + CALL_TIMEOUT).then(|| unavailable(text))
        })?;

        match &self.stage {
            Stage::Undoing(cause) => Some(cause.clone()),
            // These have succeeded, and have deadlines of their own.
            Stage::Settling { .. } | Stage::Releasing(_) | Stage::Done(_) => None,
            Stage::Queued(_)
            | Stage::Admitting { .. }
            | Stage::Granting { .. }
            | Stage::Applying { .. }
            | Stage::Erasing(_)
            | Stage::Disconnecting(_) => Some(error),
        }
    }

    /// When a call whose outcome is decided stops waiting for the managers.
    pub(super) fn confirmation_ends(&self) -> Instant {
        (self.since + CONFIRMATION_TIMEOUT).min(self.made_at + CALL_TIMEOUT)
    }

    /// When a call that is settling stops waiting for anything.
    pub(super) fn settling_ends(&self, is_attach: bool) -> Instant {
        let limit = if is_attach {
            INTRODUCTION_TIMEOUT
        } else {
            TABLES_TIMEOUT
        };
        (self.since + limit).min(self.made_at + CALL_TIMEOUT)
    }

    /// The next time at which the call may move on without any input.
    pub(super) fn next_deadline(&self, now: Instant, cx: &Context<S>) -> Option<Instant> {
        let mut deadlines = vec![
            self.made_at + DATA_PLANE_TIMEOUT,
            self.made_at + CALL_TIMEOUT,
        ];
        deadlines.extend(cx.leader_lost_at());

        match &self.stage {
            Stage::Granting { .. } => deadlines.extend(granting::deadlines(self.since)),
            Stage::Settling { is_attach, .. } => {
                deadlines.extend([self.confirmation_ends(), self.settling_ends(*is_attach)]);
            }
            Stage::Releasing(_) | Stage::Undoing(_) => deadlines.push(self.confirmation_ends()),
            Stage::Queued(_)
            | Stage::Admitting { .. }
            | Stage::Applying { .. }
            | Stage::Erasing(_)
            | Stage::Disconnecting(_)
            | Stage::Done(_) => {}
        }
        deadlines.into_iter().filter(|time| *time > now).min()
    }
}
