//! Time of commands and queries in states of different sizes: `cargo bench -p swarm-state`.
//!
//! Each row is the median of several rounds, in microseconds. `--json` prints one object.
#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]
#![allow(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a benchmark measures time"
)]

use std::hint::black_box;
use std::time::Instant;

use serde_json::{Value, json};
use swarm_state::object::{Cluster, TaskState, TaskStatus};
use swarm_state::{
    ClusterId, ConfigId, CreateTask, NetworkId, NewNode, NodeId, Operation, PlanStep, ServiceId,
    State, TaskId, TaskStatusUpdate, Timestamp, assignment, reconcile,
};

fn main() {
    let mut rows: Vec<(String, f64)> = Vec::new();
    for count in [1_000, 100_000] {
        let mut world = World::new(1);
        for _ in 0..count {
            world.create_config();
        }
        rows.push((
            format!("create_config/{count}_configs"),
            median(100, || world.create_config()),
        ));
    }
    for count in [100, 1_000, 10_000] {
        let mut world = World::new(100);
        let services: Vec<ServiceId> = (0..count).map(|_| world.create_service()).collect();
        let tasks: Vec<TaskId> = services
            .iter()
            .map(|service| world.run_task(*service))
            .collect();
        rows.push((
            format!("create_service/{count}_services"),
            median(100, || {
                world.create_service();
            }),
        ));
        let mut next = tasks.iter();
        rows.push((
            format!("end_task/{count}_services"),
            median(50, || {
                world.report(*next.next().unwrap(), TaskState::Failed)
            }),
        ));
        let node = world.nodes[0];
        rows.push((
            format!("assignment/{count}_services"),
            median(10, || drop(black_box(assignment(&world.state, node)))),
        ));
        rows.push((
            format!("find_service/{count}_services"),
            median(100, || {
                black_box(world.state.find_service(services[0].as_str()).unwrap());
            }),
        ));
    }
    let spread = json!({"Preferences": [{"Spread": {"SpreadDescriptor": "engine.labels.rack"}}]});
    for (name, placement) in [("", json!({})), ("_in_25_racks", spread)] {
        let mut world = World::new(1_000);
        let service = world.create_service_with(&placement);
        for slot in 1..=100_000 {
            world.create_task(service, slot);
        }
        let mut steps = Vec::new();
        let plan = median(3, || {
            steps = reconcile::plan(&world.state, world.state.now(), &mut || {
                TaskId::from_random([0; 16])
            });
            assert!(steps.len() > 99_999);
        });
        rows.push((format!("plan/100000_tasks_on_1000_nodes{name}"), plan));
        let apply = median(1, || {
            world.apply(Operation::Plan {
                steps: std::mem::take(&mut steps),
            })
        });
        rows.push((format!("assign/100000_tasks_on_1000_nodes{name}"), apply));
        let mut snapshots = Vec::new();
        let pause = median(5, || snapshots.push(world.state.to_snapshot()));
        rows.push((format!("snapshot_pause/100000_tasks{name}"), pause));
    }
    if std::env::args().any(|argument| argument == "--json") {
        let rows: Vec<Value> = rows
            .iter()
            .map(|(what, median)| json!({"what": what, "median": median, "unit": "us"}))
            .collect();
        println!("{}", json!({"benchmark": "state", "rows": rows}));
        return;
    }
    for (what, median) in rows {
        println!("{what:48} {median:10.1} us");
    }
}

/// The median time of a call in microseconds.
fn median(rounds: usize, mut run: impl FnMut()) -> f64 {
    let mut times = Vec::new();
    for _ in 0..rounds {
        let start = Instant::now();
        run();
        times.push(start.elapsed().as_secs_f64() * 1e6);
    }
    times.sort_by(f64::total_cmp);
    times[rounds / 2]
}

struct World {
    state: State,
    nodes: Vec<NodeId>,
    /// The number of commands and ids.
    count: u64,
}

impl World {
    fn new(nodes: u16) -> Self {
        let mut world = Self {
            state: State::new(),
            nodes: Vec::new(),
            count: 0,
        };
        for number in 0..nodes {
            let [high, low] = number.to_be_bytes();
            let (id, addr) = (
                NodeId::from_random(world.bits()),
                [192, 168, high, low].into(),
            );
            let hostname = format!("n{number}");
            let role = Default::default();
            let node = NewNode {
                id,
                role,
                availability: Default::default(),
                hostname,
                addr: Some(addr),
                networks: Box::default(),
            };
            if number == 0 {
                let cluster = Box::new(Cluster::new(ClusterId::from_random(world.bits())));
                let ingress = NetworkId::from_random(world.bits());
                world.apply(Operation::InitCluster {
                    cluster,
                    node,
                    ingress,
                });
                let subnet = serde_json::from_value(json!({"Subnet": "10.0.0.0/20"})).unwrap();
                world.apply(Operation::GrowNetwork {
                    id: ingress,
                    subnet: Box::new(subnet),
                });
            } else {
                world.apply(Operation::JoinNode { node });
            }
            let engine = json!({"Engine": {"Labels": {"rack": (number % 25).to_string()}}});
            let description = serde_json::from_value(engine).unwrap();
            world.apply(Operation::RegisterNode {
                id,
                description,
                addr,
                data_path_addr: None,
            });
            world.nodes.push(id);
        }
        world
    }

    fn bits(&mut self) -> [u8; 16] {
        self.count += 1;
        (u128::from(self.count) << 96 | u128::from(self.count)).to_be_bytes()
    }

    fn apply(&mut self, operation: Operation) {
        self.count += 1;
        self.state
            .apply(
                self.count,
                &operation.at(Timestamp::from_millis(1_790_000_000_000)),
            )
            .unwrap();
    }

    fn create_config(&mut self) {
        let id = ConfigId::from_random(self.bits());
        let spec = json!({"Name": format!("c{}", self.count), "Data": ""});
        self.apply(Operation::CreateConfig {
            id,
            spec: serde_json::from_value(spec).unwrap(),
        });
    }

    fn create_service(&mut self) -> ServiceId {
        self.create_service_with(&Value::Null)
    }

    fn create_service_with(&mut self, placement: &Value) -> ServiceId {
        let id = ServiceId::from_random(self.bits());
        let template = json!({"ContainerSpec": {"Image": "hello"}, "Placement": placement});
        let spec = json!({"Name": format!("s{}", self.count), "TaskTemplate": template});
        self.apply(Operation::CreateService {
            id,
            spec: Box::new(serde_json::from_value(spec).unwrap()),
        });
        id
    }

    /// Creates a task of the service and assigns it to a node.
    fn run_task(&mut self, service: ServiceId) -> TaskId {
        let task = self.create_task(service, 1);
        let node = self.nodes[usize::try_from(self.count).unwrap() % self.nodes.len()];
        self.apply(Operation::Plan {
            steps: vec![PlanStep::Assign { task, node }],
        });
        task
    }

    fn create_task(&mut self, service: ServiceId, slot: u64) -> TaskId {
        let task = TaskId::from_random(self.bits());
        let spec_version = self.state.service(service).unwrap().spec_version;
        let create = CreateTask {
            task,
            service,
            base_index: u64::MAX,
            spec_version,
            slot,
            node: None,
            desired: TaskState::Running,
            not_before: Timestamp::default(),
            runs_alongside: None,
        };
        self.apply(Operation::Plan {
            steps: vec![PlanStep::Create(create)],
        });
        task
    }

    fn report(&mut self, task: TaskId, state: TaskState) {
        let node = self.state.task(task).unwrap().node_id.unwrap();
        let status = TaskStatus {
            state,
            ..TaskStatus::default()
        };
        self.apply(Operation::UpdateTaskStatuses {
            node,
            updates: vec![TaskStatusUpdate { task, status }],
        });
    }
}
