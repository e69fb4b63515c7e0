//! Summarises the outcomes of a batch of requests.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::client::Outcome;

/// Statistics of requests.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct RequestStats {
    /// Number of requests.
    pub(crate) sent: usize,
    /// Number of answers.
    pub(crate) answered: usize,
    /// Number of failed requests.
    pub(crate) failed: usize,
    /// Number of answers from tasks that saw the client's own address.
    pub(crate) client_address_seen: usize,
    /// Number of answers by task.
    pub(crate) by_task: BTreeMap<String, usize>,
    /// Number of answers by the node that received the request.
    pub(crate) by_target: BTreeMap<String, usize>,
    /// Number of failed requests by error.
    pub(crate) errors: BTreeMap<String, usize>,
    /// Median duration in milliseconds.
    pub(crate) median_ms: f64,
    /// Longest duration in milliseconds.
    pub(crate) slowest_ms: f64,
}

impl RequestStats {
    /// Computes the statistics; `client` is the client's own address.
    pub(crate) fn new(outcomes: &[Outcome], client: &str) -> Self {
        let mut stats = Self {
            sent: outcomes.len(),
            ..Self::default()
        };

        let mut durations = Vec::new();
        for outcome in outcomes {
            if let Some(error) = &outcome.error {
                stats.failed += 1;
                *stats.errors.entry(error.clone()).or_default() += 1;
                continue;
            }

            stats.answered += 1;
            stats.client_address_seen += usize::from(outcome.client == client);
            *stats.by_task.entry(outcome.task.clone()).or_default() += 1;
            *stats.by_target.entry(outcome.target.clone()).or_default() += 1;
            durations.push(outcome.ms);
        }

        durations.sort_by(f64::total_cmp);
        let median = durations.get(durations.len() / 2);
        stats.median_ms = round(median.copied().unwrap_or_default());
        stats.slowest_ms = round(durations.last().copied().unwrap_or_default());
        stats
    }

    /// Returns the percentage of responses served by the least and by the most used task.
    pub(crate) fn min_max_share(&self) -> Option<(usize, usize)> {
        let min = self.by_task.values().min()?;
        let max = self.by_task.values().max()?;
        Some((self.share(*min), self.share(*max)))
    }

    /// Returns `count` as a rounded percentage of all responses.
    fn share(&self, count: usize) -> usize {
        (count * 100 + self.answered / 2) / self.answered.max(1)
    }

    /// Whether all requests were answered by tasks that saw the client's own address.
    pub(crate) const fn is_perfect(&self) -> bool {
        self.answered == self.sent && self.client_address_seen == self.sent
    }

    /// The errors with their counts.
    pub(crate) fn error_summary(&self) -> String {
        let errors = self
            .errors
            .iter()
            .map(|(error, count)| format!("{count} × {error}"));
        errors.collect::<Vec<_>>().join(", ")
    }
}

/// Rounds to two decimal places.
fn round(ms: f64) -> f64 {
    (ms * 100.0).round() / 100.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_and_errors_are_counted() {
        let failure = Outcome {
            target: "b".into(),
            error: Some("timed out".into()),
            ..Outcome::default()
        };
        let outcomes = [
            answer("one", 1.0, "c"),
            answer("two", 3.005, "c"),
            answer("one", 2.0, "x"),
            failure,
        ];

        let stats = RequestStats::new(&outcomes, "c");

        assert_eq!(
            (
                stats.sent,
                stats.answered,
                stats.failed,
                stats.client_address_seen
            ),
            (4, 3, 1, 2)
        );
        assert_eq!(stats.min_max_share(), Some((33, 67)));
        assert_eq!((stats.median_ms, stats.slowest_ms), (2.0, 3.01));
        assert_eq!(stats.error_summary(), "1 × timed out");
        assert!(!stats.is_perfect());
        assert!(RequestStats::new(&outcomes[..2], "c").is_perfect());
        assert_eq!(RequestStats::default().min_max_share(), None);
    }

    fn answer(task: &str, ms: f64, client: &str) -> Outcome {
        Outcome {
            target: "a".into(),
            task: task.into(),
            client: client.into(),
            ms,
            ..Outcome::default()
        }
    }
}
