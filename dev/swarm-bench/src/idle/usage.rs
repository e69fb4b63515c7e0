//! What a machine consumes, summed over all of its processes.

use std::fs;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use swarm_client::clock;
use swarm_client::system_error::Context as _;
use swarm_demo::Processes;
use test_cluster::SubprocessNode;

use crate::error::BenchError;
use crate::process::{cpu_seconds, read_proc};

/// The counters of a machine. All but `cpu_seconds` are in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usage {
    pub(super) traffic: f64,
    pub(super) cpu_seconds: f64,
    pub(super) written: f64,
    /// Only private memory, because the machines share their executables.
    pub(super) memory: f64,
    /// The part of `memory` that belongs to pause containers.
    pub(super) pause_memory: f64,
    /// The part that belongs to our daemon.
    pub(super) daemon_memory: f64,
}

/// Counts the calls with which our daemon flushes a disk. This slows the daemon down.
pub(super) struct FsyncCounter {
    strace: Child,
    output: PathBuf,
    start: Instant,
}

impl Usage {
    pub(super) fn read(node: &SubprocessNode) -> Result<Self, BenchError> {
        let mut usage = Self::default();
        for counter in ["rx_bytes", "tx_bytes"] {
            let path = node.path("/sys/class/net/eth1/statistics").join(counter);
            let text = fs::read_to_string(path).context("read the counters of an uplink")?;
            usage.traffic += number_after(&text, "");
        }

        for process in Processes::read().tree(node.init_pid()) {
            let status = read_proc(process.pid, "status");
            usage.cpu_seconds += cpu_seconds(process.pid);
            usage.written += number_after(&read_proc(process.pid, "io"), "write_bytes:");
            usage.memory += private_memory(&status);

            if read_proc(process.pid, "cmdline").contains("\0task-pause\0") {
                usage.pause_memory += private_memory(&status);
            } else if process.subcommand == "daemon" {
                usage.daemon_memory += private_memory(&status);
            }
        }
        Ok(usage)
    }

    /// Turns the counters into rates per second. Memory stays as it is.
    pub(super) fn rates_since(self, before: Self, elapsed: Duration) -> Self {
        let seconds = elapsed.as_secs_f64();
        Self {
            traffic: (self.traffic - before.traffic) / seconds,
            cpu_seconds: (self.cpu_seconds - before.cpu_seconds) / seconds,
            written: (self.written - before.written) / seconds,
            ..self
        }
    }
}

impl FsyncCounter {
    pub(super) fn start(node: &SubprocessNode) -> Result<Self, BenchError> {
        let processes = Processes::read();
        let daemon = processes
            .tree(node.init_pid())
            .into_iter()
            .find(|process| process.subcommand == "daemon")
            .ok_or_else(|| BenchError::program("swarm-bin", node.log()))?;

        let output = node.dir.join("fsyncs");
        let strace = Command::new("strace")
            .args(["-f", "-qq", "-e", "trace=fsync,fdatasync"])
            .args(["-p", &daemon.pid.to_string(), "-o"])
            .arg(&output)
            .spawn()
            .context("start strace")?;
        Ok(Self {
            strace,
            output,
            start: clock::now(),
        })
    }

    /// Returns the calls per second.
    pub(super) fn finish(mut self) -> Result<f64, BenchError> {
        if let Some(status) = self.strace.try_wait().context("wait for strace")? {
            return Err(BenchError::program("strace", status));
        }
        self.strace.kill().context("stop strace")?;
        self.strace.wait().context("wait for strace")?;

        let calls = fs::read_to_string(&self.output).context("read the output of strace")?;
        Ok(calls.matches("sync(").count() as f64 / self.start.elapsed().as_secs_f64())
    }
}

fn private_memory(status: &str) -> f64 {
    number_after(status, "RssAnon:") * 1024.0
}

fn number_after(text: &str, label: &str) -> f64 {
    text.lines()
        .find_map(|line| {
            line.strip_prefix(label)?
                .split_whitespace()
                .next()?
                .parse()
                .ok()
        })
        .unwrap_or_default()
}
