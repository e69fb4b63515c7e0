//! A simulated cluster: one state, one clock, and nodes that carry out their assignments. The tests
//! of `swarm-docker` use it too.
#![allow(dead_code, unreachable_pub, reason = "each test uses a part")]

use std::net::IpAddr;
use std::time::Duration;

use serde_json::{Value, json};
use swarm_state::object::{
    AttachmentGrant, Cluster, ContainerStatus, Task, TaskState, TaskStatus, UpdateState,
};
use swarm_state::spec::{
    Availability, IpamConfig, NodeDescription, NodeRole, NodeSpec, NodeState, Platform,
    ResourceLimits, ServiceSpec,
};
use swarm_state::{
    AttachRequest, ClusterId, Command, InstalledVersion, NetworkId, NewNode, NodeId,
    NodeStatusUpdate, Operation, PlanStep, Reply, ReplyValue, RequestError, ServiceId, State,
    TaskId, TaskStatusUpdate, Timestamp, Version, assignment, reconcile,
};

#[derive(Clone)]
pub struct World {
    pub state: State,
    pub now: Timestamp,
    pub log: Vec<(u64, Command)>,
    pub nodes: Vec<NodeId>,
    /// The random bytes of new keys, if they are not to differ.
    pub key_bytes: Option<[u8; 32]>,
    /// The number of generated ids.
    ids: u128,
}

impl World {
    /// A cluster of nodes `n1`, `n2`, …; the first one is its manager.
    pub fn new(nodes: u8) -> Self {
        Self::with(nodes, |_| {})
    }

    /// The same with other settings.
    pub fn with(nodes: u8, configure: impl FnOnce(&mut Cluster)) -> Self {
        let hostnames: Vec<String> = (1..=nodes).map(|number| format!("n{number}")).collect();
        Self::with_hostnames(&hostnames, configure)
    }

    /// The same with other host names.
    pub fn with_hostnames(
        hostnames: &[impl ToString],
        configure: impl FnOnce(&mut Cluster),
    ) -> Self {
        let mut world = Self {
            state: State::new(),
            now: Timestamp::from_millis(1_790_000_000_000),
            log: Vec::new(),
            nodes: Vec::new(),
            key_bytes: None,
            ids: 0,
        };
        let mut cluster = Box::new(Cluster::new(ClusterId::from_random(world.bits())));
        configure(&mut cluster);
        let mut cluster = Some(cluster);
        for (hostname, number) in hostnames.iter().zip(0..) {
            let id = NodeId::from_random(world.bits());
            world.start_node(id, number, hostname.to_string(), cluster.take());
        }
        world
    }

    pub fn add_node(&mut self, number: u8) -> NodeId {
        let id = NodeId::from_random(self.bits());
        self.start_node(id, number, format!("n{}", number + 1), None)
    }

    /// Starts a node that creates the cluster or joins it.
    pub fn start_node(
        &mut self,
        id: NodeId,
        number: u8,
        hostname: String,
        cluster: Option<Box<Cluster>>,
    ) -> NodeId {
        let addr = IpAddr::from([192, 168, 99, number.wrapping_add(100)]);
        let role = if number == 0 {
            NodeRole::Manager
        } else {
            NodeRole::Worker
        };
        let node = NewNode {
            id,
            role,
            availability: Default::default(),
            hostname,
            addr: Some(addr),
            networks: Box::default(),
        };
        if let Some(cluster) = cluster {
            let ingress = NetworkId::from_random(self.bits());
            self.ok(Operation::InitCluster {
                cluster,
                node: node.clone(),
                ingress,
            });
            self.ok(Operation::SetManager {
                node: id,
                raft_id: 1,
                addr: (addr, 2377).into(),
            });
        } else {
            self.ok(Operation::JoinNode { node: node.clone() });
        }
        let mut platform = Platform::default();
        platform.architecture = "x86_64".to_owned();
        platform.os = "linux".to_owned();
        let mut resources = ResourceLimits::default();
        resources.nano_cpus = 2_000_000_000;
        resources.memory_bytes = 25_276_514_304;
        let description = NodeDescription {
            hostname: node.hostname,
            installed: Some(InstalledVersion::current(self.now)),
            platform,
            resources,
            ..Default::default()
        };
        self.ok(Operation::RegisterNode {
            id,
            description: Box::new(description),
            addr,
            data_path_addr: None,
        });
        self.nodes.push(id);
        id
    }

    /// Lets a node join without registering. A manager is in the Raft group by then.
    pub fn begin_join(&mut self, role: NodeRole) -> NodeId {
        let id = NodeId::from_random(self.bits());
        let node = NewNode {
            id,
            role,
            availability: Default::default(),
            hostname: String::new(),
            addr: None,
            networks: Box::default(),
        };
        self.ok(Operation::JoinNode { node });

        if role == NodeRole::Manager {
            self.ok(Operation::SetManager {
                node: id,
                raft_id: 99,
                addr: ([192, 168, 99, 99], 2377).into(),
            });
        }
        id
    }

    /// Registers a node with this version.
    pub fn register(&mut self, id: NodeId, version: Version) -> Result<Reply, RequestError> {
        let node = self.state.node(id).unwrap().clone();
        let mut description = Box::new(node.description);
        description.installed = Some(InstalledVersion {
            version,
            since: self.now,
        });
        self.apply(Operation::RegisterNode {
            id,
            description,
            addr: node.status.addr.unwrap_or([192, 168, 99, 99].into()),
            data_path_addr: None,
        })
    }

    /// Different for each call.
    pub fn bits(&mut self) -> [u8; 16] {
        self.ids += 1;
        bits(self.ids)
    }

    pub fn apply(&mut self, operation: Operation) -> Result<Reply, RequestError> {
        let index = u64::try_from(self.log.len()).unwrap() + 1;
        let command = operation.at(self.now).with_random(|| {
            let bits = self.bits();
            self.key_bytes
                .unwrap_or_else(|| [bits, bits].concat().try_into().unwrap())
        });
        let command = Command::from_json(&command.to_entry().unwrap()).unwrap();
        self.log.push((index, command.clone()));
        let reply = self.state.apply(index, &command);
        assert_eq!(self.state.audit(), Vec::<String>::new(), "entry {index}");
        reply
    }

    pub fn ok(&mut self, operation: Operation) -> Reply {
        self.apply(operation)
            .unwrap_or_else(|error| panic!("{error}"))
    }

    pub fn refused(&mut self, operation: Operation) -> String {
        self.apply(operation).unwrap_err().message
    }

    pub fn create_service(&mut self, json: impl ToString) -> ServiceId {
        let id = ServiceId::from_random(self.bits());
        let spec = serde_json::from_str(&json.to_string()).unwrap();
        self.ok(Operation::CreateService {
            id,
            spec: Box::new(spec),
        });
        id
    }

    pub fn create_network(&mut self, json: impl ToString) -> NetworkId {
        self.create_network_or(json)
            .unwrap_or_else(|error| panic!("{error}"))
    }

    /// A request with a new id, whose owner is its name.
    pub fn attach_request(&mut self, name: &str, network: impl ToString) -> AttachRequest {
        AttachRequest::new(TaskId::from_random(self.bits()), name, network.to_string())
    }

    pub fn attach(
        &mut self,
        node: NodeId,
        request: AttachRequest,
    ) -> Result<AttachmentGrant, RequestError> {
        let id = request.id;
        let reply = self.ok(Operation::UpdateAttachments {
            node,
            detach: Vec::new(),
            attach: vec![request],
        });

        if let ReplyValue::Refused(mut refused) = reply.value
            && let Some((_, error)) = refused.pop()
        {
            return Err(error);
        }
        Ok(self.state.attachments()[&id].clone())
    }

    pub fn detach(&mut self, id: TaskId) {
        self.ok(Operation::UpdateAttachments {
            node: self.state.attachments()[&id].node_id,
            detach: vec![id],
            attach: Vec::new(),
        });
    }

    pub fn update_service(&mut self, id: ServiceId, change: impl FnOnce(&mut ServiceSpec)) {
        let service = self.state.service(id).unwrap();
        let (version, mut spec) = (service.meta.version, Box::new(service.spec.clone()));
        change(&mut spec);
        self.ok(Operation::UpdateService {
            id,
            version,
            spec,
            rollback: false,
        });
    }

    /// Changes the specification of a node.
    pub fn update_node(&mut self, id: NodeId, change: impl FnOnce(&mut NodeSpec)) {
        let node = self.state.node(id).unwrap();
        let (version, mut spec) = (node.meta.version, node.spec.clone());
        change(&mut spec);
        self.ok(Operation::UpdateNode { id, version, spec });
    }

    /// Registers a node again, with a changed description.
    pub fn describe(&mut self, id: NodeId, change: impl FnOnce(&mut NodeDescription)) {
        let node = self.state.node(id).unwrap().clone();
        let mut description = Box::new(node.description);
        change(&mut description);
        self.ok(Operation::RegisterNode {
            id,
            description,
            addr: node.status.addr.unwrap(),
            data_path_addr: None,
        });
    }

    /// Takes the swarm back to the time before its last node was upgraded from 0.3.
    pub fn set_version_0_3(&mut self) {
        self.edit(|state| state["cluster"]["version"] = json!([0, 3]));
    }

    pub fn set_availability(&mut self, id: NodeId, availability: Availability) {
        self.update_node(id, |spec| spec.availability = availability);
    }

    pub fn set_node(&mut self, id: NodeId, state: NodeState) {
        let message = String::new();
        self.ok(Operation::SetNodeStatus {
            nodes: vec![NodeStatusUpdate {
                id,
                state,
                message,
                has_left: false,
            }],
        });
    }

    /// Plans until there is nothing to do; returns the number of plans.
    pub fn plan(&mut self) -> usize {
        for round in 0..50 {
            let steps = self.next_steps();
            if steps.is_empty() {
                return round;
            }
            self.ok(Operation::Plan { steps });
        }
        panic!("the plans do not end");
    }

    /// The next plan. A plan examines only what has changed; checks that it lacks no step.
    pub fn next_steps(&mut self) -> Vec<PlanStep> {
        let first_id = self.ids;
        let copy = self.state.clone(); // without the memory of earlier plans
        let all_steps = reconcile::plan(&copy, self.now, &mut || next_task_id(&mut self.ids));
        self.ids = first_id;
        let steps = reconcile::plan(&self.state, self.now, &mut || next_task_id(&mut self.ids));
        assert_eq!(steps, all_steps);
        let deadlines = [&self.state, &copy].map(|state| reconcile::next_deadline(state, self.now));
        if let [deadline, Some(first)] = deadlines {
            assert!(
                deadline.is_some_and(|deadline| deadline <= first),
                "{deadline:?} instead of {first}"
            );
        }
        steps
    }

    /// Lets each ready node report the next state of each task; returns whether there were any.
    pub fn work(&mut self) -> bool {
        let mut has_worked = false;
        for node in self.nodes.clone() {
            if self
                .state
                .node(node)
                .is_none_or(|node| node.status.state != NodeState::Ready)
            {
                continue;
            }
            let tasks = assignment(&self.state, node).unwrap().tasks;
            let steps = tasks
                .iter()
                .filter_map(|assigned| self.step(&assigned.task));
            let updates: Vec<TaskStatusUpdate> = steps.collect();
            if !updates.is_empty() {
                has_worked = true;
                self.ok(Operation::UpdateTaskStatuses { node, updates });
            }
        }
        has_worked
    }

    /// Plans and works until nothing changes. Time does not pass.
    pub fn settle(&mut self) {
        for _ in 0..500 {
            let planned = self.plan() > 0;
            if !self.work() && !planned {
                return;
            }
        }
        panic!("the changes do not end");
    }

    /// Settles, and jumps from deadline to deadline until `duration` has passed.
    pub fn run_for(&mut self, duration: Duration) {
        let end = self.now.plus(duration);
        loop {
            self.settle();

            // As a leader does, because a longer gap between two entries is a jump of the clock.
            let tick = self.now.plus(Duration::from_secs(1800));
            match reconcile::next_deadline(&self.state, self.now) {
                Some(deadline) if deadline <= end.min(tick) => self.now = deadline,
                _ if tick <= end => {
                    self.now = tick;
                    self.ok(Operation::Tick {});
                }
                _ => break,
            }
        }
        self.now = end;
        self.settle();
    }

    /// All nodes acknowledge the releases in their assignments; returns the number of committed
    /// acknowledgements.
    pub fn acknowledge(&mut self) -> usize {
        let nodes = self.nodes.clone();
        self.acknowledge_by(&nodes)
    }

    pub fn acknowledge_by(&mut self, nodes: &[NodeId]) -> usize {
        let assignments = nodes
            .iter()
            .filter_map(|node| assignment(&self.state, *node));
        let sent = assignments
            .filter_map(|assignment| Some((assignment.node, assignment.release_seq?)))
            .collect();
        let acks = self.state.acks_to_commit(&sent);
        let count = acks.len();
        if count > 0 {
            self.ok(Operation::AckAddresses { acks });
        }
        count
    }

    pub fn grow(&mut self, id: NetworkId, subnet: &str) -> Result<Reply, RequestError> {
        let mut config = IpamConfig::default();
        config.subnet = subnet.to_owned();
        self.apply(Operation::GrowNetwork {
            id,
            subnet: Box::new(config),
        })
    }

    pub fn create_network_or(&mut self, json: impl ToString) -> Result<NetworkId, RequestError> {
        let id = NetworkId::from_random(self.bits());
        let spec = Box::new(serde_json::from_str(&json.to_string()).unwrap());
        self.apply(Operation::CreateNetwork { id, spec })
            .map(|_| id)
    }

    pub fn scale(&mut self, id: ServiceId, replicas: u64) {
        let mode = serde_json::json!({"Replicated": {"Replicas": replicas}});
        self.update_service(id, |spec| spec.mode = serde_json::from_value(mode).unwrap());
    }

    pub fn subnet(&self, network: NetworkId) -> String {
        self.state.network(network).unwrap().subnets[0]
            .net
            .to_string()
    }

    /// Changes the JSON of the state.
    pub fn edit(&mut self, change: impl FnOnce(&mut Value)) {
        let mut json = serde_json::from_slice(&self.state.to_json()).unwrap();
        change(&mut json);
        self.state = State::from_json(&serde_json::to_vec(&json).unwrap()).unwrap();
    }

    pub fn report(&mut self, task: TaskId, state: TaskState) {
        let node = self.state.task(task).unwrap().node_id.unwrap();
        let status = TaskStatus {
            timestamp: self.now,
            state,
            message: state.to_string(),
            ..Default::default()
        };
        self.ok(Operation::UpdateTaskStatuses {
            node,
            updates: vec![TaskStatusUpdate { task, status }],
        });
    }

    /// Reports that a reboot or the container engine has ended a task.
    pub fn report_lost(&mut self, task: TaskId) {
        let status = TaskStatus {
            state: TaskState::Failed,
            is_node_at_fault: true,
            ..TaskStatus::default()
        };
        self.ok(Operation::UpdateTaskStatuses {
            node: self.state.task(task).unwrap().node_id.unwrap(),
            updates: vec![TaskStatusUpdate { task, status }],
        });
    }

    /// The tasks that run and should run, by slot.
    pub fn running(&self, service: ServiceId) -> Vec<&Task> {
        let mut tasks: Vec<&Task> = self
            .state
            .tasks_of(service)
            .filter(|task| task.status.state == TaskState::Running && self.state.is_expected(task))
            .collect();
        tasks.sort_by_key(|task| (task.slot, task.node_id));
        tasks
    }

    /// The next state of a task. The programs `true` and `false` end at once, `missing` is
    /// rejected, all others run until they are stopped.
    fn step(&self, task: &Task) -> Option<TaskStatusUpdate> {
        use TaskState::*;
        let image = image_of(task);
        let state = match (task.status.state, task.desired_state) {
            (state, Shutdown | Remove) if state <= Running => Shutdown,
            (Assigned, _) => Accepted,
            (Accepted, _) => Preparing,
            (Preparing, _) if image == "missing" => Rejected,
            (Preparing, _) => Ready,
            (Ready, Running) => Starting,
            (Starting, _) => Running,
            (Running, _) if image == "true" => Complete,
            (Running, _) if image == "false" => Failed,
            _ => return None,
        };
        let container = Some(ContainerStatus {
            id: "c".repeat(64),
            pid: 1,
            exit_code: 0,
        });
        let message = if state == Running {
            "started"
        } else {
            state.as_str()
        }
        .to_owned();
        let status = TaskStatus {
            timestamp: self.now,
            state,
            message,
            container,
            ..Default::default()
        };
        Some(TaskStatusUpdate {
            task: task.id,
            status,
        })
    }
}

fn next_task_id(ids: &mut u128) -> TaskId {
    *ids += 1;
    TaskId::from_random(bits(*ids))
}

fn bits(number: u128) -> [u8; 16] {
    (number << 96 | number).to_be_bytes()
}

/// A replicated service in these networks. Port 0: no published port.
pub fn web(name: &str, replicas: u64, port: u16, networks: &[&str]) -> String {
    let targets: Vec<_> = networks
        .iter()
        .map(|target| serde_json::json!({ "Target": target }))
        .collect();
    let published =
        serde_json::json!({"Protocol": "tcp", "TargetPort": 8080, "PublishedPort": port});
    let ports = if port == 0 { vec![] } else { vec![published] };
    serde_json::json!({
        "Name": name,
        "TaskTemplate": {"ContainerSpec": {"Image": "hello"}, "Networks": targets},
        "Mode": {"Replicated": {"Replicas": replicas}},
        "EndpointSpec": {"Mode": "vip", "Ports": ports},
    })
    .to_string()
}

/// A service that updates one task at a time.
pub fn create(world: &mut World, image: &str, restart_policy: &Value, mode: &Value) -> ServiceId {
    world.create_service(json!({
        "Name": "web", "Mode": mode, "UpdateConfig": {"Parallelism": 1},
        "TaskTemplate": {"ContainerSpec": {"Image": image}, "RestartPolicy": restart_policy},
    }))
}

pub fn image(spec: &mut ServiceSpec, image: &str) {
    spec.task_template.container_spec.as_mut().unwrap().image = image.to_owned();
}

/// The images of the running tasks.
pub fn images(world: &World, service: ServiceId) -> Vec<&str> {
    let mut images: Vec<&str> = world.running(service).into_iter().map(image_of).collect();
    images.sort_unstable();
    images
}

pub fn image_of(task: &Task) -> &str {
    task.spec
        .container_spec
        .as_ref()
        .map_or("", |container| &container.image)
}

pub fn update_state(world: &World, service: ServiceId) -> Option<UpdateState> {
    world
        .state
        .service(service)
        .unwrap()
        .update_status
        .as_ref()
        .map(|status| status.state)
}
