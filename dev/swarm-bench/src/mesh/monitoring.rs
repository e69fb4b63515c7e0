//! What probes, metrics and an open web page cost a daemon.
//!
//! Probes and the checks of the host cannot be turned off, so the whole load of the daemon is
//! measured, as their upper bound. Each round has a window without requests, and one with a scrape
//! and the requests of a page.

use std::io;
use std::time::Duration;

use nix::time::ClockId;
use swarm_client::api::{ApiError, Client};
use swarm_client::system_error::Context as _;
use swarm_client::{clock, out};
use swarm_demo::{Cluster, DemoError, Process, Processes};
use tokio::time::sleep;

use super::changes::pid;
use crate::error::BenchError;
use crate::json::{number, text};
use crate::rows::Row;

/// Shares of one core, in percent.
#[derive(Clone, Copy, Debug)]
struct CpuLoad {
    manager: f64,
    worker: f64,
}

/// Measures the manager and one worker of a swarm whose services run.
///
/// # Errors
///
/// A daemon has ended, or does not answer.
pub(super) async fn measure(cluster: &Cluster, rounds: u16) -> Result<Vec<Row>, BenchError> {
    // The daemon keeps memory that it has freed, so only the time before the first request shows
    // how much it needs without requests.
    sleep(SETTLE_TIME).await;
    let idle_memory = memory_mb(&daemon(cluster, MANAGER)?);

    let mut idle_cpu = Vec::new();
    let mut watched_cpu = Vec::new();
    let mut added_cpu = Vec::new();
    let mut worker_cpu = Vec::new();
    let mut added_memory = Vec::new();
    for round in 1..=rounds {
        let idle = cpu_load(cluster, std::future::pending()).await?;
        let watched = cpu_load(cluster, watch(cluster)).await?;
        let memory = memory_mb(&daemon(cluster, MANAGER)?);
        out::stderr_line(format_args!(
            "round {round} of {rounds}   idle {:.2} %   watched {:.2} %   {memory:.1} MB",
            idle.manager, watched.manager
        ));

        idle_cpu.push(idle.manager);
        watched_cpu.push(watched.manager);
        added_cpu.push(watched.manager - idle.manager);
        worker_cpu.push(watched.worker);
        added_memory.push(memory - idle_memory);
    }

    let rows = [
        Row::new("monitoring/idle_cpu", idle_cpu, PERCENT),
        Row::new("monitoring/watched_cpu", watched_cpu, PERCENT),
        Row::new("monitoring/added_cpu", added_cpu, PERCENT),
        Row::new("monitoring/worker_cpu", worker_cpu, PERCENT),
        Row::new("monitoring/idle_memory", vec![idle_memory], "MB"),
        Row::new("monitoring/added_memory", added_memory, "MB"),
    ];
    Ok(rows.into_iter().flatten().collect())
}

/// The load of the daemons while `requests` run for [`WINDOW`].
async fn cpu_load(
    cluster: &Cluster,
    requests: impl Future<Output = Result<(), ApiError>>,
) -> Result<CpuLoad, BenchError> {
    let manager = daemon(cluster, MANAGER)?;
    let worker = daemon(cluster, WORKER)?;

    let begin = clock::now();
    let manager_before = cpu_time(&manager)?;
    let worker_before = cpu_time(&worker)?;

    if let Ok(Err(source)) = tokio::time::timeout(WINDOW, requests).await {
        let step = "watch the swarm";
        return Err(DemoError::Api { step, source }.into());
    }

    let one_percent = begin.elapsed() / 100;
    Ok(CpuLoad {
        manager: (cpu_time(&manager)? - manager_before).div_duration_f64(one_percent),
        worker: (cpu_time(&worker)? - worker_before).div_duration_f64(one_percent),
    })
}

/// Scrapes each node once, and then behaves like a page that has just been opened on the manager.
async fn watch(cluster: &Cluster) -> Result<(), ApiError> {
    for node in &cluster.nodes {
        Client::new(node.node.docker_host()).get("/metrics").await?;
    }

    let client = super::manager(cluster);
    tokio::select! {
        failed = poll_overview(&client) => failed,
        failed = poll_diagnosis(&client) => failed,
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

fn daemon(cluster: &Cluster, index: usize) -> Result<Process, BenchError> {
    let node = cluster.nodes.get(index);
    let daemon = node.and_then(|node| node.daemon(&Processes::read()));
    daemon.ok_or_else(|| BenchError::Testbed {
        report: "a daemon has ended".to_owned(),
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

const MANAGER: usize = 0;
const WORKER: usize = 1;
/// The time between two scrapes in `contrib/prometheus`.
const WINDOW: Duration = Duration::from_secs(15);
/// As in the page's `store.js`.
const OVERVIEW_INTERVAL: Duration = Duration::from_secs(1);
/// For the work that follows the start of the last task.
const SETTLE_TIME: Duration = Duration::from_secs(10);
const PERCENT: &str = "% of a core";
