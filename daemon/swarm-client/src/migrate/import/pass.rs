//! One pass over the objects of a file.

use serde::Serialize;
use swarm_node::unstable::shell;

use super::progress::Progress;
use crate::api::ApiError;
use crate::migrate::difference::difference;
use crate::migrate::error::MigrateError;
use crate::migrate::report::{Report, Status};
use crate::migrate::snapshot::Snapshot;
use crate::migrate::swarm::{ATTEMPTS, Swarm, pause};
use crate::out;

pub(super) struct Pass<'a> {
    pub(super) swarm: &'a Swarm,
    pub(super) snapshot: &'a Snapshot,
    pub(super) mode: Mode,
    pub(super) progress: Progress,
    pub(super) may_recreate: bool,
    pub(super) report: Report,
}

#[derive(Clone, Copy, Eq, PartialEq)]
pub(super) enum Mode {
    Compare,
    Apply,
    Rehearse,
}

/// How an object in the swarm relates to the one in the file.
pub(super) enum Comparison {
    Same,
    Missing,
    /// The object exists, but differs in this field.
    Different(String),
    /// The object cannot be imported yet, for this reason.
    Waiting(String),
}

impl Comparison {
    pub(super) fn of(current: &impl Serialize, wanted: &impl Serialize) -> Self {
        difference(current, wanted).map_or(Self::Same, Self::Different)
    }
}

impl Pass<'_> {
    /// Reports on an object, after creating it if it is missing and the mode allows that.
    pub(super) async fn ensure(
        &mut self,
        object: &str,
        compare: impl AsyncFn() -> Result<Comparison, MigrateError>,
        create: impl AsyncFn() -> Result<(), MigrateError>,
    ) -> Result<(), MigrateError> {
        if self.skips(object) {
            return Ok(());
        }

        let mut comparison = compare().await?;
        if self.progress.was_imported(object) {
            let (status, detail) = match comparison {
                Comparison::Same => (Status::Present, String::new()),
                Comparison::Different(field) => (Status::Changed, format!("differs in {field}")),
                Comparison::Missing | Comparison::Waiting(_) => (
                    Status::Changed,
                    format!("{} imports it again", shell!("--restore {object}", object)),
                ),
            };
            self.report.add(status, object, detail);
            return Ok(());
        }

        // A refusal can be temporary: the last request of a killed import may still be under way, or
        // a subnet may not be free yet.
        let mut refusal = None;
        for attempt in 0..ATTEMPTS {
            if self.mode == Mode::Compare || !matches!(comparison, Comparison::Missing) {
                break;
            }
            if attempt > 0 {
                pause().await;
            } else if self.mode == Mode::Apply {
                out::stderr_line(format_args!("importing {object}"));
            }

            match create().await {
                Err(MigrateError::Api(ApiError::Refused { message, .. })) => {
                    refusal = Some(message)
                }
                Err(error @ MigrateError::MissingDependency { .. }) => {
                    refusal = Some(error.to_string())
                }
                result => result?,
            }
            if self.mode == Mode::Rehearse && refusal.is_some() {
                break;
            }
            comparison = compare().await?;
        }

        let (status, detail) = match (comparison, refusal) {
            (Comparison::Same, _) => (Status::Present, String::new()),
            (Comparison::Missing, None) => (Status::Missing, String::new()),
            (Comparison::Missing, Some(reason)) => (Status::Refused, reason),
            (Comparison::Different(field), _) => (Status::Conflict, format!("differs in {field}")),
            (Comparison::Waiting(reason), _) => (Status::Waiting, reason),
        };
        if status == Status::Present && self.mode != Mode::Compare {
            self.progress.record(self.swarm, object).await?;
        }
        self.report.add(status, object, detail);
        Ok(())
    }

    /// Whether the user does without the object, which is then reported.
    pub(super) fn skips(&mut self, object: &str) -> bool {
        let is_skipped = self.snapshot.skipped.contains(object);
        if is_skipped {
            self.report.add(Status::Skipped, object, "");
        }
        is_skipped
    }
}
