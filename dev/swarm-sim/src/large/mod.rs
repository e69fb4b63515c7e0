//! A swarm of thousands of nodes, for its costs instead of its faults.
//!
//! The state, the leader and its side of all sessions are the real ones. Raft, the network and the
//! gossip are left out: `gossip-tools simulate` shows that a member's load is the same at any size. One
//! worker decodes and keeps its assignment. The others only report that their tasks run, because
//! 5,000 complete assignments would not fit into memory.

mod load;

use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, Instant};

use serde_json::{Value, from_value, json};
use swarm_state::leader::{AssignmentUpdate, Input, Leader, Output, SessionId, SessionOutput};
use swarm_state::object::{Cluster, TaskState, TaskStatus};
use swarm_state::worker::{AbsentMembers, HEARTBEAT_INTERVAL};
use swarm_state::{
    AssignedTask, Assignment, AssignmentChanges, ClusterId, NetworkId, NewNode, NodeId, Operation,
    ReplyValue, ServiceId, State, TaskId, TaskStatusUpdate, Timestamp,
};

pub use self::load::Load;

/// One manager and its workers. Each [`step`](Self::step) is one heartbeat interval of virtual time.
///
/// ```
/// let mut swarm = swarm_sim::LargeSwarm::new();
/// swarm.join(20);
/// let network = swarm.create_network();
/// swarm.create_service(network, 40, false);
/// swarm.settle();
/// assert_eq!(swarm.running_tasks(), 40);
/// let [leader, worker] = swarm.take_load();
/// assert!(leader.bytes > worker.bytes);
/// ```
#[derive(Debug)]
pub struct LargeSwarm {
    state: State,
    leader: Leader,
    origin: Instant,
    elapsed: Duration,
    last_id: u128,
    sessions: Vec<SessionId>,
    /// The assignment of the first node.
    observed: Option<Assignment>,
    leader_load: Load,
    worker_load: Load,
}

impl LargeSwarm {
    /// A swarm of one node.
    #[expect(clippy::disallowed_methods, reason = "the origin of virtual time")]
    pub fn new() -> Self {
        let origin = Instant::now();
        let mut swarm = Self {
            state: State::new(),
            leader: Leader::new(NodeId::from_random(bits(1)), origin),
            origin,
            elapsed: Duration::ZERO,
            last_id: 0,
            sessions: Vec::new(),
            observed: None,
            leader_load: Load::default(),
            worker_load: Load::default(),
        };
        swarm.leader.lead(origin, 1);
        swarm.join(1);
        swarm
    }

    /// Lets this many nodes join at once.
    pub fn join(&mut self, count: usize) {
        for _ in 0..count {
            let id = NodeId::from_random(self.next_id());
            let number = u32::try_from(self.sessions.len()).unwrap_or(u32::MAX);
            let addr = IpAddr::from(Ipv4Addr::from_bits(FIRST_ADDR.to_bits() + number));
            let hostname = format!("node{number:05}");
            let description = parse(json!({"Hostname": hostname}));
            let node = NewNode {
                id,
                role: Default::default(),
                availability: Default::default(),
                hostname,
                addr: Some(addr),
                networks: Box::default(),
            };

            if number == 0 {
                let cluster = Box::new(Cluster::new(ClusterId::from_random(self.next_id())));
                let ingress = NetworkId::from_random(self.next_id());
                self.apply(Operation::InitCluster {
                    cluster,
                    node,
                    ingress,
                });
            } else {
                self.apply(Operation::JoinNode { node });
            }
            self.sessions.push(self.leader.open_session(self.now(), id));
            self.apply(Operation::RegisterNode {
                id,
                description,
                addr,
                data_path_addr: None,
            });
        }
    }

    /// Creates a network with room for 500 tasks and their nodes.
    pub fn create_network(&mut self) -> NetworkId {
        let id = NetworkId::from_random(self.next_id());
        let ipam = json!({"Config": [{"Subnet": "0.0.0.0/22"}]});
        let spec = parse(json!({"Name": format!("net-{id}"), "IPAM": ipam}));
        self.apply(Operation::CreateNetwork { id, spec });
        id
    }

    /// Creates a service. With a published port, every node learns of all its tasks.
    pub fn create_service(&mut self, network: NetworkId, replicas: u32, is_published: bool) {
        let id = ServiceId::from_random(self.next_id());
        let ports = Vec::from_iter(is_published.then(|| json!({"TargetPort": 80})));
        let spec = parse(json!({
            "Name": format!("service{:05}", self.state.services().len()),
            "TaskTemplate": {"ContainerSpec": {"Image": "hello"}, "Networks": [{"Target": network}]},
            "Mode": {"Replicated": {"Replicas": replicas}},
            "EndpointSpec": {"Ports": ports},
        }));
        self.apply(Operation::CreateService { id, spec });
    }

    /// Runs one heartbeat interval. Returns whether the state has changed.
    pub fn step(&mut self) -> bool {
        let index = self.state.index();
        self.elapsed += HEARTBEAT_INTERVAL;

        for &session in &self.sessions {
            self.leader
                .handle_input(self.origin + self.elapsed, Input::Message(session));
            self.leader_load.messages += 1;
        }
        self.worker_load.messages += 1;

        self.run_leader();
        for session in self.sessions.clone() {
            self.serve(session);
        }
        self.state.index() != index
    }

    /// Runs until all changes have been sent, also those that the leader holds back.
    pub fn settle(&mut self) {
        while (0..QUIET_STEPS).any(|_| self.step()) {}
    }

    /// The number of tasks that run.
    pub fn running_tasks(&self) -> usize {
        self.state
            .tasks()
            .values()
            .filter(|task| task.status.state == TaskState::Running)
            .count()
    }

    /// The virtual time since the start.
    pub const fn elapsed(&self) -> Duration {
        self.elapsed
    }

    /// The loads of the leader and of one worker since the last call.
    pub fn take_load(&mut self) -> [Load; 2] {
        [&mut self.leader_load, &mut self.worker_load].map(std::mem::take)
    }

    fn run_leader(&mut self) {
        loop {
            let now = self.now();
            let date = self.date();
            let output = self.leader_load.compute(|| {
                self.leader.poll_output(now, date, &self.state, &mut || {
                    self.last_id += 1;
                    TaskId::from_random(bits(self.last_id))
                })
            });

            let answer = match output {
                None => return,
                Some(Output::Propose(operation)) => Input::Applied(self.apply(operation)),
                Some(Output::ListAbsentMembers) => Input::AbsentMembers(AbsentMembers::default()),
                Some(Output::RemoveManager(_)) => Input::RemovalFinished,
                Some(Output::ReportLostConnection(_)) => continue,
            };
            self.leader.handle_input(now, answer);
        }
    }

    /// Sends what is due in a session, and reports its new tasks as running.
    fn serve(&mut self, session: SessionId) {
        let now = self.now();
        let output = self
            .leader_load
            .compute(|| self.leader.poll_session(now, session, &self.state));
        let SessionOutput::Send {
            assignment,
            heartbeat,
        } = output
        else {
            panic!("the leader has closed the session of {}", session.node());
        };

        let is_observed = self.sessions.first() == Some(&session);
        let mut messages = u64::from(heartbeat);
        if let Some(update) = assignment {
            let (json, tasks) = self.leader_load.compute(|| encode(&update));
            self.leader_load.bytes += json.len() as u64;
            if is_observed {
                self.receive(&json);
            }
            messages += 1 + self.start_tasks(session.node(), tasks);
        }

        self.leader_load.messages += messages;
        if is_observed {
            self.worker_load.messages += messages;
        }
    }

    fn receive(&mut self, json: &[u8]) {
        self.worker_load.bytes += json.len() as u64;
        self.observed = self.worker_load.compute(|| match &self.observed {
            None => serde_json::from_slice(json).ok(),
            Some(present) => {
                let changes: Box<AssignmentChanges> = serde_json::from_slice(json).ok()?;
                AssignmentUpdate::Changes(changes).apply(Some(present))
            }
        });
        assert!(self.observed.is_some(), "an assignment cannot be decoded");
    }

    /// Returns the number of reports.
    fn start_tasks(&mut self, node: NodeId, tasks: &[AssignedTask]) -> u64 {
        let status = TaskStatus {
            state: TaskState::Running,
            ..TaskStatus::default()
        };
        let new = tasks
            .iter()
            .filter(|assigned| assigned.task.status.state < TaskState::Running);
        let updates: Vec<_> = new
            .map(|assigned| TaskStatusUpdate {
                task: assigned.task.id,
                status: status.clone(),
            })
            .collect();
        if updates.is_empty() {
            return 0;
        }

        self.apply(Operation::UpdateTaskStatuses { node, updates });
        1
    }

    fn apply(&mut self, operation: Operation) -> ReplyValue {
        let index = self.state.index() + 1;
        let command = operation.at(self.date()).with_random(|| [1; 32]);
        self.leader_load.entries += 1;
        let reply = self
            .leader_load
            .compute(|| self.state.apply(index, &command));
        reply.expect("the operation is valid").value
    }

    fn next_id(&mut self) -> [u8; 16] {
        self.last_id += 1;
        bits(self.last_id)
    }

    fn now(&self) -> Instant {
        self.origin + self.elapsed
    }

    fn date(&self) -> Timestamp {
        Timestamp::from_millis(1_790_000_000_000).plus(self.elapsed)
    }
}

impl Default for LargeSwarm {
    fn default() -> Self {
        Self::new()
    }
}

/// The message as it is sent, and the node's own tasks in it.
fn encode(update: &AssignmentUpdate) -> (Vec<u8>, &[AssignedTask]) {
    let (json, tasks) = match update {
        AssignmentUpdate::Complete(assignment) => {
            (serde_json::to_vec(assignment), &*assignment.tasks)
        }
        AssignmentUpdate::Changes(changes) => (serde_json::to_vec(changes), &changes.tasks.changed),
    };
    (json.unwrap_or_default(), tasks)
}

fn parse<T: serde::de::DeserializeOwned>(json: Value) -> T {
    from_value(json).expect("the specification is valid")
}

const fn bits(number: u128) -> [u8; 16] {
    (number << 96 | number).to_be_bytes()
}

const FIRST_ADDR: Ipv4Addr = Ipv4Addr::new(192, 168, 0, 1);
/// The leader holds changes of the nodes back for up to 6 s.
const QUIET_STEPS: u32 = 13;
