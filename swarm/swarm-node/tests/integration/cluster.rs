//! A cluster of nodes on one network segment. All daemons run in this process; each has its own
//! network namespace and its own runtime, whose threads are in that namespace.

use std::{
    io,
    net::IpAddr,
    ops::Deref,
    path::PathBuf,
    process::{Command, Output},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use overlay_lab::Lab;
use overlay_linux::{
    conntrack::Conntrack,
    link::{Desired, IpVersion, Link, LinkName, Netlink, NetnsLink, Ownership, Route},
    netns::NetNs,
};
use swarm_node::{
    Cause,
    runtime::Stream,
    unstable::{InitRequest, JoinRequest, LogOptions, NodeConfig, RawNode},
};
use swarm_state::{
    NetworkId, Operation, ServiceId, State, TaskId,
    object::{Task, TaskState},
};
use test_cluster::{InProcessNode, timeline};
use test_harness::{wait_for, wait_until};

/// Time for anything that should happen soon.
pub const TIMEOUT: Duration = Duration::from_secs(10);
pub const CLIENT: &str = "192.168.99.10";
pub const CLIENT6: &str = "fd99::10";

/// A node of the cluster.
pub struct TestNode {
    daemon: InProcessNode,
    pub handle: RawNode,
    pub addr: IpAddr,
    pub addr6: IpAddr,
    /// Whether the daemon gets a task runtime at its next start.
    pub runs_tasks: bool,
}

/// The nodes, a client outside of the swarm, and the lab that connects them.
pub struct Cluster {
    pub nodes: Vec<TestNode>,
    pub client: Arc<NetNs>,
    pub lab: Lab,
}

impl Cluster {
    /// Nodes that are in no swarm.
    pub fn new(nodes: usize) -> Self {
        Self::with(nodes, |_, _| {})
    }

    /// One manager and `workers` workers.
    pub fn with_workers(workers: usize) -> Self {
        let cluster = Self::new(1 + workers);
        cluster.init();
        (1..=workers).for_each(|node| cluster.join(node, false));
        cluster
    }

    /// Three managers. The first one leads.
    pub fn with_managers() -> Self {
        let cluster = Self::new(3);
        cluster.init();
        cluster.join(1, true);
        cluster.join(2, true);
        cluster
    }

    /// Calls `prepare` for each node's namespace before it gets its interface.
    pub fn with(nodes: usize, prepare: impl Fn(usize, &NetNs)) -> Self {
        timeline::start();
        let mut lab = Lab::new().unwrap();
        let client = connect(
            &mut lab,
            "client",
            NetNs::create().unwrap(),
            CLIENT,
            CLIENT6,
        );
        let namespaces: Vec<_> = (0..nodes)
            .map(|i| {
                let netns = NetNs::create().unwrap();
                prepare(i, &netns);
                connect(&mut lab, &node_name(i), netns, &ipv4(i), &ipv6(i))
            })
            .collect();
        let nodes = namespaces.into_iter().enumerate().map(|(i, netns)| {
            let daemon = InProcessNode::new(&node_name(i), &netns);
            TestNode {
                handle: start_daemon(&daemon, true),
                daemon,
                addr: ipv4(i).parse().unwrap(),
                addr6: ipv6(i).parse().unwrap(),
                runs_tasks: true,
            }
        });
        Self {
            nodes: nodes.collect(),
            client,
            lab,
        }
    }

    /// Runs a future in the runtime of a node.
    pub fn run<T: Send>(&self, node: usize, future: impl Future<Output = T> + Send) -> T {
        self.nodes[node].run(future)
    }

    pub fn init(&self) {
        let request = InitRequest {
            advertise_addr: "eth1".into(),
            ..InitRequest::default()
        };
        self.run(0, self.nodes[0].handle.init_with(request))
            .unwrap();
    }

    pub fn join(&self, node: usize, as_manager: bool) {
        self.try_join(node, as_manager).unwrap();
    }

    pub fn try_join(&self, node: usize, as_manager: bool) -> Result<(), String> {
        let tokens = self.read(0, |state| state.cluster().unwrap().tokens.clone());
        let token = if as_manager {
            tokens.manager
        } else {
            tokens.worker
        };
        let request = JoinRequest {
            remote_addrs: vec![format!("{}:2377", self.nodes[0].addr)],
            token,
            ..JoinRequest::default()
        };
        self.run(node, self.nodes[node].handle.join_with(request))
            .map_err(|error| error.message)
    }

    pub fn leave(&self, node: usize) {
        self.run(node, self.nodes[node].handle.leave(true)).unwrap();
    }

    /// The file with the Raft log of a manager.
    pub fn raft_log(&self, node: usize) -> PathBuf {
        self.nodes[node].dir.path().join("raft/raft.redb")
    }

    /// Names of a node's interfaces.
    pub fn links(&self, node: usize) -> Vec<String> {
        let interfaces = Netlink::open_in(&self.nodes[node].netns)
            .unwrap()
            .interfaces()
            .unwrap();
        let mut names: Vec<String> = interfaces
            .iter()
            .map(|interface| interface.name.to_string())
            .collect();
        names.sort();
        names
    }

    /// The output of a command in a node's namespace. Panics if the command fails.
    pub fn output(&self, node: usize, command: &str) -> String {
        let output = self.nodes[node].output(command).unwrap();
        assert!(output.status.success(), "{command}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// A value below `/proc/sys/net/ipv6/conf` in a node.
    pub fn ipv6_setting(&self, node: usize, key: &str) -> String {
        let path = format!("/proc/sys/net/ipv6/conf/{key}");
        self.nodes[node]
            .netns
            .run(|| std::fs::read_to_string(path))
            .unwrap()
            .unwrap()
            .trim()
            .to_owned()
    }

    /// Adds a route at the client.
    pub fn route_from_client(&self, network: &str, via: IpAddr) {
        let mut desired = Desired::default();
        desired.links.insert(link_name("eth1"), Link::existing());
        desired
            .routes
            .insert(Route::via(network.parse().unwrap(), via));
        let netlink = Netlink::open_in(&self.client).unwrap();
        let report = netlink
            .reconcile(&Ownership::new("test"), &desired)
            .unwrap();
        assert!(report.is_ok(), "{report}");
    }

    pub fn read<T>(&self, node: usize, read: impl FnOnce(&State) -> T) -> T {
        self.nodes[node].handle.read(read).unwrap()
    }

    pub fn propose(&self, node: usize, operation: Operation) -> Result<(), String> {
        self.run(node, self.nodes[node].handle.propose(operation))
            .map(drop)
            .map_err(|error| error.message)
    }

    pub fn create_network(&self, spec: serde_json::Value) -> NetworkId {
        let id = NetworkId::from_random(unique());
        let spec = Box::new(serde_json::from_value(spec).unwrap());
        self.propose(0, Operation::CreateNetwork { id, spec })
            .unwrap();
        id
    }

    /// Creates an overlay network through any manager.
    pub fn create_network_at(&self, manager: usize, name: &str) -> NetworkId {
        let id = NetworkId::from_random(unique());
        let spec = serde_json::json!({"Name": name, "Driver": "overlay"});
        let spec = Box::new(serde_json::from_value(spec).unwrap());
        self.propose(manager, Operation::CreateNetwork { id, spec })
            .unwrap();
        id
    }

    pub fn create_service(&self, spec: serde_json::Value) -> ServiceId {
        self.try_create_service(0, spec).unwrap()
    }

    /// Returns the error if the swarm rejects the service.
    pub fn try_create_service(
        &self,
        manager: usize,
        spec: serde_json::Value,
    ) -> Result<ServiceId, String> {
        let id = ServiceId::from_random(unique());
        let spec = Box::new(serde_json::from_value(spec).unwrap());
        self.propose(manager, Operation::CreateService { id, spec })
            .map(|()| id)
    }

    /// Changes the specification of a service. Tries again if the service changes meanwhile.
    pub fn update_service(&self, id: ServiceId, change: impl Fn(&mut serde_json::Value)) {
        wait_until("the update is accepted", TIMEOUT, || {
            let (version, spec) = self.read(0, |state| {
                let service = state.service(id).unwrap();
                (service.meta.version, service.spec.clone())
            });
            let mut spec = serde_json::to_value(spec).unwrap();
            change(&mut spec);
            let spec = Box::new(serde_json::from_value(spec).unwrap());
            self.propose(
                0,
                Operation::UpdateService {
                    id,
                    version,
                    spec,
                    rollback: false,
                },
            )
            .is_ok()
        });
    }

    /// Changes the number of replicas of a service.
    pub fn scale(&self, manager: usize, id: ServiceId, replicas: u64) {
        // A manager that has just started may still be applying its log.
        let (version, mut spec) = wait_for("the manager knows the service", TIMEOUT, || {
            self.read(manager, |state| {
                let service = state.service(id)?;
                Some((service.meta.version, service.spec.clone()))
            })
        });
        spec.mode =
            serde_json::from_value(serde_json::json!({"Replicated": {"Replicas": replicas}}))
                .unwrap();
        let update = Operation::UpdateService {
            id,
            version,
            spec: Box::new(spec),
            rollback: false,
        };
        self.propose(manager, update).unwrap();
    }

    /// The number of the service's running tasks, as a manager sees it.
    pub fn running(&self, manager: usize, service: ServiceId) -> usize {
        self.read(manager, |state| {
            let is_running =
                |task: &&Task| task.status.state == TaskState::Running && state.is_expected(task);
            state.tasks_of(service).filter(is_running).count()
        })
    }

    /// Waits until the service has exactly `count` running tasks. Returns the elapsed time.
    pub fn wait_for_tasks(&self, manager: usize, service: ServiceId, count: usize) -> Duration {
        wait_until(&format!("{count} tasks run"), TIMEOUT, || {
            self.running(manager, service) == count
        })
    }

    /// Disconnects a node, stops its daemon without notice, and kills its tasks.
    pub fn power_off(&mut self, node: usize) {
        self.lab.remove_host(&node_name(node)).unwrap();
        self.nodes[node].daemon.power_off();
    }

    /// Stops a daemon like SIGTERM. Its tasks keep running.
    pub fn stop_daemon(&mut self, node: usize) {
        self.run(node, self.nodes[node].handle.shutdown());
        self.crash_daemon(node);
    }

    /// Stops a daemon like SIGKILL. Its tasks keep running.
    pub fn crash_daemon(&mut self, node: usize) {
        self.nodes[node].daemon.crash();
    }

    /// Starts a stopped daemon with the same data directory.
    pub fn restart_daemon(&mut self, node: usize) {
        let node = &mut self.nodes[node];
        // The handle of a crashed daemon still has the lock of the data directory.
        let mut placeholder = InProcessNode::new(&node.name, &node.netns);
        node.handle = start_daemon(&placeholder, false);
        placeholder.crash();

        node.daemon.restart();
        node.handle = start_daemon(&node.daemon, node.runs_tasks);
    }

    pub fn kill_tasks(&self, node: usize) {
        self.nodes[node].kill_tasks();
    }

    /// Whether a task runs on a node, or did.
    pub fn has_task(&self, node: usize, task: TaskId) -> bool {
        self.nodes[node].has_task(task.as_str())
    }

    pub fn kill_task(&self, node: usize, task: TaskId) {
        self.nodes[node].kill_task(task.as_str());
    }

    /// Process ids of the shims of a node's tasks.
    pub fn shims(&self, node: usize) -> Vec<i32> {
        self.nodes[node].shims()
    }

    /// The output of a task, as a manager gets it: stdout and stderr.
    pub fn logs(&self, manager: usize, task: TaskId) -> (String, String) {
        let handle = self.nodes[manager].handle.clone();
        self.run(manager, async move {
            let mut options = LogOptions::default();
            options.stdout = true;
            options.stderr = true;
            let mut lines = handle.logs(vec![task], options).await.unwrap();
            let (mut stdout, mut stderr) = (String::new(), String::new());
            while let Some(line) = lines.recv().await {
                let output = if line.stream == Stream::Stderr {
                    &mut stderr
                } else {
                    &mut stdout
                };
                output.push_str(&String::from_utf8_lossy(&line.line));
            }
            (stdout, stderr)
        })
    }

    /// The namespaces of the service's running tasks.
    pub fn task_namespaces(&self, manager: usize, service: ServiceId) -> Vec<NetNs> {
        let pids: Vec<u32> = self.read(manager, |state| {
            let running = state
                .tasks_of(service)
                .filter(|task| task.status.state == TaskState::Running);
            running
                .filter_map(|task| Some(task.status.container.as_ref()?.pid))
                .collect()
        });
        pids.into_iter()
            .map(|pid| NetNs::of_process(pid).unwrap())
            .collect()
    }

    /// The namespace of one running task of the service.
    pub fn task_namespace(&self, manager: usize, service: ServiceId) -> NetNs {
        self.task_namespaces(manager, service).remove(0)
    }

    /// Failed background tasks, and conflicting assignments of addresses, VNIs and ports as each
    /// running manager sees them.
    fn audit(&self) -> Vec<String> {
        let mut findings = timeline::unexpected_returns();
        for node in self.nodes.iter().filter(|node| node.is_running()) {
            let name = &node.name;
            match node.handle.read(State::audit) {
                Ok(conflicts) => findings.extend(
                    conflicts
                        .iter()
                        .map(|conflict| format!("{name}: {conflict}")),
                ),
                Err(error) if node.handle.local_status().is_manager => {
                    findings.push(format!("{name} cannot be audited: {}", error.message));
                }
                Err(_) => {} // only managers have the state
            }
        }
        findings
    }
}

impl Deref for TestNode {
    type Target = InProcessNode;

    fn deref(&self) -> &InProcessNode {
        &self.daemon
    }
}

impl TestNode {
    fn output(&self, line: &str) -> io::Result<Output> {
        let mut words = line.split(' ');
        let mut command = Command::new(words.next().unwrap());
        self.netns.run(|| command.args(words).output())?
    }

    /// Describes the parts of the desired network state that the node could not apply.
    pub fn data_plane_failures(&self) -> Vec<String> {
        self.handle
            .findings()
            .into_iter()
            .filter(|finding| finding.cause == Cause::DataPlaneFailure)
            .map(|finding| finding.problem)
            .collect()
    }

    /// Prints everything that can explain a failure.
    fn print(&self) {
        println!("{}: {:?}", self.name, self.handle.local_status());
        for failure in self.data_plane_failures() {
            println!("{}: data plane failure: {failure}", self.name);
        }
        let _ = self.handle.read(|state| {
            for node in state.nodes().values() {
                println!(
                    "{} {}: {:?}",
                    node.id, node.description.hostname, node.status
                );
            }
        });
        for version in [IpVersion::V4, IpVersion::V6] {
            let entries = Conntrack::open_in(&self.netns).and_then(|table| table.entries(version));
            println!("{}: conntrack {entries:?}", self.name);
        }
        // Some versions of nft end when they print our sets. The instructions are printed before.
        for command in [
            "nft --debug=netlink list ruleset",
            "ip -d addr",
            "ip neigh",
            "bridge fdb",
        ] {
            if let Ok(output) = self.output(command) {
                let text = String::from_utf8_lossy(&output.stdout);
                println!("{}: {command}\n{text}", self.name);
            }
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.nodes.iter().for_each(TestNode::print);
            return timeline::print();
        }

        let findings = self.audit();
        assert!(
            findings.is_empty(),
            "the audit after the scenario found: {findings:#?}"
        );
    }
}

fn link_name(text: &str) -> LinkName {
    LinkName::new(text).unwrap()
}

pub fn node_name(node: usize) -> String {
    if node == 0 {
        "master".to_owned()
    } else {
        format!("node{node:02}")
    }
}

fn ipv4(node: usize) -> String {
    format!("192.168.99.{}", 100 + node)
}

fn ipv6(node: usize) -> String {
    format!("fd99::{:x}", 0x100 + node)
}

/// Connects a namespace with the lab. It has an IPv6 address if IPv6 is enabled.
fn connect(lab: &mut Lab, name: &str, netns: NetNs, ipv4: &str, ipv6: &str) -> Arc<NetNs> {
    let [ipv4, ipv6] = [format!("{ipv4}/24"), format!("{ipv6}/64")]
        .map(|net| net.parse::<ipnet::IpNet>().unwrap());
    let netns = Arc::new(netns);
    let mut link = NetnsLink::new(Arc::clone(&netns), link_name("eth1")).with_address(ipv4);
    if has_ipv6(&netns) {
        link = link.with_address(ipv6);
    }
    lab.connect(name, link).unwrap();
    netns
}

fn has_ipv6(netns: &NetNs) -> bool {
    let disabled =
        netns.run(|| std::fs::read_to_string("/proc/sys/net/ipv6/conf/all/disable_ipv6"));
    disabled.unwrap().is_ok_and(|value| value.trim() == "0")
}

fn start_daemon(daemon: &InProcessNode, runs_tasks: bool) -> RawNode {
    let config = NodeConfig {
        hostname: daemon.name.clone(),
        runtime: runs_tasks.then(|| daemon.task_runtime()),
        ..NodeConfig::new(daemon.dir.path())
    };
    daemon.run(RawNode::start(config)).unwrap()
}

pub fn unique() -> [u8; 16] {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    let mut bytes = [0; 16];
    bytes[..8].copy_from_slice(
        &NEXT
            .fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed)
            .to_be_bytes(),
    );
    bytes
}
