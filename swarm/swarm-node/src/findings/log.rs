//! Writes findings to the log when they begin and when they end.

use std::collections::BTreeMap;

use super::{Cause, Finding};

/// The findings that are logged and have not ended.
#[derive(Debug, Default)]
pub(crate) struct FindingLog {
    /// By cause, because the text of a finding may contain figures that change.
    open: BTreeMap<Cause, Finding>,
}

impl FindingLog {
    /// Logs the difference between these findings and those of the last call.
    pub(crate) fn update(&mut self, findings: Vec<Finding>) {
        for finding in &findings {
            if !self.open.contains_key(&finding.cause) {
                tracing::warn!(cause = ?finding.cause, "{finding}");
            }
        }

        let present: BTreeMap<Cause, Finding> = findings
            .into_iter()
            .map(|finding| (finding.cause, finding))
            .collect();
        for (cause, finding) in &self.open {
            if !present.contains_key(cause) {
                tracing::info!(?cause, "resolved: {}", finding.problem);
            }
        }

        self.open = present;
    }
}
