//! The demo's measurements.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;
use swarm_client::table::Table;

use crate::request_stats::RequestStats;

/// What the demo measured: times in seconds, memory in KiB.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Measurements {
    /// Number of nodes.
    pub(crate) nodes: usize,
    /// From the start until all daemons answer.
    pub(crate) ready_s: f64,
    /// Duration of `swarm init`, with the requests that the docker command sends after it.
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
    /// Resident memory of all processes of each node; the shared program counts once.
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
    /// The table of measurements.
    pub(crate) fn table(&self) -> String {
        let before_failure = &self.requests;
        let during_failure = &self.kill.requests;
        let (min_share, max_share) = before_failure.min_max_share().unwrap_or_default();

        let mut table = Table::new(["MEASUREMENT", "RESULT"]);
        for (label, measured) in [
            ("all daemons ready", duration(self.ready_s)),
            ("swarm init", duration(self.init_s)),
            ("swarm join, slowest", duration(self.join_s)),
            (
                "create -> 2 tasks running",
                duration(self.create_to_running_s),
            ),
            (
                "running -> served by every node",
                duration(self.running_to_served_s),
            ),
            ("requests answered", answered(before_failure)),
            (
                "client's own address seen",
                format!(
                    "{} of {}",
                    before_failure.client_address_seen, before_failure.sent
                ),
            ),
            (
                "share of each task",
                format!("{min_share} to {max_share} %"),
            ),
            (
                "answer, median",
                format!("{:.2} ms", before_failure.median_ms),
            ),
            ("power cut -> node is Down", duration(self.kill.detected_s)),
            (
                "power cut -> tasks run elsewhere",
                duration(self.kill.replaced_s),
            ),
            ("requests answered meanwhile", answered(during_failure)),
            (
                "slowest of them",
                format!("{:.0} ms", during_failure.slowest_ms),
            ),
            (
                "failed of those sent after Down",
                self.kill.failed_after_detection.to_string(),
            ),
            (
                "memory of a daemon, largest",
                megabytes(self.daemon_kib.values().max()),
            ),
            (
                "memory of a node, largest",
                megabytes(self.node_kib.values().max()),
            ),
            ("the whole demo", duration(self.total_s)),
        ] {
            table.row([label.to_owned(), measured]);
        }
        table.render()
    }
}

/// The duration in seconds, rounded to milliseconds.
pub(crate) fn seconds(duration: Duration) -> f64 {
    (duration.as_secs_f64() * 1000.0).round() / 1000.0
}

fn duration(seconds: f64) -> String {
    format!("{seconds:.2} s")
}

fn answered(stats: &RequestStats) -> String {
    format!("{} of {}", stats.answered, stats.sent)
}

fn megabytes(kib: Option<&u64>) -> String {
    let tenths = kib.copied().unwrap_or_default() * 1024 / 100_000;
    format!("{}.{} MB", tenths / 10, tenths % 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_shows_the_largest_memory() {
        let measurements = Measurements {
            daemon_kib: BTreeMap::from([("master".into(), 21_000), ("node01".into(), 9_000)]),
            ..Measurements::default()
        };
        let table = measurements.table();
        assert!(
            table
                .lines()
                .any(|line| line.contains("memory of a daemon") && line.contains("21.5 MB")),
            "{table}"
        );
    }

    #[test]
    fn seconds_are_rounded() {
        assert!((seconds(Duration::from_micros(1_234_567)) - 1.235).abs() < 1e-9);
    }
}
