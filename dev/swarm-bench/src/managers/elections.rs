//! The time without a leader.

use std::path::Path;
use std::time::Duration;

use overlay_lab::Lab;
use swarm_client::api::Client;
use swarm_client::system_error::Context as _;
use swarm_client::{clock, out};
use swarm_demo::{DemoError, wait_until};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::host::ManagerHost;
use super::load::{Connection, post};
use crate::error::BenchError;
use crate::json::{items, text};
use crate::rows::{Row, format_number};

/// Kills the leader of three managers `count` times, and as often after its link was cut.
///
/// # Errors
///
/// A daemon did not start, or there was no new leader.
pub(super) async fn measure(dir: &Path, count: u32) -> Result<Vec<Row>, BenchError> {
    let mut lab = Lab::new().map_err(DemoError::from)?;
    let mut managers = Vec::new();
    for number in 3..6 {
        managers.push(ManagerHost::start(&mut lab, dir, number).await?);
    }
    if let [first, others @ ..] = managers.as_slice() {
        first.init_swarm().await?;
        for other in others {
            other.join_swarm(first).await?;
        }
    }

    let mut killed = Vec::new();
    let mut silent = Vec::new();
    for number in 1..=count * 2 {
        let Some(any) = managers.first() else { break };
        let leader = wait_for_leader(&any.client()).await?;
        managers.sort_by_key(|manager| manager.name != leader);

        // The leader dies at any time between two heartbeats.
        sleep(PAUSE + HEARTBEAT_INTERVAL * (number * 37 % 101) / 101).await;
        let [leader, other, ..] = managers.as_mut_slice() else {
            break;
        };
        let is_silent = number % 2 == 0;
        let begin = clock::now();
        if is_silent {
            lab.disconnect(&leader.name).map_err(DemoError::from)?;
        }
        leader.kill_daemon();
        first_write(&other.socket(), number).await?;
        let time = begin.elapsed().as_secs_f64() * 1e3;
        if is_silent { &mut silent } else { &mut killed }.push(time);
        if is_silent {
            leader.reboot(&mut lab).context("reboot a host")?;
        }
        leader.start_daemon()?;
        out::stderr_line(format_args!(
            "election {number} of {}   {} ms",
            count * 2,
            format_number(time)
        ));
        managers.rotate_left(1);
    }
    Ok([rows("election", killed), rows("election/silent", silent)]
        .into_iter()
        .flatten()
        .flatten()
        .collect())
}

fn rows(name: &str, mut times: Vec<f64>) -> [Option<Row>; 2] {
    times.sort_by(f64::total_cmp);
    let p99 = times.get(times.len().saturating_mul(99) / 100).copied();
    [
        Row::new(name, times, "ms"),
        Row::new(format!("{name}/p99"), p99.into_iter().collect(), "ms"),
    ]
}

/// Returns the name of the leader when all managers are reachable.
pub(crate) async fn wait_for_leader(client: &Client) -> Result<String, BenchError> {
    let (leader, _) = wait_until("all managers are reachable", REJOIN_TIMEOUT, async || {
        let nodes = client
            .get("/nodes")
            .await
            .map_err(|error| error.to_string())?;
        let nodes = items(&nodes, "");
        let reachable = nodes
            .iter()
            .filter(|node| {
                text(node, "/ManagerStatus/Reachability") == "reachable"
                    && text(node, "/Status/State") == "ready"
            })
            .count();
        let leader = nodes
            .iter()
            .find(|node| node.pointer("/ManagerStatus/Leader") == Some(&true.into()));
        match leader {
            Some(leader) if reachable == 3 => Ok(text(leader, "/Description/Hostname").to_owned()),
            _ => Err(format!("{reachable} of 3")),
        }
    })
    .await?;
    Ok(leader)
}

/// Tries to write until one attempt has succeeded, with a resolution of 10 ms or 2 %.
pub(crate) async fn first_write(socket: &Path, election: u32) -> Result<(), BenchError> {
    let begin = clock::now();
    let mut attempts = JoinSet::new();
    let written = timeout(REJOIN_TIMEOUT, async {
        for attempt in 0.. {
            let body = format!(r#"{{"Name":"election{election}.{attempt}","Data":"eA=="}}"#);
            let socket = socket.to_owned();
            let request = post("/v1.41/configs/create", &body);
            attempts
                .spawn(async move { Connection::open(&socket).await?.exchange(&request).await });

            sleep(ATTEMPT_INTERVAL.max(begin.elapsed() / 50)).await;
            while let Some(finished) = attempts.try_join_next() {
                if matches!(finished, Ok(Ok(()))) {
                    return;
                }
            }
        }
    });
    let seconds = REJOIN_TIMEOUT.as_secs();
    written.await.map_err(|_| BenchError::Timeout {
        action: "the election".to_owned(),
        seconds,
    })?;
    Ok(())
}

const ATTEMPT_INTERVAL: Duration = Duration::from_millis(10);
/// Time between the return of a manager and the next failure.
const PAUSE: Duration = Duration::from_millis(500);
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(200);
const REJOIN_TIMEOUT: Duration = Duration::from_secs(120);
