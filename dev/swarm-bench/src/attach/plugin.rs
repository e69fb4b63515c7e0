//! Calls of CNI plugins, as a runtime makes them.

use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;

use overlay_lab::Host;
use overlay_linux::netns::NetNs;
use serde_json::Value;
use swarm_client::clock;
use swarm_client::system_error::Context as _;

use crate::error::BenchError;
use crate::process::run_to_end;

/// A plugin with the configuration of one network, on one host.
pub(super) struct Plugin {
    pub(super) host: Host,
    /// Its file. The plugins that it calls are in the same directory.
    pub(super) program: PathBuf,
    pub(super) config: Value,
}

/// A network namespace with a path. Dropping it removes both, without a DEL.
pub(super) struct Container {
    pub(super) name: String,
    pub(super) netns: NetNs,
    pub(super) path: PathBuf,
}

#[derive(Clone, Copy)]
pub(super) enum Operation {
    Add,
    Del,
}

impl Plugin {
    /// Runs the plugin and returns its output.
    ///
    /// # Errors
    ///
    /// It failed.
    pub(super) fn call(
        &self,
        operation: Operation,
        container: &Container,
    ) -> Result<String, BenchError> {
        let operation = match operation {
            Operation::Add => "ADD",
            Operation::Del => "DEL",
        };
        let args = format!("IgnoreUnknown=1;K8S_POD_NAME={}", container.name);

        let mut command = Command::new(&self.program);
        command
            .env("CNI_COMMAND", operation)
            .env("CNI_CONTAINERID", &container.name)
            .env("CNI_NETNS", &container.path)
            .env("CNI_IFNAME", "eth0")
            .env("CNI_ARGS", args)
            .env("CNI_PATH", self.program.with_file_name(""));
        run_to_end(self.host.netns(), command, &self.config.to_string())
    }

    /// Returns the duration of a call in milliseconds.
    ///
    /// # Errors
    ///
    /// It failed.
    pub(super) fn time(
        &self,
        operation: Operation,
        container: &Container,
    ) -> Result<f64, BenchError> {
        let begin = clock::now();
        self.call(operation, container)?;
        Ok(begin.elapsed().as_secs_f64() * 1e3)
    }

    /// Starts a call for each container at the same time. Returns the milliseconds from then until
    /// the end of each call.
    ///
    /// # Errors
    ///
    /// One of them failed.
    pub(super) fn time_all(
        &self,
        operation: Operation,
        containers: &[Container],
    ) -> Result<Vec<f64>, BenchError> {
        // One start for all: a call that has to wait for a CPU core is late, too.
        let begin = clock::now();
        thread::scope(|scope| {
            let mut calls = Vec::new();
            for container in containers {
                calls.push(scope.spawn(move || {
                    self.call(operation, container)?;
                    Ok(begin.elapsed().as_secs_f64() * 1e3)
                }));
            }

            calls
                .into_iter()
                .map(|call| call.join().unwrap_or_else(|panic| resume_unwind(panic)))
                .collect()
        })
    }
}

impl Container {
    /// Creates a namespace and mounts it in `dir`.
    ///
    /// # Errors
    ///
    /// The kernel refused.
    pub(super) fn create(dir: &Path, name: String) -> Result<Self, BenchError> {
        let path = dir.join(&name);
        let netns = NetNs::create().context("create a network namespace")?;
        netns.pin(&path).context("mount a network namespace")?;
        Ok(Self { name, netns, path })
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        let _ = NetNs::unpin(&self.path);
    }
}
