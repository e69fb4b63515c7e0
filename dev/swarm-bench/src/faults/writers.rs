//! Clients that create configs without a pause, and remember which ones were acknowledged.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use serde_json::json;
use swarm_client::api::Client;
use swarm_client::clock;
use swarm_demo::wait_until;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::fault::Trial;
use super::machine::Machine;
use super::swarm::{RECOVERY_TIMEOUT, get};
use crate::error::BenchError;
use crate::json::{items, text};

/// One writer for each manager.
pub(super) struct Writers {
    tasks: JoinSet<()>,
    written: Arc<Mutex<Written>>,
}

/// What the writers have achieved.
#[derive(Clone, Debug)]
pub(super) struct Written {
    /// Names of the acknowledged configs.
    pub(super) acknowledged: Vec<String>,
    /// Requests without a positive answer. It is unknown whether they were stored.
    pub(super) failed: u32,
    /// The longest time between two acknowledged writes.
    pub(super) longest_pause: Duration,
    last: Instant,
}

impl Writers {
    pub(super) fn start(managers: &[Machine], trial: Trial) -> Self {
        let written = Arc::new(Mutex::new(Written {
            acknowledged: Vec::new(),
            failed: 0,
            longest_pause: Duration::ZERO,
            last: clock::now(),
        }));

        let mut tasks = JoinSet::new();
        for manager in managers {
            tasks.spawn(write(
                manager.client(),
                format!("{}.{}.{}", manager.name, trial.fault, trial.round),
                Arc::clone(&written),
            ));
        }
        Self { tasks, written }
    }

    /// The configs that every reader must find from now on.
    pub(super) fn acknowledged(&self) -> Vec<String> {
        self.written
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .acknowledged
            .clone()
    }

    pub(super) async fn stop(mut self) -> Written {
        self.tasks.shutdown().await;

        // The time since the last write is a pause, too.
        let mut written = self.written.lock().unwrap_or_else(PoisonError::into_inner);
        written.longest_pause = written.longest_pause.max(written.last.elapsed());
        written.clone()
    }
}

async fn write(client: Client, prefix: String, written: Arc<Mutex<Written>>) {
    for number in 0..=u32::MAX {
        let name = format!("{prefix}.{number}");
        let body = json!({"Name": name, "Data": ""});
        let answer = timeout(WRITE_TIMEOUT, client.post("/configs/create", &body)).await;
        {
            let mut written = written.lock().unwrap_or_else(PoisonError::into_inner);
            if matches!(answer, Ok(Ok(_))) {
                let now = clock::now();
                written.longest_pause = written.longest_pause.max(now - written.last);
                written.last = now;
                written.acknowledged.push(name);
            } else {
                written.failed += 1;
            }
        }
        sleep(PAUSE).await;
    }
}

/// All configs of a manager with their ids.
///
/// # Errors
///
/// The manager does not answer, or has no quorum.
pub(super) async fn read(manager: &Client) -> Result<BTreeMap<String, String>, String> {
    let configs = get(manager, "/configs").await?;
    Ok(items(&configs, "")
        .iter()
        .map(|config| {
            (
                text(config, "/Spec/Name").to_owned(),
                text(config, "/ID").to_owned(),
            )
        })
        .collect())
}

/// Removes all configs.
///
/// # Errors
///
/// A request failed.
pub(super) async fn remove_all(manager: &Client) -> Result<(), BenchError> {
    // A manager that returns from a fault may still cause an election.
    wait_until("all configs are removed", RECOVERY_TIMEOUT, async || {
        for id in read(manager).await?.values() {
            let removed = manager.delete(&format!("/configs/{id}")).await;
            removed.map_err(|error| error.to_string())?;
        }
        Ok(())
    })
    .await?;
    Ok(())
}

const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// Between two writes of a writer.
const PAUSE: Duration = Duration::from_millis(20);
