//! Makes sure that a swarm is measured with its fast path in use.

use axum::body::{Body, to_bytes};
use swarm_client::api::Client;
use swarm_client::system_error::Context as _;
use swarm_demo::wait_until;

use crate::error::BenchError;
use crate::managers::host::{START_TIMEOUT, api_error};
use crate::measure::{Test, TestRunner, wait_until_connected};
use crate::testbed::Testbed;

/// Whether the daemon has a fast path, and has it turned on.
pub(super) async fn is_on(node: &Client) -> Result<bool, BenchError> {
    let lines = metrics(node).await?;
    Ok(!lines.is_empty() && !lines.iter().any(|line| line.contains(r#"obstacle="off""#)))
}

/// Sends traffic until the node's fast path carries it, which begins once its probes have passed.
///
/// # Errors
///
/// It does not. The error has the metrics, which name the obstacle.
pub(super) async fn wait_until_used(node: &Client, testbed: &Testbed) -> Result<(), BenchError> {
    wait_until_connected(testbed)?;
    let runner = TestRunner::new(0.005).context("choose a CPU")?;

    wait_until("the fast path is used", START_TIMEOUT, async || {
        runner
            .run(Test::TcpRr, testbed)
            .map_err(|error| error.to_string())?;
        let lines = metrics(node).await.map_err(|error| error.to_string())?;
        let sent = lines
            .iter()
            .find_map(|line| line.strip_prefix(SENT)?.trim().parse::<f64>().ok());
        match sent {
            Some(packets) if packets >= MIN_PACKETS => Ok(()),
            _ => Err(lines.join(", ")),
        }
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
/// More than probes alone can account for.
const MIN_PACKETS: f64 = 500.0;
const MAX_METRICS_LEN: usize = 1 << 24;
