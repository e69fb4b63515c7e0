//! Logs each finding once when it appears and once when it is resolved.

use std::collections::BTreeMap;

use super::{Cause, Finding, Severity};

/// The findings that have been logged and are still unresolved.
#[derive(Debug, Default)]
pub struct FindingLog {
    open: BTreeMap<(Cause, String), Finding>,
}

impl FindingLog {
    /// Logs the difference between these findings and those of the last call.
    pub fn update(&mut self, findings: Vec<Finding>) {
        // The data plane logs its failures itself.
        let present: BTreeMap<_, _> = findings
            .into_iter()
            .filter(|finding| finding.cause != Cause::DataPlaneFailure)
            .map(|finding| (finding.key(), finding))
            .collect();

        for (key, finding) in &self.open {
            if !present.contains_key(key) {
                tracing::info!(cause = ?finding.cause, "resolved: {}", finding.problem);
            }
        }

        for (key, finding) in &present {
            match finding.severity {
                _ if self.open.contains_key(key) => {}
                Severity::Problem => tracing::warn!(cause = ?finding.cause, "{finding}"),
                Severity::Note => tracing::info!(cause = ?finding.cause, "{finding}"),
            }
        }

        self.open = present;
    }
}
