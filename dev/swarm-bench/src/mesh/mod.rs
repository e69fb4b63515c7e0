//! `swarm-bench mesh`: what many published services cost. It measures the time until all nodes have
//! applied a change (changes), the load of watched daemons (monitoring), and the conntrack table
//! under a stream of new connections (soak). `swarm-bench dataplane` measures the mesh's speed.

mod changes;
mod monitoring;
mod soak;

use std::path::Path;
use std::time::Duration;

use serde_json::json;
use swarm_client::api::Client;
use swarm_client::system_error::Context as _;
use swarm_client::{clock, out};
use swarm_demo::{Cluster, DemoError, Scenario, wait_until};

use crate::error::BenchError;
use crate::json::{items, text};
use crate::rows::Row;
use crate::swarms::{SwarmReport, run_with_swarms};

/// Measures the time until all nodes have applied a change of a published service; needs root
///
/// Starts a swarm of three nodes in network namespaces of this computer. For the speed of the
/// routing mesh, run `swarm-bench dataplane --only docker_mesh,swarm_mesh`.
#[derive(Clone, Copy, Debug, clap::Args)]
#[command(after_help = "\
Rows:
  change/all_nodes       from the end of a task's program until the kernels of all nodes have the new rules; at most 5 s
  change/daemon_cpu      CPU time of one daemon for that, average of the nodes, without its idle load
  monitoring/…           with --monitoring: CPU time and memory of the daemons, idle and watched by Prometheus and a page
  soak/…                 with --soak: the rate, lost first packets, and the size of the ingress node's conntrack table

Examples:
  swarm-bench mesh                                   1,000 published services; takes about 4 minutes
  swarm-bench mesh --services 10 --changes 5
  swarm-bench mesh --services 100 --overlay          changes of virtual IPs; the goal is for published ports
  swarm-bench mesh --services 60 --changes 0 --monitoring 8
  swarm-bench mesh --services 0 --changes 0 --soak 3600")]
pub(crate) struct MeshArgs {
    /// Number of changes
    #[arg(long, default_value_t = 20)]
    changes: u16,
    /// Number of published services, with one task each; more than the number of changes
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u16).range(0..=10_000))]
    services: u16,
    /// Also attaches the services to one overlay network: then a change reaches the virtual IPs in
    /// the namespaces of all tasks
    #[arg(long)]
    overlay: bool,
    /// Measures the cost of probes, metrics and an open web page; each round takes 30 s
    #[arg(long, default_value_t = 0, value_name = "ROUNDS")]
    monitoring: u16,
    /// At the end, opens 10,000 connections per second for this time; fails if one of them does
    #[arg(long, default_value_t = 0, value_name = "SECONDS", value_parser = clap::value_parser!(u16).range(0..=3600))]
    soak: u16,
}

impl MeshArgs {
    /// Runs the benchmark and prints the report.
    ///
    /// # Errors
    ///
    /// The swarm did not start, or a measurement failed.
    pub(crate) fn run(self, dir: &Path, json: bool) -> Result<(), BenchError> {
        let rows = run_with_swarms(dir, self.measure(dir))?;

        let Self {
            changes,
            services,
            overlay,
            monitoring,
            soak,
        } = self;
        let parameters = vec![
            ("changes", changes.into()),
            ("services", services.into()),
            ("overlay", overlay.into()),
            ("monitoring", monitoring.into()),
            ("soak", soak.into()),
        ];
        let report = SwarmReport {
            benchmark: "mesh",
            parameters,
            rows,
        };
        out::line(report.render(json));
        Ok(())
    }

    async fn measure(self, dir: &Path) -> Result<Vec<Row>, BenchError> {
        let Self {
            changes,
            services,
            overlay,
            monitoring,
            soak,
        } = self;
        let cluster = Cluster::start(dir, NODES, None)?;

        // The ingress network needs two addresses for each service.
        let prefix_len = if services <= 2000 { 20 } else { 17 };
        Scenario::new(0).create_swarm(&cluster, prefix_len).await?;

        let networks = if overlay { &[NETWORK][..] } else { &[] };
        if overlay {
            let body = json!({"Name": NETWORK, "Driver": "overlay", "IPAM": {"Config": [{"Subnet": "10.200.0.0/16"}]}});
            let created = manager(&cluster).post("/networks/create", &body).await;
            created.map_err(|source| DemoError::Api {
                step: "network create",
                source,
            })?;
        }

        let begin = clock::now();
        for number in 0..services {
            create_service(
                &cluster,
                &format!("service{number}"),
                FIRST_PORT + number,
                &[],
                networks,
            )
            .await?;
        }
        wait_for_tasks(&cluster, services.into()).await?;
        let started = begin.elapsed().as_secs_f64();
        out::stderr_line(format_args!(
            "{services} published services started in {started:.1} s"
        ));

        let mut rows = Vec::new();
        if monitoring > 0 {
            rows.extend(monitoring::measure(&cluster, monitoring).await?);
        }
        if changes > 0 {
            rows.extend(changes::measure(&cluster, changes, overlay)?);
        }
        if soak > 0 {
            rows.extend(soak::measure(&cluster, soak).await?);
        }
        Ok(rows)
    }
}

/// Creates a service whose task answers requests on `port`, which is also its published port.
async fn create_service(
    cluster: &Cluster,
    name: &str,
    port: u16,
    constraints: &[&str],
    networks: &[&str],
) -> Result<(), BenchError> {
    // The daemon may be another executable, so the task needs this program's path. It runs as root
    // because other users may not reach that path.
    let program = std::env::current_exe().context("find this program")?;
    let image = format!("host://{}", program.display());
    let address = format!("0.0.0.0:{port}");

    let body = json!({
        "Name": name,
        "TaskTemplate": {
            "ContainerSpec": {
                "Image": image, "User": "root", "Args": ["bench-load", "answer", address],
            },
            "Networks": networks.iter().map(|name| json!({"Target": name})).collect::<Vec<_>>(),
            "Placement": {"Constraints": constraints},
            "RestartPolicy": {"Condition": "none"},
        },
        "Mode": {"Replicated": {"Replicas": 1}},
        "EndpointSpec": {"Mode": "vip", "Ports": [{
            "Protocol": "tcp", "TargetPort": port, "PublishedPort": port, "PublishMode": "ingress",
        }]},
    });

    let created = manager(cluster).post("/services/create", &body).await;
    created.map(drop).map_err(|source| {
        DemoError::Api {
            step: "service create",
            source,
        }
        .into()
    })
}

/// Waits until this number of tasks run.
async fn wait_for_tasks(cluster: &Cluster, count: usize) -> Result<(), BenchError> {
    let manager = manager(cluster);
    wait_until("all tasks run", TASKS_TIMEOUT, async || {
        let tasks = manager
            .get("/tasks")
            .await
            .map_err(|error| error.to_string())?;
        let states = items(&tasks, "")
            .iter()
            .map(|task| text(task, "/Status/State"));
        let running = states.filter(|state| *state == "running").count();
        if running == count {
            Ok(())
        } else {
            Err(format!("{running} of {count} run"))
        }
    })
    .await?;
    Ok(())
}

/// A client of the first node's daemon.
fn manager(cluster: &Cluster) -> Client {
    Client::new(
        cluster
            .nodes
            .first()
            .unwrap_or(&cluster.client)
            .node
            .docker_host(),
    )
}

const NODES: u8 = 3;
const NETWORK: &str = "services";
/// Published port of the first service.
const FIRST_PORT: u16 = 10_000;
const TASKS_TIMEOUT: Duration = Duration::from_secs(900);
