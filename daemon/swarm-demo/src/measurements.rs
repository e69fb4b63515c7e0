//! The demo's measurements.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use crate::request_stats::RequestStats;

/// What the demo measured: times in seconds, memory in KiB.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Measurements {
    /// Number of nodes.
    pub(crate) nodes: usize,
    /// From the start until all daemons answer.
    pub(crate) ready_s: f64,
    /// Duration of `swarm init`, including the follow-up requests that the Docker CLI makes.
    pub(crate) init_s: f64,
    /// Duration of the slowest `swarm join`.
    pub(crate) join_s: f64,
    /// From the last join until all nodes are `Ready`.
    pub(crate) nodes_ready_s: f64,
    /// From `service create` until two tasks run.
    pub(crate) create_to_running_s: f64,
    /// From then until every node forwards requests to them.
    pub(crate) running_to_served_s: f64,
    /// Requests before the power failure.
    pub(crate) requests: RequestStats,
    /// The simulated power failure.
    pub(crate) kill: PowerFailure,
    /// Resident memory of each daemon.
    pub(crate) daemon_kib: BTreeMap<String, u64>,
    /// Resident memory of all processes on each node, counting the shared binary once.
    pub(crate) node_kib: BTreeMap<String, u64>,
    /// Duration of the demo.
    pub(crate) total_s: f64,
}

/// A power failure of one node.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct PowerFailure {
    /// Name of the node.
    pub(crate) node: String,
    /// Time until the manager reported the node as down.
    pub(crate) detected_s: f64,
    /// Time until its tasks ran on other nodes.
    pub(crate) replaced_s: f64,
    /// Number of failed requests among those sent after the manager reported the node as down.
    pub(crate) failed_after_detection: usize,
    /// Requests through the other nodes during the failure, sent at a fixed rate.
    pub(crate) requests: RequestStats,
}

impl Measurements {
    /// Returns the closing lines of the demo. The remaining measurements are only printed as JSON.
    pub(crate) fn summary(&self) -> String {
        format!(
            "Done in {:.1} s. The largest daemon was using {} of memory.\n\
             To explore a running swarm yourself, start the demo with --keep.",
            self.total_s,
            megabytes(self.daemon_kib.values().max()),
        )
    }
}

/// The duration in seconds, rounded to milliseconds.
pub(crate) fn seconds(duration: Duration) -> f64 {
    (duration.as_secs_f64() * 1000.0).round() / 1000.0
}

fn megabytes(kib: Option<&u64>) -> String {
    let tenths = kib.copied().unwrap_or_default() * 1024 / 100_000;
    format!("{}.{} MB", tenths / 10, tenths % 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_shows_the_largest_memory() {
        let measurements = Measurements {
            daemon_kib: BTreeMap::from([("master".into(), 21_000), ("node01".into(), 9_000)]),
            ..Measurements::default()
        };
        let summary = measurements.summary();
        assert!(summary.contains("21.5 MB of memory"), "{summary}");
    }

    #[test]
    fn seconds_are_rounded() {
        assert!((seconds(Duration::from_micros(1_234_567)) - 1.235).abs() < 1e-9);
    }
}
