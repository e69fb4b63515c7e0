//! `swarm-bench containers`: services with images, beside Docker's own swarm mode.
//!
//! ```text
//!   node1, node2   our daemon ─▶ dockerd      ┐ a manager and a worker each (swarm),
//!   node3, node4   dockerd in swarm mode      ┘ on machines in namespaces (machine)
//! ```

pub(crate) mod machine;
pub(crate) mod swarm;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use overlay_lab::{Host, HttpClient, Lab};
use serde_json::{Value, json};
use swarm_client::out;
use swarm_client::system_error::Context as _;
use swarm_demo::{DemoError, wait_until};

use self::machine::{find_runtimes, mount_disks};
use self::swarm::{SERVICE, Swarm};
use crate::error::BenchError;
use crate::rows::{Row, side_by_side};
use crate::swarms::{SwarmReport, run_with_swarms};

/// Measures services with images beside Docker's swarm mode; needs root
///
/// Starts two swarms of two machines in namespaces of this computer, with the dockerd of
/// dev/scripts/runtimes and the images of dev/scripts/images.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
Rows:
  create/two_nodes    from `service create` until one container runs on each of two nodes
  create/one_node     the same with --replicas containers on the worker
  …/docker            the same in Docker's swarm mode
  …/vs_docker         divided by its time in the same round
  update/requests     requests to a published port of nginx, 200 per second, during --updates rolling updates
  update/failed       those without a complete answer within 5 s
  containers/memory   resident memory of the worker's daemon with --containers containers
  containers/private  the same without the pages of its program file

Examples:
  swarm-bench containers                              takes about 4 minutes
  swarm-bench containers --runtimes /home/me/.cache/overlay-runtimes --json
  swarm-bench containers --rounds 1 --large-rounds 1 --replicas 3 --updates 1 --containers 4")]
pub(crate) struct ContainersArgs {
    /// Number of rounds with two containers
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// Number of rounds with --replicas containers; 0 omits this measurement
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(0..=1000))]
    large_rounds: u32,
    /// Number of containers on one node
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u16).range(1..=500))]
    replicas: u16,
    /// Number of rolling updates; 0 omits this measurement
    #[arg(long, default_value_t = 20)]
    updates: u16,
    /// Number of containers for measuring the memory; 0 omits this measurement
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(0..=500))]
    containers: u16,
    /// Folder of dev/scripts/runtimes [default: ~/.cache/overlay-runtimes]
    #[arg(long, value_name = "DIR")]
    runtimes: Option<PathBuf>,
}

struct Testbed {
    ours: Swarm,
    dockers: Swarm,
    client: Host,
    _lab: Lab,
}

impl ContainersArgs {
    /// Runs the benchmark and prints the report.
    ///
    /// # Errors
    ///
    /// dockerd or the images are absent, a swarm did not start, or its tasks did not.
    pub(crate) fn run(self, dir: &Path, json: bool) -> Result<(), BenchError> {
        let runtimes = find_runtimes(self.runtimes.as_deref())?;
        let rows = run_with_swarms(dir, self.measure(dir, &runtimes))?;

        let parameters = vec![
            ("rounds", self.rounds.into()),
            ("large_rounds", self.large_rounds.into()),
            ("replicas", self.replicas.into()),
            ("updates", self.updates.into()),
            ("containers", self.containers.into()),
        ];
        let report = SwarmReport {
            benchmark: "containers",
            parameters,
            rows,
        };
        out::line(report.render(json));
        Ok(())
    }

    async fn measure(&self, dir: &Path, runtimes: &Path) -> Result<Vec<Row>, BenchError> {
        let testbed = Testbed::start(dir, runtimes).await?;

        // The first containers also pay for loading programs, and for the pause image.
        let two_nodes = idle_service(2, json!({"MaxReplicas": 1}));
        testbed.compare("warm_up", &two_nodes, 1).await?;
        let mut rows = testbed
            .compare("create/two_nodes", &two_nodes, self.rounds)
            .await?;

        let on_worker = json!({"Constraints": ["node.role == worker"]});
        let one_node = idle_service(self.replicas, on_worker.clone());
        rows.extend(
            testbed
                .compare("create/one_node", &one_node, self.large_rounds)
                .await?,
        );

        if self.updates > 0 {
            out::stderr_line("rolling updates");
            rows.extend(testbed.update_under_load(self.updates).await?);
        }

        if self.containers > 0 {
            out::stderr_line("memory");
            let service = idle_service(self.containers, on_worker);
            testbed.ours.create_service(&service).await?;

            if let Some([resident, private]) = testbed.ours.worker.daemon_memory() {
                rows.extend(Row::new("containers/memory", vec![resident / 1e6], "MB"));
                rows.extend(Row::new("containers/private", vec![private / 1e6], "MB"));
            }
        }
        Ok(rows)
    }
}

impl Testbed {
    async fn start(dir: &Path, runtimes: &Path) -> Result<Self, BenchError> {
        mount_disks(dir)?;
        let mut lab = Lab::new().map_err(DemoError::from)?;
        let images = ["busybox.tar", "nginx.tar"];
        let ours = Swarm::ours(&mut lab, dir, runtimes, "docker", &images).await?;
        let dockers = Swarm::dockers(&mut lab, dir, runtimes, "docker", &["busybox.tar"]).await?;

        let address = "192.168.99.10/24".parse();
        let address = address.map_err(|error| BenchError::program("client", error))?;
        let client = lab.add_host("client", &[address]);
        Ok(Self {
            ours,
            dockers,
            client: client.map_err(DemoError::from)?,
            _lab: lab,
        })
    }

    /// Creates and removes a service in both swarms. The swarm that begins changes with each round.
    async fn compare(&self, name: &str, spec: &Value, rounds: u32) -> Result<Vec<Row>, BenchError> {
        let mut ours = Vec::new();
        let mut dockers = Vec::new();
        for round in 1..=rounds {
            out::stderr_line(format_args!("{name}: round {round}"));

            let mut sides = [(&self.ours, &mut ours), (&self.dockers, &mut dockers)];
            if round.is_multiple_of(2) {
                sides.reverse();
            }
            for (swarm, times) in sides {
                times.push(swarm.create_service(spec).await?);
                swarm.remove_service().await?;
            }
        }

        Ok(side_by_side(
            name,
            "s",
            ours.into_iter().zip(dockers).collect(),
        ))
    }

    async fn update_under_load(&self, updates: u16) -> Result<Vec<Row>, BenchError> {
        let swarm = &self.ours;
        swarm.create_service(&nginx_service(0)).await?;

        let http = HttpClient::new("/", REQUEST_TIMEOUT);
        let nodes = [&swarm.manager, &swarm.worker];
        let servers =
            nodes.map(|machine| SocketAddr::new(machine.node.host.addr(), PUBLISHED_PORT));
        for server in servers {
            wait_until("nginx answers", REQUEST_TIMEOUT, async || {
                let answer = self.client.run(|| http.get(server).body);
                answer.flatten().map_err(|error| error.to_string())
            })
            .await?;
        }

        let load = self
            .client
            .run(|| http.start(servers.to_vec(), REQUEST_INTERVAL));
        let load = load.flatten().context("send requests")?;
        for update in 1..=updates {
            swarm.update_service(&nginx_service(update)).await?;
        }
        let outcomes = load.finish();
        swarm.remove_service().await?;

        let errors: Vec<_> = outcomes
            .iter()
            .filter_map(|outcome| outcome.body.as_ref().err())
            .collect();
        if let Some(error) = errors.first() {
            out::stderr_line(format_args!("the first failed request: {error}"));
        }
        let rows = [
            Row::new("update/requests", vec![outcomes.len() as f64], "requests"),
            Row::new("update/failed", vec![errors.len() as f64], "requests"),
        ];
        Ok(rows.into_iter().flatten().collect())
    }
}

/// Containers that do nothing, without an overlay network or ports: those of Docker need IPVS.
fn idle_service(replicas: u16, placement: Value) -> Value {
    json!({
        "Name": SERVICE,
        "Mode": {"Replicated": {"Replicas": replicas}},
        "TaskTemplate": {
            "ContainerSpec": {"Image": "busybox:test", "Args": ["sleep", "3600"], "StopSignal": "SIGKILL"},
            "Placement": placement,
        },
    })
}

/// Two replicas of nginx with a health check. They are replaced one at a time, in the default order.
fn nginx_service(update: u16) -> Value {
    const MILLISECOND: u64 = 1_000_000;
    let check = ["CMD", "wget", "-q", "-O", "/dev/null", "http://127.0.0.1/"];
    json!({
        "Name": SERVICE,
        "Mode": {"Replicated": {"Replicas": 2}},
        "TaskTemplate": {
            "ContainerSpec": {
                "Image": "nginx:test",
                "Healthcheck": {"Test": check, "Interval": 250 * MILLISECOND, "Retries": 20},
            },
            "ForceUpdate": update,
        },
        "UpdateConfig": {"Parallelism": 1, "Monitor": 100 * MILLISECOND},
        "EndpointSpec": {"Ports": [{"TargetPort": 80, "PublishedPort": PUBLISHED_PORT}]},
    })
}

const PUBLISHED_PORT: u16 = 8080;
const REQUEST_INTERVAL: Duration = Duration::from_millis(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
