//! The story that the demo tells: form a swarm, run a service, lose a node. Each step is verified and timed.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;
use swarm_api::{InitBody, JoinBody, NetworkView, NodeView, SwarmView, TaskView};
use swarm_client::api::{ApiError, Client, filters};
use swarm_client::system_error::Context as _;
use swarm_client::{clock, out};
use swarm_state::object::TaskState;
use swarm_state::spec::{ContainerSpec, NodeRole, NodeState, PortConfig, ServiceMode, ServiceSpec};

use crate::client::{Outcome, hello_client};
use crate::cluster::{Cluster, RunningNode};
use crate::error::DemoError;
use crate::measurements::{Measurements, PowerFailure, seconds};
use crate::processes::Processes;
use crate::request_stats::RequestStats;
use crate::topology::SERVICE_PORT;
use crate::wait::wait_until;

/// A running scenario.
#[derive(Debug)]
pub struct Scenario {
    begin: Instant,
    requests_per_node: usize,
    /// Multiplies the timeout of every step.
    slowness: u32,
    measurements: Measurements,
}

impl Scenario {
    /// Creates a scenario and starts its clock.
    pub fn new(requests_per_node: usize) -> Self {
        Self {
            begin: clock::now(),
            requests_per_node,
            slowness: 1,
            measurements: Measurements::default(),
        }
    }

    /// Scales up the step timeouts when the overall timeout is longer than the default.
    #[must_use]
    pub(crate) fn with_timeout(mut self, seconds: u64) -> Self {
        self.slowness = u32::try_from(seconds.div_ceil(DEFAULT_TIMEOUT))
            .unwrap_or(u32::MAX)
            .max(1);
        self
    }

    fn step_timeout(&self, seconds: u64) -> Duration {
        Duration::from_secs(seconds) * self.slowness
    }

    /// Creates a swarm with a service that is reachable through every node.
    ///
    /// # Errors
    ///
    /// The first failed step.
    pub(crate) async fn run_service(&mut self, cluster: &Cluster) -> Result<(), DemoError> {
        heading(format_args!(
            "1. Form a swarm of {} nodes, each in its own namespaces on this machine",
            cluster.nodes.len()
        ));
        self.create_swarm(cluster, 24).await?;

        heading(format_args!(
            "2. Run a web service with {REPLICAS} replicas and publish port {SERVICE_PORT}"
        ));
        self.create_service(cluster).await?;
        self.send_requests(cluster).await
    }

    /// Forms a swarm from all nodes. `prefix_len` sets the initial size of its networks, including the ingress
    /// network, where every task with a published port needs an address.
    ///
    /// # Errors
    ///
    /// The first failed step.
    pub async fn create_swarm(
        &mut self,
        cluster: &Cluster,
        prefix_len: u8,
    ) -> Result<(), DemoError> {
        self.wait_for_daemons(cluster).await?;
        self.init_swarm(cluster, prefix_len).await?;
        self.join_workers(cluster).await?;
        self.check_networks(cluster).await
    }

    /// Waits until all daemons answer.
    ///
    /// # Errors
    ///
    /// A daemon does not answer.
    pub(crate) async fn wait_for_daemons(&mut self, cluster: &Cluster) -> Result<(), DemoError> {
        for node in &cluster.nodes {
            let client = Client::new(node.node.docker_host());
            wait_until("the daemons answer", self.step_timeout(15), async || {
                poll::<()>(&client, "/_ping").await
            })
            .await?;
        }

        let duration = self.begin.elapsed();
        self.measurements.nodes = cluster.nodes.len();
        self.measurements.ready_s = seconds(duration);

        let nodes = cluster
            .nodes
            .iter()
            .map(|node| node.node.name.as_str())
            .collect::<Vec<_>>()
            .join(", ");
        self.log(format_args!("Started {nodes}."));
        Ok(())
    }

    /// Kills a worker that runs a task, and checks that the swarm replaces the task.
    ///
    /// # Errors
    ///
    /// The node is not reported as down, its task is not replaced, or requests fail after that.
    pub(crate) async fn kill_worker(&mut self, cluster: &mut Cluster) -> Result<(), DemoError> {
        let manager = manager(cluster);
        let step = "power cut";
        let (victim, victim_id) = worker_with_task(&manager)
            .await
            .map_err(api_error(step))?
            .ok_or_else(|| DemoError::StepFailed {
                step,
                reason: "no worker runs a task of the service".to_owned(),
            })?;

        // Keep sending requests through the surviving nodes, to see what a client would notice.
        let survivors =
            published_ports(cluster.nodes.iter().filter(|node| node.node.name != victim));
        let client = hello_client(REQUEST_TIMEOUT);
        let load = cluster
            .client
            .host()
            .run(|| client.start(survivors.clone(), REQUEST_INTERVAL))
            .flatten()
            .context("send requests")?;
        tokio::time::sleep(Duration::from_secs(1)).await;

        heading(format_args!(
            "3. Pull the plug on {victim} while the client keeps sending requests"
        ));
        let killed = clock::now();
        cluster.kill_node(&victim)?;

        self.wait_until_replaced(&manager, &victim_id).await?;
        let replaced = killed.elapsed();
        self.log(format_args!(
            "A replacement replica was running on another node after {:.1} s.",
            replaced.as_secs_f64()
        ));

        self.wait_until_down(&manager, &victim_id).await?;
        let detected = killed.elapsed();
        let detected_at = clock::unix_millis();
        self.log(format_args!(
            "The swarm declared the node down after {:.1} s.",
            detected.as_secs_f64()
        ));

        tokio::time::sleep(Duration::from_secs(1)).await;
        let finished = cluster.client.run(|| load.finish()).await?;
        let outcomes: Vec<Outcome> = finished.into_iter().map(Outcome::from).collect();

        let failed_after_detection = outcomes
            .iter()
            .filter(|outcome| outcome.error.is_some() && outcome.at > detected_at)
            .count();
        let requests = RequestStats::new(&outcomes, &cluster.client.node.addr.to_string());
        self.log_requests_during_failure(&requests);

        self.measurements.kill = PowerFailure {
            node: victim,
            detected_s: seconds(detected),
            replaced_s: seconds(replaced),
            failed_after_detection,
            requests,
        };

        // Some requests may fail during the outage, but now that the task has been replaced, all of them must succeed.
        let targets = survivors.repeat(REQUESTS_AFTER_FAILURE);
        expect_answers("requests after the power cut", cluster, targets).await?;
        Ok(())
    }

    async fn wait_until_down(&self, manager: &Client, node_id: &str) -> Result<(), DemoError> {
        let step = "the manager reports the node as down";
        wait_until(step, self.step_timeout(30), async || {
            let node: NodeView = poll(manager, &format!("/nodes/{node_id}")).await?;
            if node.status.state != NodeState::Down {
                return Err(format!("its state is {}", node.status.state));
            }
            Ok(())
        })
        .await?;
        Ok(())
    }

    /// Waits until all replicas run, and none of them on this node.
    async fn wait_until_replaced(&self, manager: &Client, node_id: &str) -> Result<(), DemoError> {
        let step = "its task runs on another node";
        wait_until(step, self.step_timeout(30), async || {
            let nodes = nodes_with_tasks(manager).await?;
            if nodes.iter().any(|id| id == node_id) {
                return Err("the task is not replaced yet".to_owned());
            }
            Ok(())
        })
        .await?;
        Ok(())
    }

    fn log_requests_during_failure(&self, stats: &RequestStats) {
        let errors = if stats.failed > 0 {
            format!(" ({})", stats.error_summary())
        } else {
            String::new()
        };
        self.log(format_args!(
            "Meanwhile, {} of {} requests succeeded{errors}. The slowest took {:.0} ms.",
            stats.answered, stats.sent, stats.slowest_ms,
        ));
    }

    /// Measures the memory of the running nodes.
    pub(crate) fn measure_memory(&mut self, cluster: &mut Cluster) {
        let processes = Processes::read();
        for node in &mut cluster.nodes {
            if !node.is_running() {
                continue;
            }

            let name = node.node.name.clone();
            self.measurements
                .node_kib
                .insert(name.clone(), processes.memory_kib(node.pid()));
            if let Some(daemon) = node.daemon(&processes) {
                self.measurements
                    .daemon_kib
                    .insert(name, daemon.resident_kib);
            }
        }
    }

    /// Returns all measurements.
    pub(crate) fn finish(self) -> Measurements {
        Measurements {
            total_s: seconds(self.begin.elapsed()),
            ..self.measurements
        }
    }

    async fn init_swarm(&mut self, cluster: &Cluster, prefix_len: u8) -> Result<(), DemoError> {
        let step = "swarm init --advertise-addr eth1";
        let manager = manager(cluster);
        let networks = network_names(&manager).await.map_err(api_error(step))?;
        if networks.contains("ingress") {
            return Err(DemoError::StepFailed {
                step,
                reason: "the ingress network already exists".to_owned(),
            });
        }

        let begin = clock::now();
        let body = InitBody {
            listen_addr: "0.0.0.0:2377".to_owned(),
            advertise_addr: "eth1".to_owned(),
            subnet_size: prefix_len.into(),
            ..InitBody::default()
        };
        let id: String = manager
            .post_as("/swarm/init", &body)
            .await
            .map_err(api_error(step))?;

        // The Docker CLI follows up with these two requests, so include them in the timing.
        manager
            .get(&format!("/nodes/{id}"))
            .await
            .map_err(api_error(step))?;
        manager.get("/swarm").await.map_err(api_error(step))?;

        let duration = begin.elapsed();
        self.measurements.init_s = seconds(duration);
        self.log("master created the swarm and is its manager.");
        Ok(())
    }

    async fn join_workers(&mut self, cluster: &Cluster) -> Result<(), DemoError> {
        let step = "swarm join";
        let manager = manager(cluster);
        let swarm: SwarmView = manager
            .get_as("/swarm")
            .await
            .map_err(api_error("swarm join-token worker"))?;
        let token = &swarm.join_tokens.worker;
        let Some(first) = cluster.nodes.first() else {
            return Ok(());
        };
        let remote = format!("{}:2377", first.node.addr);

        for node in cluster.nodes.iter().skip(1) {
            let client = Client::new(node.node.docker_host());
            let begin = clock::now();
            let body = JoinBody {
                listen_addr: "0.0.0.0:2377".to_owned(),
                remote_addrs: vec![remote.clone()],
                join_token: token.clone(),
                ..JoinBody::default()
            };
            client
                .post("/swarm/join", &body)
                .await
                .map_err(api_error(step))?;
            client.get("/info").await.map_err(api_error(step))?;

            let duration = begin.elapsed();
            self.measurements.join_s = self.measurements.join_s.max(seconds(duration));
            self.log(format_args!("{} joined as a worker.", node.node.name));
        }

        let count = cluster.nodes.len();
        let (_, duration) = wait_until("all nodes are Ready", self.step_timeout(15), async || {
            let nodes: Vec<NodeView> = poll(&manager, "/nodes").await?;
            let ready = nodes
                .iter()
                .filter(|node| node.status.state == NodeState::Ready)
                .count();
            if ready == count {
                Ok(())
            } else {
                Err(format!("{ready} of {count} are Ready"))
            }
        })
        .await?;

        self.measurements.nodes_ready_s = seconds(duration);
        Ok(())
    }

    async fn check_networks(&mut self, cluster: &Cluster) -> Result<(), DemoError> {
        let timeout = self.step_timeout(10);
        for node in &cluster.nodes {
            let client = Client::new(node.node.docker_host());
            let step = "every node has ingress and docker_gwbridge";
            wait_until(step, timeout, async || {
                let names = network_names(&client)
                    .await
                    .map_err(|error| error.to_string())?;
                if names.contains("ingress") && names.contains("docker_gwbridge") {
                    return Ok(());
                }
                Err(format!("{} has {names:?}", node.node.name))
            })
            .await?;
        }

        let manager = manager(cluster);
        wait_until("every node is a peer of ingress", timeout, async || {
            let ingress: NetworkView = poll(&manager, "/networks/ingress").await?;
            let peers: Vec<String> = ingress
                .peers
                .iter()
                .map(|peer| format!("{{{} {}}}", peer.name, peer.ip))
                .collect();
            if peers.len() != cluster.nodes.len() {
                return Err(format!("its peers are {peers:?}"));
            }
            Ok(())
        })
        .await?;
        self.log("A VXLAN overlay network now connects the nodes.");
        Ok(())
    }

    async fn create_service(&mut self, cluster: &Cluster) -> Result<(), DemoError> {
        let step = "service create helloworld";
        let manager = manager(cluster);

        let mut port = PortConfig::default();
        port.target_port = 8080;
        port.published_port = SERVICE_PORT;
        let mut body = ServiceSpec {
            name: SERVICE.to_owned(),
            mode: ServiceMode::replicated(REPLICAS.into()),
            ..ServiceSpec::default()
        };
        body.endpoint_spec.get_or_insert_default().ports.push(port);
        let mut container = ContainerSpec::default();
        container.image = "huyinghuan/helloworld:latest".to_owned();
        container.init = Some(false);
        body.task_template.container_spec = Some(container);

        let begin = clock::now();
        manager
            .post("/services/create", &body)
            .await
            .map_err(api_error(step))?;
        let (node_ids, _) = wait_until("all tasks run", self.step_timeout(20), async || {
            nodes_with_tasks(&manager).await
        })
        .await?;

        let duration = begin.elapsed();
        self.measurements.create_to_running_s = seconds(duration);
        let nodes = node_names(&manager, &node_ids)
            .await
            .map_err(api_error(step))?;
        self.log(format_args!("The replicas are running on {nodes}."));
        Ok(())
    }

    async fn send_requests(&mut self, cluster: &Cluster) -> Result<(), DemoError> {
        let targets = published_ports(cluster.nodes.iter());

        // Nodes learn of a task slightly after the manager reports it as running. A node that has only learned of the
        // first replica would already respond, but would skew the split that is measured below.
        let begin = clock::now();
        wait_until(
            "every node forwards requests to all replicas",
            self.step_timeout(10),
            async || check_forwarding(cluster, &targets).await,
        )
        .await?;
        self.measurements.running_to_served_s = seconds(begin.elapsed());

        let step = "requests from the client through every node";
        let stats = expect_answers(step, cluster, targets.repeat(self.requests_per_node)).await?;
        let (min_share, max_share) = stats.min_max_share().unwrap_or_default();
        self.log(format_args!(
            "A client sent {} requests to each node, and all {} succeeded.",
            self.requests_per_node, stats.answered,
        ));

        if stats.by_task.len() != usize::from(REPLICAS) {
            let reason = format!("not every task answered: {:?}", stats.by_task);
            return Err(DemoError::StepFailed { step, reason });
        }

        // An uneven split is likely in a small sample. With 300 requests, a fair balancer falls outside 40 to 60%
        // less than once in a thousand runs.
        if stats.answered >= 300 && (min_share < 40 || max_share > 60) {
            let reason = format!("{min_share} to {max_share} % by each task");
            return Err(DemoError::StepFailed { step, reason });
        }

        self.log(format_args!(
            "The replicas shared the load {min_share}:{} and saw the client's real address, {}.",
            100 - min_share,
            cluster.client.node.addr,
        ));
        self.measurements.requests = stats;
        Ok(())
    }

    fn log(&self, message: impl std::fmt::Display) {
        out::stderr_line(format_args!(
            "   [{:4.1} s] {message}",
            self.begin.elapsed().as_secs_f64()
        ));
    }
}

fn heading(title: impl std::fmt::Display) {
    out::stderr_line(format_args!("\n{title}"));
}

/// Returns a client for the first node's daemon.
fn manager(cluster: &Cluster) -> Client {
    let first = cluster.nodes.first().unwrap_or(&cluster.client);
    Client::new(first.node.docker_host())
}

/// Sends a GET request, converting any error into the string that [`wait_until`] expects.
async fn poll<T: DeserializeOwned>(client: &Client, path: &str) -> Result<T, String> {
    client.get_as(path).await.map_err(|error| error.to_string())
}

fn api_error(step: &'static str) -> impl Fn(ApiError) -> DemoError {
    move |source| DemoError::Api { step, source }
}

/// The service's port on these nodes.
fn published_ports<'a>(nodes: impl Iterator<Item = &'a RunningNode>) -> Vec<SocketAddr> {
    nodes
        .map(|node| (node.node.addr, SERVICE_PORT).into())
        .collect()
}

/// Checks that each target passes a short series of requests on to all replicas.
async fn check_forwarding(cluster: &Cluster, targets: &[SocketAddr]) -> Result<(), String> {
    const MAX_REQUESTS: usize = 20;

    for &target in targets {
        let mut tasks = BTreeSet::new();
        for _ in 0..MAX_REQUESTS {
            let outcomes = request_each(cluster, vec![target], Duration::from_millis(250)).await;
            for outcome in outcomes.map_err(|error| error.to_string())? {
                if let Some(error) = outcome.error {
                    return Err(format!("{target}: {error}"));
                }
                tasks.insert(outcome.task);
            }
            if tasks.len() == usize::from(REPLICAS) {
                break;
            }
        }
        if tasks.len() < usize::from(REPLICAS) {
            return Err(format!("{target} only forwards to {tasks:?}"));
        }
    }
    Ok(())
}

/// Sends a request from the client to each target, one at a time.
async fn request_each(
    cluster: &Cluster,
    targets: Vec<SocketAddr>,
    timeout: Duration,
) -> Result<Vec<Outcome>, DemoError> {
    let client = hello_client(timeout);
    cluster
        .client
        .run(move || {
            targets
                .into_iter()
                .map(|target| client.get(target).into())
                .collect()
        })
        .await
}

/// Sends requests that must all be answered by tasks that see the client's own address.
async fn expect_answers(
    step: &'static str,
    cluster: &Cluster,
    targets: Vec<SocketAddr>,
) -> Result<RequestStats, DemoError> {
    let outcomes = request_each(cluster, targets, REQUEST_TIMEOUT).await?;
    let stats = RequestStats::new(&outcomes, &cluster.client.node.addr.to_string());

    if stats.is_perfect() {
        return Ok(stats);
    }
    let reason = format!(
        "{} of {} were answered, {} with the client's own address; {}",
        stats.answered,
        stats.sent,
        stats.client_address_seen,
        stats.error_summary(),
    );
    Err(DemoError::StepFailed { step, reason })
}

/// The names of a node's networks.
async fn network_names(client: &Client) -> Result<BTreeSet<String>, ApiError> {
    let networks: Vec<NetworkView> = client.get_as("/networks").await?;
    Ok(networks
        .iter()
        .map(|network| network.name.clone())
        .collect())
}

/// Returns the IDs of the nodes that run the service's tasks; an error while fewer than
/// [`REPLICAS`] tasks run.
async fn nodes_with_tasks(manager: &Client) -> Result<Vec<String>, String> {
    let path = format!("/tasks?{}", filters(&[("service", SERVICE)]));
    let tasks: Vec<TaskView> = poll(manager, &path).await?;

    let running = tasks.iter().filter(|task| {
        task.status.state == TaskState::Running && task.desired_state == TaskState::Running
    });
    let nodes = running.map(|task| task.node_id.clone()).collect::<Vec<_>>();
    if nodes.len() == usize::from(REPLICAS) {
        return Ok(nodes);
    }

    let states = tasks.iter().map(|task| {
        let error = &task.status.err;
        format!("slot {} is {} {error}", task.slot, task.status.state)
    });
    Err(states.collect::<Vec<_>>().join(", "))
}

async fn node_names(manager: &Client, ids: &[String]) -> Result<String, ApiError> {
    let mut names = Vec::new();
    for id in ids {
        let node: NodeView = manager.get_as(&format!("/nodes/{id}")).await?;
        names.push(node.description.hostname.clone());
    }
    names.sort();
    Ok(names.join(" and "))
}

/// Returns the name and the ID of a worker that runs a task.
pub(crate) async fn worker_with_task(
    manager: &Client,
) -> Result<Option<(String, String)>, ApiError> {
    for id in nodes_with_tasks(manager).await.unwrap_or_default() {
        let node: NodeView = manager.get_as(&format!("/nodes/{id}")).await?;
        if node.spec.role == NodeRole::Worker {
            return Ok(Some((node.description.hostname.clone(), id)));
        }
    }
    Ok(None)
}

const SERVICE: &str = "helloworld";
const REPLICAS: u8 = 2;
/// Timeout of the whole demo, in seconds.
pub(crate) const DEFAULT_TIMEOUT: u64 = 60;
/// Time between two requests during the power failure.
const REQUEST_INTERVAL: Duration = Duration::from_millis(20);
/// Slower requests count as failed.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Requests through each remaining node after the power failure.
const REQUESTS_AFTER_FAILURE: usize = 20;
