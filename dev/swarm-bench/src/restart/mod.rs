//! `swarm-bench restart`: what the replacement of a daemon costs the tasks of its node.
//!
//! ```text
//!   manager: task "near" ◀══ encrypted network ══▶ task "far": worker, whose daemon is replaced
//! ```
//!
//! Both tasks ask their DNS servers and each other all the time (requests).

mod requests;

use std::path::Path;
use std::time::Duration;

use overlay_lab::Lab;
use overlay_linux::netns::NetNs;
use serde_json::{Value, json};
use swarm_client::api::Client;
use swarm_client::out;
use swarm_client::system_error::Context as _;
use swarm_demo::{DemoError, wait_until};
use tokio::time::sleep;

use self::requests::Load;
use crate::error::BenchError;
use crate::json::{items, text};
use crate::managers::host::{ManagerHost, START_TIMEOUT, api_error};
use crate::rows::Row;
use crate::swarms::{SwarmReport, run_with_swarms};

/// Measures failed and delayed requests while a daemon is replaced; needs root
///
/// Two tasks on two nodes send DNS queries over UDP and TCP, and talk to each other through an
/// encrypted network: over a lasting TCP connection, over new ones, and with single UDP datagrams.
/// A request fails if it gets an error, a wrong answer, or none within 5 s; it is never repeated.
#[derive(Clone, Copy, Debug, clap::Args)]
#[command(after_help = "\
Rows, for SIGTERM (`term`) and for SIGKILL (`kill`):
  restart/…/requests        requests in a round
  restart/…/failed          failed requests in all rounds together
  restart/…/longest_delay   the slowest request of a round

Examples:
  swarm-bench restart
  swarm-bench restart --tasks 100 --down 3")]
pub(crate) struct RestartArgs {
    /// Number of restarts with each signal
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// Number of further tasks on the node, in the same network
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u16).range(0..=1000))]
    tasks: u16,
    /// Time between the end of the daemon and the start of the next one
    #[arg(long, default_value_t = 0, value_name = "SECONDS", value_parser = clap::value_parser!(u8).range(0..=4))]
    down: u8,
}

/// How the daemon ends.
#[derive(Clone, Copy, Debug)]
enum Ending {
    Term,
    Kill,
}

impl RestartArgs {
    /// Runs the benchmark and prints the report.
    ///
    /// # Errors
    ///
    /// The swarm did not start, or a daemon did not return.
    pub(crate) fn run(self, dir: &Path, json: bool) -> Result<(), BenchError> {
        let report = SwarmReport {
            benchmark: "restart",
            parameters: vec![
                ("rounds", self.rounds.into()),
                ("tasks", self.tasks.into()),
                ("down", self.down.into()),
            ],
            rows: run_with_swarms(dir, self.measure(dir))?,
        };
        out::line(report.render(json));
        Ok(())
    }

    async fn measure(self, dir: &Path) -> Result<Vec<Row>, BenchError> {
        let mut lab = Lab::new().map_err(DemoError::from)?;
        let manager = ManagerHost::start(&mut lab, dir, 1).await?;
        let mut worker = ManagerHost::start(&mut lab, dir, 2).await?;
        manager.init_swarm().await?;
        worker.join_swarm_as(&manager, "Worker").await?;

        let api = manager.client();
        create_network(&api).await?;
        run_service(&api, "others", &worker, self.tasks).await?;
        let near = run_one_task(&api, "near", &manager).await?;
        let far = run_one_task(&api, "far", &worker).await?;
        let load = Load::start([(near, "far"), (far, "near")]).await?;

        let mut rows = Vec::new();
        for ending in [Ending::Term, Ending::Kill] {
            rows.extend(self.measure_rounds(ending, &mut worker, &load).await?);
        }

        // Without a swarm, no task, mount or keeper of sockets stays.
        for node in [worker.client(), api] {
            let left = node.post("/swarm/leave?force=true", &json!({})).await;
            left.map_err(api_error("swarm leave"))?;
        }
        Ok(rows)
    }

    async fn measure_rounds(
        self,
        ending: Ending,
        worker: &mut ManagerHost,
        load: &Load,
    ) -> Result<Vec<Row>, BenchError> {
        let name = ending.name();
        let mut requests = Vec::new();
        let mut delays = Vec::new();
        let mut failed = 0;

        for round in 1..=self.rounds {
            sleep(LOAD_BEFORE).await;
            match ending {
                Ending::Term => worker.terminate_daemon().context("stop a daemon")?,
                Ending::Kill => worker.kill_daemon(),
            }
            sleep(Duration::from_secs(self.down.into())).await;
            worker.start_daemon()?;
            sleep(LOAD_AFTER).await;

            let outcome = load.take_outcome().await?;
            out::stderr_line(format_args!(
                "{name} {round} of {}   {outcome}",
                self.rounds
            ));
            requests.push(outcome.requests.into());
            delays.push(outcome.longest.as_secs_f64() * 1e3);
            failed += outcome.failures.values().sum::<u32>();
        }

        let rows = [
            Row::new(format!("restart/{name}/requests"), requests, "requests"),
            Row::new(
                format!("restart/{name}/failed"),
                vec![failed.into()],
                "requests",
            ),
            Row::new(format!("restart/{name}/longest_delay"), delays, "ms"),
        ];
        Ok(rows.into_iter().flatten().collect())
    }
}

impl Ending {
    const fn name(self) -> &'static str {
        match self {
            Self::Term => "term",
            Self::Kill => "kill",
        }
    }
}

async fn create_network(api: &Client) -> Result<(), BenchError> {
    let body = json!({
        "Name": NETWORK,
        "Driver": "overlay",
        "Options": {"encrypted": ""},
        "IPAM": {"Config": [{"Subnet": "10.200.0.0/16"}]},
    });
    let created = api.post("/networks/create", &body).await;
    created.map(drop).map_err(api_error("network create"))
}

/// Returns the namespace of the task. Its clients and servers are threads of this process.
async fn run_one_task(api: &Client, name: &str, node: &ManagerHost) -> Result<NetNs, BenchError> {
    let pids = run_service(api, name, node, 1).await?;
    let pid = pids.first().copied().unwrap_or_default();
    Ok(NetNs::of_process(pid).context("open the namespace of a task")?)
}

/// Creates a service whose tasks do nothing. Returns their process ids when they run.
async fn run_service(
    api: &Client,
    name: &str,
    node: &ManagerHost,
    replicas: u16,
) -> Result<Vec<u32>, BenchError> {
    let body = json!({
        "Name": name,
        "TaskTemplate": {
            "ContainerSpec": {"Image": "host:///bin/sleep", "Args": ["86400"]},
            "Networks": [{"Target": NETWORK}],
            "Placement": {"Constraints": [format!("node.hostname=={}", node.name)]},
        },
        "Mode": {"Replicated": {"Replicas": replicas}},
    });
    let created = api.post("/services/create", &body).await;
    let created = created.map_err(api_error("service create"))?;

    let pids = wait_until("the tasks run", START_TIMEOUT * 5, async || {
        let tasks = api.get("/tasks").await.map_err(|error| error.to_string())?;
        let pids = running_pids(&tasks, text(&created, "/ID"));
        if pids.len() < replicas.into() {
            return Err(format!("{} of {replicas} run", pids.len()));
        }
        Ok(pids)
    });
    Ok(pids.await?.0)
}

fn running_pids(tasks: &Value, service: &str) -> Vec<u32> {
    items(tasks, "")
        .iter()
        .filter(|task| text(task, "/ServiceID") == service)
        .filter(|task| text(task, "/Status/State") == "running")
        .filter_map(|task| task.pointer("/Status/ContainerStatus/PID")?.as_u64())
        .filter_map(|pid| pid.try_into().ok())
        .collect()
}

const NETWORK: &str = "sealed";
const LOAD_BEFORE: Duration = Duration::from_millis(500);
/// Covers the return of the node to the gossip and to its leader.
const LOAD_AFTER: Duration = Duration::from_secs(2);
