//! Brings each assigned task to its desired state.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    future::pending,
    io, mem,
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
    time::Duration,
};

use overlay_gossip::Phase;
use overlay_lb::swarm::PortKey;
use overlay_linux::netns::NetNs;
use swarm_state::{
    AssignedTask, NetworkId, TaskId,
    object::{ContainerStatus, TaskState, TaskStatus},
    spec::{Protocol, PublishMode},
};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{sleep, timeout},
};

use super::{
    desired_state::host_ports, endpoints, launch_spec::launch_spec,
    listening::wait_until_listening, network_failures::report_network_failures, sandboxes::Sandbox,
    shared::Worker,
};
use crate::{
    clock, dataplane, dns,
    runtime::{AdoptedTask, RunningTask, TaskExit},
    unsupported_option,
};

/// The annotation of a task that keeps its gateway address over a restart of the daemon.
const BRIDGE_ADDR: &str = "bridge_addr";
/// Used if the service does not specify them, as in Docker.
const DEFAULT_STOP_SIGNAL: &str = "SIGTERM";
const DEFAULT_STOP_GRACE: Duration = Duration::from_secs(10);
/// Time for the last connections of a draining task, from the change of the rules of all nodes to
/// its stop signal.
const DRAIN_TIME: Duration = Duration::from_millis(300);
/// Time for a restarted daemon to find the nodes that have to confirm a draining task. It enables
/// its data plane then.
const PEERS_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for a record of this node to appear in its own tables.
const OWN_RECORD_TIMEOUT: Duration = Duration::from_millis(200);
/// Number of ended tasks whose logs are kept.
const MAX_KEPT_LOGS: usize = 32;

/// Finds the tasks that an earlier daemon left running. Must be called before the first pass of the
/// data plane, which would otherwise remove their interfaces.
pub(super) fn adopt(worker: &Worker) -> BTreeMap<TaskId, AdoptedTask> {
    let mut adopted = BTreeMap::new();
    for found in worker.runtime.adopt() {
        let addr = found
            .launch
            .annotations
            .get(BRIDGE_ADDR)
            .and_then(|addr| addr.parse::<Ipv4Addr>().ok());
        let Ok(task) = found.launch.task.parse() else {
            continue;
        };
        if let Some(bridge_addr) = addr {
            worker.sandboxes.insert(
                task,
                Sandbox {
                    netns: Arc::clone(&found.netns),
                    bridge_addr,
                },
            );
        } else if !found.launch.host_network {
            continue;
        }
        tracing::info!(%task, pid = found.running.pid, "adopted a running task");
        adopted.insert(task, found);
    }
    adopted
}

/// Starts a supervisor for each assigned task, until the worker stops.
pub(super) async fn run(worker: Arc<Worker>, mut adopted: BTreeMap<TaskId, AdoptedTask>) {
    let mut assignments = worker.cluster.assignment.subscribe();
    let mut tasks: BTreeMap<TaskId, watch::Sender<Option<AssignedTask>>> = BTreeMap::new();
    let mut supervisors = JoinSet::new();
    // Those that this daemon has not seen are known after the first assignment.
    let mut ended = VecDeque::new();
    let mut ended_earlier = worker.runtime.ended();
    let mut is_saved = assignments.borrow().is_some();
    loop {
        let assignment = assignments.borrow_and_update().clone();
        if let Some(assignment) = assignment {
            let mut assigned: BTreeMap<TaskId, AssignedTask> = assignment
                .tasks
                .iter()
                .map(|assigned| (assigned.task.id, assigned.clone()))
                .collect();
            forget_removed_tasks(&worker, &assigned);
            let ended_earlier = mem::take(&mut ended_earlier)
                .into_iter()
                .filter_map(|id| id.parse().ok());
            ended.extend(ended_earlier.filter(|id| !assigned.contains_key(id)));
            remove_old_tasks(&worker, &mut ended);
            for (id, sender) in &tasks {
                let next = assigned.remove(id);
                sender.send_if_modified(|present| {
                    let changed = *present != next;
                    *present = next;
                    changed
                });
            }
            // Adopted tasks that are not assigned any more get a supervisor too: it stops them.
            // They may be newer than the assignment that the last daemon has saved.
            let known = adopted
                .keys()
                .filter(|id| !is_saved || assigned.contains_key(id));
            let mut new: BTreeMap<TaskId, Option<AssignedTask>> =
                known.map(|id| (*id, None)).collect();
            is_saved = false;
            assigned.retain(|id, _| !worker.reports.tasks.borrow().contains_key(id)); // the others have ended
            new.extend(assigned.into_iter().map(|(id, task)| (id, Some(task))));
            for (id, task) in new {
                let (sender, assigned) = watch::channel(task);
                tasks.insert(id, sender);
                let supervisor = TaskSupervisor {
                    worker: Arc::clone(&worker),
                    id,
                    assigned,
                    name_server: None,
                    serves_ports: false,
                };
                supervisors.spawn(supervisor.run(adopted.remove(&id)));
            }
        }
        tokio::select! {
            changed = assignments.changed() => if changed.is_err() { return },
            Some(supervisor) = supervisors.join_next() => if let Ok(id) = supervisor {
                tasks.remove(&id);
                ended.push_back(id);
                remove_old_tasks(&worker, &mut ended);
            },
        }
    }
}

/// Removes all ended tasks except for the last ones.
fn remove_old_tasks(worker: &Worker, ended: &mut VecDeque<TaskId>) {
    let count = ended.len().saturating_sub(MAX_KEPT_LOGS);
    ended
        .drain(..count)
        .for_each(|task| worker.runtime.remove(task.as_str()));
}

/// Removes the states of ended tasks that are not assigned to this node any more.
fn forget_removed_tasks(worker: &Worker, assigned: &BTreeMap<TaskId, AssignedTask>) {
    worker.reports.tasks.send_if_modified(|statuses| {
        let before = statuses.len();
        statuses
            .retain(|id, status| assigned.contains_key(id) || status.state <= TaskState::Running);
        statuses.len() != before
    });
}

/// Controls one task from its assignment to its end.
struct TaskSupervisor {
    worker: Arc<Worker>,
    id: TaskId,
    /// `None` after the task was removed from the assignment.
    assigned: watch::Receiver<Option<AssignedTask>>,
    /// Runs until the supervisor is dropped.
    name_server: Option<JoinSet<()>>,
    /// Whether other nodes may send connections to published ports.
    serves_ports: bool,
}

impl TaskSupervisor {
    async fn run(mut self, adopted: Option<AdoptedTask>) -> TaskId {
        let started = match adopted {
            Some(found) => {
                if !found.launch.host_network {
                    self.start_name_server(found.netns);
                }
                self.serves_ports = true;
                Ok(found.running)
            }
            None => self.start().await,
        };
        let status = match started {
            Ok(running) => self.supervise(running).await,
            Err(status) => status,
        };
        self.worker.sandboxes.remove(self.id);
        self.worker.data_plane.notify_changed();
        self.set_status(status);
        self.id
    }

    /// Prepares and starts the task. An error is the final status of the task.
    async fn start(&mut self) -> Result<RunningTask, TaskStatus> {
        let Some(assigned) = self.assigned.borrow().clone() else {
            return Err(stopped("shutdown"));
        };
        if let Some(exit) = self.worker.runtime.past_exit(self.id.as_str()) {
            return Err(exit_status(exit)); // it ended while the daemon was down
        }
        if assigned.task.status.state >= TaskState::Starting {
            return Err(status(
                TaskState::Failed,
                "started",
                "the node restarted".to_owned(),
            ));
        }
        if let Some(reason) = unsupported_option(&assigned.task.spec) {
            return Err(rejected(reason));
        }
        self.set_status(status(TaskState::Preparing, "preparing", String::new()));
        let mut launch = launch_spec(&self.worker, &assigned);
        self.worker
            .runtime
            .check(&launch)
            .map_err(|error| rejected(error.to_string()))?;
        let netns = if launch.host_network {
            NetNs::current()
        } else {
            create_netns()
        };
        let netns =
            Arc::new(netns.map_err(|error| rejected(format!("network namespace: {error}")))?);
        if !launch.host_network {
            let sandbox = self.worker.sandboxes.create(self.id, Arc::clone(&netns));
            let sandbox = sandbox
                .ok_or_else(|| rejected("docker_gwbridge has no free address".to_owned()))?;
            launch
                .annotations
                .insert(BRIDGE_ADDR.to_owned(), sandbox.bridge_addr.to_string());
            let report = self.worker.data_plane.sync().await;
            if let Some(failure) = report.interface_failure(&assigned.task) {
                return Err(rejected(format!(
                    "network sandbox join failed: {}",
                    failure.reason
                )));
            }
            let mut ports = host_ports(&assigned)
                .into_iter()
                .map(|it| PortKey::new(it.protocol, it.published));
            if let Some(PortKey { protocol, port, .. }) =
                ports.find(|port| report.ports_in_use.contains(port))
            {
                return Err(rejected(format!(
                    "another program of this node uses port {port}/{protocol}"
                )));
            }
        }
        self.set_status(status(TaskState::Ready, "prepared", String::new()));
        let desired = self
            .assigned
            .wait_for(|task| desired_state(task.as_ref()) >= TaskState::Running)
            .await;
        if !desired.is_ok_and(|task| desired_state(task.as_ref()) == TaskState::Running) {
            return Err(stopped("shutdown before the start"));
        }
        self.set_status(status(TaskState::Starting, "starting", String::new()));
        self.publish(&assigned, Phase::Starting);
        if !launch.host_network {
            self.start_name_server(Arc::clone(&netns));
        }
        self.worker
            .runtime
            .start(&launch, &netns)
            .await
            .map_err(|error| {
                self.publish(&assigned, Phase::Gone);
                status(TaskState::Failed, "starting", error.to_string())
            })
    }

    /// Waits until the task ends or must be stopped. Returns its final status.
    async fn supervise(&mut self, running: RunningTask) -> TaskStatus {
        let started = status(TaskState::Running, "started", String::new());
        let started = TaskStatus {
            container: container_status(&running, 0),
            ..started
        };
        self.set_status(started.clone());
        let network_failures = report_network_failures(Arc::clone(&self.worker), self.id, started);
        tokio::pin!(network_failures);
        let id = self.id.to_string();
        let runtime = Arc::clone(&self.worker.runtime);
        let exited = runtime.wait(&id);
        tokio::pin!(exited);
        let mut endpoints = self.worker.cluster.endpoints.subscribe();
        // The last assignment that contained the task.
        let mut last = self.assigned.borrow().clone();
        let ports_prepared = prepare_published_ports(Arc::clone(&self.worker), last.clone());
        tokio::pin!(ports_prepared);
        let end = loop {
            let assigned = self.assigned.borrow_and_update().clone();
            if desired_state(assigned.as_ref()) > TaskState::Running {
                let exit = self.stop(last.as_ref()).await;
                break TaskStatus {
                    container: container_status(&running, exit.code),
                    ..stopped("shutdown")
                };
            }
            endpoints.mark_unchanged();
            let published = assigned
                .as_ref()
                .is_some_and(|assigned| self.publish(assigned, Phase::Ready));
            last = assigned;
            tokio::select! {
                // The gossip agent may not run yet: try again when it has read the tables.
                changed = endpoints.changed(), if !published => if changed.is_err() { pending().await },
                () = &mut ports_prepared, if !self.serves_ports => self.serves_ports = true,
                never = &mut network_failures => match never {},
                exit = &mut exited => {
                    break TaskStatus { container: container_status(&running, exit.code), ..exit_status(exit) };
                }
                changed = self.assigned.changed() => if changed.is_err() {
                    pending::<()>().await; // the daemon stops, the task keeps running
                },
            }
        };
        if let Some(last) = &last {
            self.publish(last, Phase::Gone);
        }
        end
    }

    async fn stop(&self, last: Option<&AssignedTask>) -> TaskExit {
        let id = self.id.as_str();
        let _ = timeout(PEERS_TIMEOUT, self.worker.data_plane.wait_until_enabled()).await;
        if let Some((last, agent)) = last.zip(self.worker.cluster.gossip())
            && self.publish(last, Phase::Draining)
        {
            let drained = async {
                self.worker.drains.wait_for_peers(&agent, &last.task).await;
                let mut endpoints = self.worker.cluster.endpoints.subscribe();
                let _ = timeout(
                    OWN_RECORD_TIMEOUT,
                    endpoints.wait_for(|tables| !tables.is_ready(self.id)),
                )
                .await;
                self.worker.data_plane.sync().await;
                sleep(DRAIN_TIME).await;
            };
            tokio::select! {
                () = drained => {}
                _ = self.worker.runtime.wait(id) => {}
            }
        }
        let spec = last.and_then(|last| last.task.spec.container_spec.as_ref());
        let signal = spec
            .map(|spec| spec.stop_signal.as_str())
            .filter(|signal| !signal.is_empty());
        let grace = spec.and_then(|spec| u64::try_from(spec.stop_grace_period?.0).ok());
        let grace = grace.map_or(DEFAULT_STOP_GRACE, Duration::from_nanos);
        self.worker
            .runtime
            .stop(id, signal.unwrap_or(DEFAULT_STOP_SIGNAL), grace)
            .await
    }

    /// Publishes the task's endpoints. False if it has none or the gossip agent does not run yet.
    fn publish(&self, assigned: &AssignedTask, phase: Phase) -> bool {
        let ingress = self.worker.cluster.ingress_network();
        let all = self.serves_ports || phase == Phase::Gone;
        publish(&self.worker, assigned, phase, |network| {
            all || Some(network) != ingress
        })
    }

    fn set_status(&self, status: TaskStatus) {
        let TaskStatus { state, err, .. } = &status;
        if err.is_empty() {
            tracing::info!(task = %self.id, ?state, "task state changed");
        } else {
            tracing::warn!(task = %self.id, ?state, error = err, "task state changed");
        }
        self.worker.reports.set_task_status(self.id, status);
    }

    fn start_name_server(&mut self, netns: Arc<NetNs>) {
        let (worker, id) = (Arc::clone(&self.worker), self.id);
        let assigned = self.assigned.borrow().clone();
        let spec = assigned
            .as_ref()
            .and_then(|assigned| assigned.task.spec.container_spec.as_ref());
        let own = spec
            .iter()
            .filter_map(|spec| spec.dns_config.as_ref())
            .flat_map(|dns| &dns.nameservers);
        let mut upstreams: Vec<IpAddr> = own.filter_map(|server| server.parse().ok()).collect();
        if upstreams.is_empty() {
            upstreams = dns::upstream_servers(&self.worker.config.node);
        }
        if assigned.is_some_and(|assigned| !self.worker.cluster.has_default_route(&assigned)) {
            upstreams.clear(); // queries would leave an internal network
        }
        self.name_server = Some(dns::serve(
            move |question| worker.cluster.resolve(id, question),
            netns,
            upstreams,
        ));
    }
}

/// Publishes the task's endpoints in the selected networks. False if it has none or the gossip
/// agent does not run yet.
fn publish(
    worker: &Worker,
    assigned: &AssignedTask,
    phase: Phase,
    is_selected: impl Fn(NetworkId) -> bool,
) -> bool {
    let Some(agent) = worker.cluster.gossip() else {
        return false;
    };
    endpoints::publish(&agent, assigned, phase, is_selected);
    !assigned.task.networks.is_empty()
}

/// Waits until the program listens on the target ports of its published ports, and this node's
/// rules lead to it. Only then may other nodes send connections, because they would be refused or
/// lost.
async fn prepare_published_ports(worker: Arc<Worker>, assigned: Option<AssignedTask>) {
    let ingress = worker.cluster.ingress_network();
    let Some((assigned, ingress)) = assigned.zip(ingress) else {
        return;
    };
    let sandbox = worker.sandboxes.all().remove(&assigned.task.id);
    let (Some(sandbox), Some(_)) = (sandbox, assigned.task.attachment(ingress)) else {
        return;
    };
    let ports = assigned.task.endpoint_spec.ports.iter();
    let ports = ports
        .filter(|port| port.mode() == PublishMode::Ingress && port.protocol() == Protocol::Tcp);
    let ports: BTreeSet<u16> = ports.map(|port| port.target_port).collect();
    wait_until_listening(&sandbox.netns, &ports).await;
    let mut endpoints = worker.cluster.endpoints.subscribe();
    if publish(&worker, &assigned, Phase::Starting, |network| {
        network == ingress
    }) {
        let _ = timeout(OWN_RECORD_TIMEOUT, endpoints.changed()).await;
        worker.data_plane.sync().await;
    }
}

fn desired_state(assigned: Option<&AssignedTask>) -> TaskState {
    assigned.map_or(TaskState::Remove, |assigned| assigned.task.desired_state)
}

/// The final status of a task whose program has ended by itself.
fn exit_status(exit: TaskExit) -> TaskStatus {
    match exit.code {
        0 => status(TaskState::Complete, "finished", String::new()),
        code => status(
            TaskState::Failed,
            "started",
            format!("task: non-zero exit ({code})"),
        ),
    }
}

fn container_status(running: &RunningTask, exit_code: i32) -> Option<ContainerStatus> {
    Some(ContainerStatus {
        id: running.container_id.clone(),
        pid: running.pid,
        exit_code,
    })
}

/// The final status of a task that could not be prepared.
fn rejected(err: String) -> TaskStatus {
    status(TaskState::Rejected, "preparing", err)
}

fn stopped(message: &str) -> TaskStatus {
    status(TaskState::Shutdown, message, String::new())
}

fn status(state: TaskState, message: &str, err: String) -> TaskStatus {
    TaskStatus {
        timestamp: clock::now(),
        state,
        message: message.to_owned(),
        err,
        ..TaskStatus::default()
    }
}

/// A network namespace for a task. Its interfaces ignore router advertisements: another task could
/// redirect traffic with them.
fn create_netns() -> io::Result<NetNs> {
    let netns = NetNs::create()?;
    let _ = netns.run(|| {
        dataplane::shorten_time_wait_timeout();
        // The default for later interfaces. The file is missing without IPv6, and /proc may be
        // read-only.
        std::fs::write("/proc/sys/net/ipv6/conf/default/accept_ra", "0")
    })?;
    Ok(netns)
}
