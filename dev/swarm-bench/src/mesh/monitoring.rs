//! What probes, metrics and an open web page cost the daemon of a manager.
//!
//! Probes and the checks of the host cannot be turned off, so the whole load of the daemon is
//! measured, as their upper bound. Each round has a window without requests, and one with a scrape
//! and the requests of a page.

use std::io;
use std::time::Duration;

use nix::time::ClockId;
use swarm_client::api::{ApiError, Client, number, text};
use swarm_client::system_error::Context as _;
use swarm_client::{clock, out};
use swarm_demo::{Cluster, DemoError, Process, Processes};
use tokio::time::sleep;

use super::changes::pid;
use super::manager;
use crate::error::BenchError;
use crate::rows::Row;

/// Measures the first node of a swarm whose services run.
///
/// # Errors
///
/// The daemon has ended, or does not answer.
pub(super) async fn measure(cluster: &Cluster, rounds: u16) -> Result<Vec<Row>, BenchError> {
    let client = manager(cluster);

    // The daemon keeps memory that it has freed, so only the time before the first request shows
    // how much it needs without requests.
    sleep(SETTLE_TIME).await;
    let idle_memory = memory_mb(&daemon(cluster)?);

    let mut idle_cpu = Vec::new();
    let mut watched_cpu = Vec::new();
    let mut added_cpu = Vec::new();
    let mut added_memory = Vec::new();
    for round in 1..=rounds {
        let idle = cpu_percent(cluster, std::future::pending()).await?;
        let watched = cpu_percent(cluster, watch(&client)).await?;
        let memory = memory_mb(&daemon(cluster)?);
        out::stderr_line(format_args!(
            "round {round} of {rounds}   idle {idle:.2} %   watched {watched:.2} %   {memory:.1} MB"
        ));

        idle_cpu.push(idle);
        watched_cpu.push(watched);
        added_cpu.push(watched - idle);
        added_memory.push(memory - idle_memory);
    }

    let rows = [
        Row::new("monitoring/idle_cpu", idle_cpu, PERCENT),
        Row::new("monitoring/watched_cpu", watched_cpu, PERCENT),
        Row::new("monitoring/added_cpu", added_cpu, PERCENT),
        Row::new("monitoring/idle_memory", vec![idle_memory], "MB"),
        Row::new("monitoring/added_memory", added_memory, "MB"),
    ];
    Ok(rows.into_iter().flatten().collect())
}

/// The daemon's share of one core while `requests` run for [`WINDOW`].
async fn cpu_percent(
    cluster: &Cluster,
    requests: impl Future<Output = Result<(), ApiError>>,
) -> Result<f64, BenchError> {
    let daemon = daemon(cluster)?;
    let begin = clock::now();
    let before = cpu_time(&daemon)?;

    if let Ok(Err(source)) = tokio::time::timeout(WINDOW, requests).await {
        let step = "watch the swarm";
        return Err(DemoError::Api { step, source }.into());
    }

    let used = cpu_time(&daemon)? - before;
    Ok(100.0 * used.div_duration_f64(begin.elapsed()))
}

/// Scrapes the metrics once, and then behaves like a page that has just been opened.
async fn watch(client: &Client) -> Result<(), ApiError> {
    client.get("/metrics").await?;

    tokio::select! {
        failed = poll_overview(client) => failed,
        failed = poll_diagnosis(client) => failed,
    }
}

async fn poll_overview(client: &Client) -> Result<(), ApiError> {
    let mut known = String::new();
    loop {
        // The answer is empty if the known version is the present one.
        let overview = client.get(&format!("/web/overview?known={known}")).await?;
        if !overview.is_null() {
            text(&overview, "/version").clone_into(&mut known);
        }
        sleep(OVERVIEW_INTERVAL).await;
    }
}

async fn poll_diagnosis(client: &Client) -> Result<(), ApiError> {
    loop {
        let diagnosis = client.get("/web/diagnosis").await?;
        sleep(Duration::from_millis(number(&diagnosis, "/refresh_ms"))).await;
    }
}

fn daemon(cluster: &Cluster) -> Result<Process, BenchError> {
    let node = cluster.nodes.first();
    let daemon = node.and_then(|node| node.daemon(&Processes::read()));
    daemon.ok_or_else(|| BenchError::Testbed {
        report: "the manager's daemon has ended".to_owned(),
    })
}

fn cpu_time(daemon: &Process) -> Result<Duration, BenchError> {
    let time = ClockId::pid_cpu_clock_id(pid(daemon.pid))
        .and_then(ClockId::now)
        .map_err(io::Error::from)
        .context("read the CPU time")?;
    Ok(time.into())
}

#[expect(clippy::cast_precision_loss, reason = "far less than 2^52")]
fn memory_mb(daemon: &Process) -> f64 {
    daemon.resident_kib as f64 * 1024.0 / 1e6
}

/// The time between two scrapes in `contrib/prometheus`.
const WINDOW: Duration = Duration::from_secs(15);
/// As in the page's `store.js`.
const OVERVIEW_INTERVAL: Duration = Duration::from_secs(1);
/// For the work that follows the start of the last task.
const SETTLE_TIME: Duration = Duration::from_secs(10);
const PERCENT: &str = "% of a core";
