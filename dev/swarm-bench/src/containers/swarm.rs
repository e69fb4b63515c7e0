//! A swarm of two machines, ours or Docker's. Both get the same requests.

use std::path::{Path, PathBuf};
use std::time::Duration;

use overlay_lab::Lab;
use serde_json::Value;
use swarm_client::api::{Client, filters};
use swarm_client::clock;
use swarm_demo::{DemoError, wait_until};
use tokio::time::sleep;

use super::machine::Machine;
use crate::error::BenchError;
use crate::json::{items, number, text};
use crate::managers::host::{api_error, init_swarm, join_swarm};

pub(crate) struct Swarm {
    pub(crate) manager: Machine,
    pub(crate) worker: Machine,
    /// The manager's API.
    pub(crate) api: Client,
    is_ours: bool,
}

impl Swarm {
    /// Creates a swarm of our daemons on node1 and node2. The parameters are those of [`Machine::start`].
    ///
    /// # Errors
    ///
    /// A daemon did not start, or a request failed.
    pub(crate) async fn ours(
        lab: &mut Lab,
        dir: &Path,
        runtimes: &Path,
        engine: &str,
        images: &[&str],
    ) -> Result<Self, BenchError> {
        let manager = Machine::start(lab, dir, 1, runtimes, engine, images).await?;
        let worker = Machine::start(lab, dir, 2, runtimes, engine, images).await?;
        let api = manager.start_daemon().await?;
        let worker_api = worker.start_daemon().await?;

        init_swarm(&api, false).await?;
        join_swarm(&worker_api, &api, manager.node.host.addr(), "Worker").await?;
        Ok(Self {
            manager,
            worker,
            api,
            is_ours: true,
        })
    }

    /// Creates a swarm of the engines themselves on node3 and node4.
    ///
    /// # Errors
    ///
    /// An engine did not start, or a request failed.
    pub(crate) async fn dockers(
        lab: &mut Lab,
        dir: &Path,
        runtimes: &Path,
        engine: &str,
        images: &[&str],
    ) -> Result<Self, BenchError> {
        let manager = Machine::start(lab, dir, 3, runtimes, engine, images).await?;
        let worker = Machine::start(lab, dir, 4, runtimes, engine, images).await?;
        let api = manager.engine.clone();

        init_swarm(&api, false).await?;
        join_swarm(&worker.engine, &api, manager.node.host.addr(), "Worker").await?;
        Ok(Self {
            manager,
            worker,
            api,
            is_ours: false,
        })
    }

    /// The socket on which a machine of this swarm serves its users.
    pub(crate) fn socket(&self, machine: &Machine) -> PathBuf {
        if self.is_ours {
            machine.node.socket()
        } else {
            machine.engine_socket()
        }
    }

    /// Creates the service [`SERVICE`]. Returns the seconds until all its tasks run.
    ///
    /// # Errors
    ///
    /// The request failed, or the tasks did not start.
    pub(super) async fn create_service(&self, spec: &Value) -> Result<f64, BenchError> {
        let begin = clock::now();
        let created = self.api.post("/services/create", spec).await;
        created.map_err(api_error("service create"))?;

        self.wait_for_tasks(spec).await?;
        Ok(begin.elapsed().as_secs_f64())
    }

    /// Changes the service, and waits until only tasks of this specification run.
    ///
    /// # Errors
    ///
    /// A request failed, or the tasks did not start.
    pub(super) async fn update_service(&self, spec: &Value) -> Result<(), BenchError> {
        // The end of the previous update changes the version.
        wait_until("service update", TIMEOUT, async || {
            let path = format!("/services/{SERVICE}");
            let service = self
                .api
                .get(&path)
                .await
                .map_err(|error| error.to_string())?;
            let path = format!(
                "{path}/update?version={}",
                number(&service, "/Version/Index")
            );
            self.api
                .post(&path, spec)
                .await
                .map_err(|error| error.to_string())
        })
        .await?;
        self.wait_for_tasks(spec).await
    }

    /// Removes the service, and waits until its containers are gone.
    ///
    /// # Errors
    ///
    /// The request failed, or containers stay.
    pub(super) async fn remove_service(&self) -> Result<(), BenchError> {
        let removed = self.api.delete(&format!("/services/{SERVICE}")).await;
        removed.map_err(api_error("service rm"))?;

        wait_until("the containers are removed", TIMEOUT, async || {
            sleep(PAUSE).await;
            self.manager.check_empty().await?;
            self.worker.check_empty().await
        })
        .await?;
        Ok(())
    }

    async fn wait_for_tasks(&self, spec: &Value) -> Result<(), BenchError> {
        let path = format!("/tasks?{}", filters(&[("service", SERVICE)]));
        let begin = clock::now();
        loop {
            let tasks = self.api.get(&path).await.map_err(api_error("service ps"))?;
            let tasks = items(&tasks, "");
            if all_run(spec, tasks) {
                return Ok(());
            }

            let errors = tasks.iter().map(|task| text(task, "/Status/Err"));
            if begin.elapsed() > TIMEOUT {
                return Err(BenchError::Swarm(DemoError::StepTimeout {
                    step: "all tasks run",
                    seconds: TIMEOUT.as_secs(),
                    reason: errors.max().unwrap_or_default().to_owned(),
                }));
            }

            // Long lists take time from the engines. This adds at most 2 % to a measurement.
            sleep(POLL_INTERVAL.max(begin.elapsed() / 50)).await;
        }
    }
}

/// Whether all replicas run, and no task of an earlier update.
fn all_run(spec: &Value, tasks: &[Value]) -> bool {
    let update = number(spec, "/TaskTemplate/ForceUpdate");
    let mut count = 0;
    for task in tasks {
        if text(task, "/Status/State") != "running" {
            continue;
        }
        if number(task, "/Spec/ForceUpdate") != update {
            return false;
        }
        count += 1;
    }
    count == number(spec, "/Mode/Replicated/Replicas")
}

/// The name of the only service.
pub(super) const SERVICE: &str = "bench";

const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Time in which the daemons finish their work before the next measurement.
const PAUSE: Duration = Duration::from_millis(500);
const TIMEOUT: Duration = Duration::from_secs(300);
