//! What the commands tell the user about each object.

use std::collections::BTreeSet;

use serde::Serialize;
use swarm_node::unstable::shell;

use super::error::MigrateError;
use crate::{escape, out};

#[derive(Default, Serialize)]
pub(super) struct Report {
    pub(super) objects: Vec<Entry>,
    /// What the user has to do next.
    pub(super) steps: Vec<String>,
}

#[derive(Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub(super) struct Entry {
    pub(super) status: Status,
    pub(super) object: String,
    pub(super) detail: String,
}

/// In the order of printing, which leaves the worst on the screen.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Status {
    Present,
    Skipped,
    Changed,
    Placed,
    Differs,
    Unread,
    Missing,
    Waiting,
    Conflict,
    Refused,
    Lost,
}

impl Report {
    pub(super) fn add(&mut self, status: Status, object: &str, detail: impl ToString) {
        self.objects.push(Entry {
            status,
            object: object.to_owned(),
            detail: detail.to_string(),
        });
    }

    /// The `--skip` options for all objects whose status is at least this bad, if there are any.
    pub(super) fn skip_options(&self, threshold: Status) -> Option<String> {
        let options: BTreeSet<String> = self
            .objects
            .iter()
            .filter(|entry| entry.status >= threshold)
            .map(|entry| shell!("--skip {object}", object = entry.object).into())
            .collect();
        (!options.is_empty()).then(|| Vec::from_iter(options).join(" "))
    }

    pub(super) fn objects_with(&self, status: Status) -> impl Iterator<Item = &String> {
        self.objects
            .iter()
            .filter(move |entry| entry.status == status)
            .map(|entry| &entry.object)
    }

    /// Catches a mistyped name in an option.
    pub(super) fn check_known(&self, object: &str) -> Result<(), MigrateError> {
        if self.objects.iter().all(|entry| entry.object != object) {
            return Err(MigrateError::UnknownObject {
                object: object.to_owned(),
            });
        }
        Ok(())
    }

    /// Replaces all that is said about an object by the fact that it is skipped.
    pub(super) fn skip(&mut self, object: &str) -> Result<(), MigrateError> {
        self.check_known(object)?;
        self.objects.retain(|entry| entry.object != object);
        self.add(Status::Skipped, object, "");
        Ok(())
    }

    pub(super) fn print(&mut self, as_json: bool) {
        self.objects.sort();
        self.objects.dedup();
        if as_json {
            return out::line(serde_json::json!(self));
        }

        let mut section = None;
        for Entry {
            status,
            object,
            detail,
        } in &self.objects
        {
            if section.replace(status) != Some(status) {
                out::line(format_args!("\n{}:", status.heading()));
            }
            let separator = if detail.is_empty() { "" } else { ": " };
            out::line(escape::single_line(&format!(
                "  {object}{separator}{detail}"
            )));
        }

        if !self.steps.is_empty() {
            out::line("\nRemaining steps:");
        }
        for (number, step) in (1..).zip(&self.steps) {
            out::line(format_args!(
                "  {number}. {}",
                step.replace('\n', "\n       ")
            ));
        }
    }
}

impl Status {
    const fn heading(self) -> &'static str {
        match self {
            Self::Present => "Checked",
            Self::Skipped => "Skipped",
            Self::Changed => "Changed since their import, and left as they are",
            Self::Placed => "Kept with their data",
            Self::Differs => "Different in the new swarm",
            Self::Unread => "Could not be read",
            Self::Missing => "Still to be imported",
            Self::Waiting => "Waiting",
            Self::Conflict => "In conflict with the file",
            Self::Refused => "Refused by the new swarm",
            Self::Lost => "Would be lost",
        }
    }
}
