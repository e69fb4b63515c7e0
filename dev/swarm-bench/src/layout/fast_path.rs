//! Makes sure that a swarm is measured with its fast path in use.

use axum::body::{Body, to_bytes};
use swarm_client::api::Client;
use swarm_client::system_error::Context as _;
use swarm_demo::wait_until;

use super::services::Route;
use crate::error::BenchError;
use crate::managers::host::{START_TIMEOUT, api_error};
use crate::measure::{Test, TestRunner, wait_until_connected};
use crate::testbed::Testbed;

/// A metric whose value shows that a daemon uses its fast path.
#[derive(Clone, Copy, Debug)]
pub(super) struct Evidence {
    metric: &'static str,
    minimum: u64,
}

impl Evidence {
    /// `None` if the fast path has no part in the route.
    pub(super) const fn for_route(route: Route) -> Option<Self> {
        let (metric, minimum) = match route {
            Route::Address | Route::Vip | Route::Mesh | Route::Uplink => (SENT, MIN_PACKETS),
            Route::Local => (LOCAL, MIN_PACKETS),
            // The build under test may be one whose fast path leaves encrypted networks alone.
            Route::Encrypted | Route::LocalEncrypted => (ACTIVE, 1),
            Route::Outside => return None,
        };
        Some(Self { metric, minimum })
    }

    /// The error has the metrics, which name the obstacle.
    pub(super) async fn check(self, node: &Client) -> Result<(), String> {
        let lines = metrics(node).await.map_err(|error| error.to_string())?;
        let value = lines
            .iter()
            .find_map(|line| line.strip_prefix(self.metric)?.trim().parse::<f64>().ok());
        match value {
            Some(value) if value >= self.minimum as f64 => Ok(()),
            _ => Err(lines.join(", ")),
        }
    }
}

/// Whether the daemon has a fast path, and has it turned on.
pub(super) async fn is_on(node: &Client) -> Result<bool, BenchError> {
    let lines = metrics(node).await?;
    Ok(!lines.is_empty() && !lines.iter().any(|line| line.contains(r#"obstacle="off""#)))
}

/// Sends traffic until `check` says that the fast path carries it, which begins once its probes have passed.
///
/// # Errors
///
/// It does not.
pub(super) async fn wait_until_used(
    testbed: &Testbed,
    check: impl AsyncFn() -> Result<(), String>,
) -> Result<(), BenchError> {
    wait_until_connected(testbed)?;
    let runner = TestRunner::new(0.005).context("choose a CPU")?;

    wait_until("the fast path is used", START_TIMEOUT, async || {
        runner
            .run(Test::TcpRr, testbed)
            .map_err(|error| error.to_string())?;
        check().await
    })
    .await?;
    Ok(())
}

/// The lines of the node's metrics that are about the fast path.
async fn metrics(node: &Client) -> Result<Vec<String>, BenchError> {
    let body = node
        .stream("/metrics")
        .await
        .map_err(api_error("metrics"))?;
    let bytes = to_bytes(Body::new(body), MAX_METRICS_LEN)
        .await
        .map_err(|error| BenchError::program("metrics", error))?;

    Ok(String::from_utf8_lossy(&bytes)
        .lines()
        .filter(|line| line.starts_with("swarm_fast_path_"))
        .map(str::to_owned)
        .collect())
}

const SENT: &str = r#"swarm_fast_path_packets_total{direction="sent"}"#;
const LOCAL: &str = r#"swarm_fast_path_packets_total{direction="local"}"#;
const ACTIVE: &str = r#"swarm_fast_path_active{obstacle="none"}"#;
/// More than probes alone can account for.
pub(super) const MIN_PACKETS: u64 = 500;
const MAX_METRICS_LEN: usize = 1 << 24;
