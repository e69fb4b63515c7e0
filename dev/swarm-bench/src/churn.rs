//! `swarm-bench churn`: whether memory and disk reach a level while objects come and go.

use std::cell::Cell;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use futures_util::future::try_join_all;
use overlay_lab::Lab;
use serde_json::json;
use swarm_client::api::Client;
use swarm_client::{clock, out};
use swarm_demo::{DemoError, wait_until};

use crate::error::BenchError;
use crate::managers::host::{ManagerHost, START_TIMEOUT, api_error};
use crate::nodes::services::{create_network, remove_service, run_service};
use crate::rows::Row;
use crate::swarms::{SwarmReport, run_with_swarms};
use crate::testbed::{create_netns, netns_path};

/// Creates and removes networks, services and attachments, and watches memory and disk; needs root
///
/// Each cycle creates a network, a service with a published port, and an attachment on the worker, and
/// removes them again. The log is compacted every 10,000 entries and the gossip remembers withdrawn
/// records for 10 minutes, so only a longer run can show a level.
#[derive(Clone, Copy, Debug, clap::Args)]
#[command(after_help = "\
Rows, for the manager and the worker:
  …/memory/middle, …/disk/middle   MB, sampled during the third fifth of the cycles
  …/memory/end, …/disk/end         the same during the last fifth")]
pub(crate) struct ChurnArgs {
    /// Number of cycles
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(i64::from(SAMPLES)..))]
    cycles: u32,
}

impl ChurnArgs {
    /// Runs the benchmark and prints the report.
    ///
    /// # Errors
    ///
    /// A daemon did not start, or a request failed.
    pub(crate) fn run(self, dir: &Path, json: bool) -> Result<(), BenchError> {
        let report = SwarmReport {
            benchmark: "churn",
            parameters: vec![("cycles", self.cycles.into())],
            rows: run_with_swarms(dir, self.measure(dir))?,
        };
        out::line(report.render(json));
        Ok(())
    }

    async fn measure(self, dir: &Path) -> Result<Vec<Row>, BenchError> {
        let mut lab = Lab::new().map_err(DemoError::from)?;
        let manager = ManagerHost::start(&mut lab, dir, 1).await?;
        let worker = ManagerHost::start(&mut lab, dir, 2).await?;
        manager.init_swarm().await?;
        worker.join_swarm_as(&manager, "Worker").await?;

        let apis = [manager.client(), worker.client()];
        let start = clock::now();
        let next = Cell::new(0);
        let mut samples = Vec::new();
        for sample in 1..=SAMPLES {
            let end = self.cycles / SAMPLES * sample;
            try_join_all((0..LANES).map(|_| run_cycles(&apis, &next, end))).await?;

            let sizes =
                [&manager, &worker].map(|host| [host.memory(), disk_usage(&host.dir.join("data"))]);
            let megabytes: Vec<f64> = sizes
                .as_flattened()
                .iter()
                .map(|bytes| bytes / 1e6)
                .collect();
            out::stderr_line(format_args!(
                "{end} cycles after {:.0?}: {megabytes:.1?} MB",
                start.elapsed()
            ));
            samples.push(megabytes);
        }

        let fifths: Vec<_> = samples.chunks(samples.len() / 5).collect();
        let mut rows = Vec::new();
        for (column, what) in COLUMNS.into_iter().enumerate() {
            for (fifth, when) in [(2, "middle"), (4, "end")] {
                let values = fifths
                    .get(fifth)
                    .copied()
                    .unwrap_or_default()
                    .iter()
                    .filter_map(|sample| sample.get(column).copied())
                    .collect();
                rows.extend(Row::new(format!("{what}/{when}"), values, "MB"));
            }
        }
        Ok(rows)
    }
}

/// Takes the next cycles, until `end` is reached.
async fn run_cycles(
    [manager, worker]: &[Client; 2],
    next: &Cell<u32>,
    end: u32,
) -> Result<(), BenchError> {
    while next.get() < end {
        let number = next.replace(next.get() + 1);
        let name = format!("cycle{number}");
        create_network(manager, &name).await?;

        let netns = create_netns()?;
        let device = json!({"Namespace": netns_path(&netns)});
        let attachment =
            json!({"Name": format!("a{number}"), "Owner": name, "Network": name, "Device": device});
        let attached = worker.post("/attachments", &attachment).await;
        attached.map_err(api_error("attach"))?;

        // Port 0 lets the swarm select one.
        run_service(manager, &name, &name, 1, Some(0)).await?;
        remove_service(manager, &name).await?;
        let detached = worker
            .delete(&format!("/attachments?network={name}&owner={name}"))
            .await;
        detached.map_err(api_error("detach"))?;

        wait_until("the network is removed", START_TIMEOUT, async || {
            let removed = manager.delete(&format!("/networks/{name}")).await;
            removed.map_err(|error| error.to_string())
        })
        .await?;
    }
    Ok(())
}

/// The bytes that the files below a directory occupy.
fn disk_usage(dir: &Path) -> f64 {
    let mut bytes = 0.0;
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let Ok(metadata) = entry.metadata() else {
            continue;
        };
        bytes += metadata.blocks() as f64 * 512.0;
        if metadata.is_dir() {
            bytes += disk_usage(&entry.path());
        }
    }
    bytes
}

const COLUMNS: [&str; 4] = [
    "manager/memory",
    "manager/disk",
    "worker/memory",
    "worker/disk",
];
const SAMPLES: u32 = 25;
/// Cycles that run at the same time. Most of a cycle is waiting.
const LANES: usize = 16;
