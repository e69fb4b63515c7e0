//! `swarm-bench policy-change`: the time until a changed access policy is in force on all nodes.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use overlay_lab::{Host, Lab};
use serde_json::{Value, json};
use socket2::{Domain, Socket, Type};
use swarm_client::api::Client;
use swarm_client::system_error::Context as _;
use swarm_client::{clock, out};
use swarm_demo::DemoError;
use tokio::time::sleep;

use crate::error::BenchError;
use crate::json::number;
use crate::managers::host::{ManagerHost, START_TIMEOUT, api_error};
use crate::nodes::services::{create_network, run_service};
use crate::rows::Row;
use crate::swarms::{SwarmReport, run_with_swarms};

/// Measures how soon a changed access policy is in force on all nodes; needs root
///
/// A service with a task on each node alternates between `publish-from=none` and allowing everyone. The
/// time runs from the request to the manager until an outside client sees the change at every node.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct PolicyChangeArgs {
    /// Number of nodes
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u8).range(1..=100))]
    nodes: u8,

    /// Number of changes
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..))]
    changes: u16,
}

impl PolicyChangeArgs {
    /// Runs the benchmark and prints the report.
    ///
    /// # Errors
    ///
    /// A daemon did not start, or a change had no effect.
    pub(crate) fn run(self, dir: &Path, json: bool) -> Result<(), BenchError> {
        let report = SwarmReport {
            benchmark: "policy-change",
            parameters: vec![("nodes", self.nodes.into())],
            rows: run_with_swarms(dir, self.measure(dir))?,
        };
        out::line(report.render(json));
        Ok(())
    }

    async fn measure(self, dir: &Path) -> Result<Vec<Row>, BenchError> {
        let mut lab = Lab::new().map_err(DemoError::from)?;
        let address = ipnet::IpNet::new_assert([192, 168, 99, 200].into(), 24);
        let client = lab
            .add_host("client", &[address])
            .map_err(DemoError::from)?;

        let manager = ManagerHost::start(&mut lab, dir, 1).await?;
        manager.init_swarm().await?;
        let mut workers = Vec::new();
        for number in 2..=self.nodes {
            let worker = ManagerHost::start(&mut lab, dir, number).await?;
            worker.join_swarm_as(&manager, "Worker").await?;
            workers.push(worker);
        }

        let api = manager.client();
        create_network(&api, "app").await?;
        run_service(&api, "web", "app", self.nodes.into(), Some(PORT)).await?;

        let mut times = Vec::new();
        for change in 0..self.changes {
            sleep(PAUSE).await;
            let is_open = change % 2 == 1;

            let start = clock::now();
            set_policy(&api, is_open).await?;
            for node in workers.iter().chain([&manager]) {
                wait_for_port(&client, (node.host.addr(), PORT).into(), is_open).await?;
            }
            times.push(start.elapsed().as_secs_f64() * 1e3);
        }
        Ok(Vec::from_iter(Row::new("policy/all_nodes", times, "ms")))
    }
}

/// Changes `allow-from` too, so that the nodes also rewrite the rules in the namespaces of the tasks.
async fn set_policy(api: &Client, is_open: bool) -> Result<(), BenchError> {
    let service = api
        .get("/services/web")
        .await
        .map_err(api_error("service inspect"))?;
    let version = number(&service, "/Version/Index");

    let (services, clients) = if is_open {
        ("web", "0.0.0.0/0")
    } else {
        ("none", "none")
    };
    let mut spec = service
        .get("Spec")
        .and_then(Value::as_object)
        .cloned()
        .unwrap_or_default();
    spec.insert(
        "Labels".to_owned(),
        json!({"allow-from": services, "publish-from": clients}),
    );

    let updated = api
        .post(&format!("/services/web/update?version={version}"), &spec)
        .await;
    updated.map(drop).map_err(api_error("service update"))
}

async fn wait_for_port(client: &Host, port: SocketAddr, is_open: bool) -> Result<(), BenchError> {
    let start = clock::now();
    while start.elapsed() < START_TIMEOUT {
        let socket = client
            .netns()
            .run(|| Socket::new(Domain::IPV4, Type::STREAM, None));
        let socket = socket.flatten().context("open a socket")?;

        // While the nodes disagree, the task's node drops the SYN, and TCP would wait a second to repeat it.
        let outcome = socket
            .connect_timeout(&port.into(), SYN_TIMEOUT)
            .map_err(|error| error.kind());
        if outcome != Err(ErrorKind::TimedOut) && outcome.is_ok() == is_open {
            return Ok(());
        }
        sleep(Duration::from_millis(2)).await;
    }

    Err(BenchError::Timeout {
        action: format!("waiting for the policy at {port}"),
        seconds: START_TIMEOUT.as_secs(),
    })
}

const PORT: u16 = 8080;
const SYN_TIMEOUT: Duration = Duration::from_millis(20);
/// Changes that follow each other closely would be applied together.
const PAUSE: Duration = Duration::from_secs(1);
