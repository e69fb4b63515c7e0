//! Clients that create configs without a pause, and remember which ones were acknowledged.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use serde_json::json;
use swarm_client::api::{ApiError, Client, items, text};
use swarm_client::clock;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::error::BenchError;
use crate::managers::host::{ManagerHost, api_error};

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
    pub(super) fn start(managers: &[ManagerHost], round: u32) -> Self {
        let (acknowledged, failed, longest_pause) = Default::default();
        let written = Written {
            acknowledged,
            failed,
            longest_pause,
            last: clock::now(),
        };
        let written = Arc::new(Mutex::new(written));
        let mut tasks = JoinSet::new();
        for manager in managers {
            tasks.spawn(write(
                manager.client(),
                format!("{}.{round}", manager.name),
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
        self.written
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }
}

async fn write(client: Client, prefix: String, written: Arc<Mutex<Written>>) {
    for number in 0_u32.. {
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
pub(super) async fn read(manager: &Client) -> Result<BTreeMap<String, String>, ApiError> {
    let configs = manager.get("/configs").await?;
    let configs = items(&configs, "").iter();
    Ok(configs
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
pub(super) async fn remove_all(managers: &[ManagerHost]) -> Result<(), BenchError> {
    let Some(manager) = managers.first().map(ManagerHost::client) else {
        return Ok(());
    };

    for id in read(&manager)
        .await
        .map_err(api_error("config ls"))?
        .values()
    {
        let path = format!("/configs/{id}");
        manager
            .delete(&path)
            .await
            .map_err(api_error("config rm"))?;
    }
    Ok(())
}

const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// Between two writes of a writer.
const PAUSE: Duration = Duration::from_millis(10);
