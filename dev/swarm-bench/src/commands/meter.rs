//! Runs operations in one swarm, and measures the CPU time that they cost its daemons.

use std::process::Stdio;
use std::time::Duration;

use swarm_demo::{Processes, wait_until};
use tokio::time::sleep;

use super::scenarios::{Action, Operation};
use crate::containers::swarm::Swarm;
use crate::error::BenchError;
use crate::managers::host::api_error;
use crate::process::{cpu_seconds, read_proc};

pub(super) struct Meter {
    swarm: Swarm,
    /// The PIDs of our daemon, dockerd and containerd on both machines.
    daemons: Vec<u32>,
}

impl Meter {
    pub(super) fn new(swarm: Swarm) -> Self {
        let processes = Processes::read();
        let mut daemons = Vec::new();
        for machine in [&swarm.manager, &swarm.worker] {
            for process in processes.tree(machine.node.init_pid()) {
                let name = read_proc(process.pid, "comm");
                if matches!(name.trim(), "dockerd" | "containerd") || process.subcommand == "daemon"
                {
                    daemons.push(process.pid);
                }
            }
        }
        Self { swarm, daemons }
    }

    /// Returns the CPU milliseconds for one request or script. The daemons must be quiet, and are left quiet.
    pub(super) async fn measure(
        &self,
        operation: &Operation,
        size: u32,
    ) -> Result<f64, BenchError> {
        if let Some(script) = operation.before {
            self.run_unmeasured(script, size).await?;
        }

        let start = self.cpu_seconds();
        let count = self.perform(&operation.action, size).await?;
        self.wait_until_quiet().await?;
        let used = self.cpu_seconds() - start;

        if let Some(script) = operation.after {
            self.run_unmeasured(script, size).await?;
        }
        Ok(used * 1e3 / f64::from(count))
    }

    /// Runs a script, and waits for the work that it causes, which would otherwise count for the next operation.
    pub(super) async fn run_unmeasured(&self, script: &str, size: u32) -> Result<(), BenchError> {
        self.run(script, size)?;
        self.wait_until_quiet().await
    }

    /// Returns how often it has performed the action.
    async fn perform(&self, action: &Action, size: u32) -> Result<u32, BenchError> {
        let api = &self.swarm.api;
        match *action {
            Action::Script(script) => {
                self.run(script, size)?;
                Ok(1)
            }
            Action::Get(path, is_correct) => {
                for _ in 0..GET_REQUESTS {
                    let response = api.get(path).await.map_err(api_error(path))?;
                    if !is_correct(&response, size.into()) {
                        let name = &self.swarm.manager.node.name;
                        let message = format!("wrong response to GET {path}: {response}");
                        return Err(BenchError::program(name, message));
                    }
                }
                Ok(GET_REQUESTS)
            }
            Action::PostEach(path, body) => {
                for _ in 0..size {
                    let response = api.post_bytes(path, body.into()).await;
                    response.map_err(api_error(path))?;
                }
                Ok(size)
            }
        }
    }

    fn run(&self, script: &str, size: u32) -> Result<(), BenchError> {
        let Swarm {
            manager, worker, ..
        } = &self.swarm;
        let mut variables = format!("export SIZE={size}");
        for (name, socket) in [
            ("DOCKER_HOST", self.swarm.socket(manager)),
            ("WORKER", self.swarm.socket(worker)),
            ("ENGINE", manager.engine_socket()),
            ("WORKER_ENGINE", worker.engine_socket()),
        ] {
            variables.push_str(&format!(" {name}=unix://{}", socket.display()));
        }

        manager.run(&[&variables, FUNCTIONS, script].join("\n"), Stdio::null())
    }

    async fn wait_until_quiet(&self) -> Result<(), BenchError> {
        wait_until("the daemons are quiet", QUIET_TIMEOUT, async || {
            let start = self.cpu_seconds();
            sleep(QUIET_TIME).await;
            let load = (self.cpu_seconds() - start) / QUIET_TIME.as_secs_f64();
            if load > QUIET_LOAD {
                return Err(format!("they use {:.0} % of a core", load * 100.0));
            }
            Ok(())
        })
        .await?;
        Ok(())
    }

    fn cpu_seconds(&self) -> f64 {
        self.daemons.iter().copied().map(cpu_seconds).sum()
    }
}

const FUNCTIONS: &str = include_str!("functions.sh");

/// A single request costs less than the idle daemons use during [`QUIET_TIME`].
const GET_REQUESTS: u32 = 50;

/// The daemons are quiet when together they use at most this share of a core during [`QUIET_TIME`].
const QUIET_LOAD: f64 = 0.03;
const QUIET_TIME: Duration = Duration::from_millis(300);
const QUIET_TIMEOUT: Duration = Duration::from_secs(60);
