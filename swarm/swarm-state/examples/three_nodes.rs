//! A cluster of three nodes, without I/O: creates a service, plans its tasks, and prints them.
#![expect(clippy::print_stdout, reason = "this is what an example is for")]

use std::error::Error;
use std::net::IpAddr;

use swarm_state::object::Cluster;
use swarm_state::spec::{Availability, NodeDescription, NodeRole};
use swarm_state::{
    ClusterId, NetworkId, NewNode, NodeId, Operation, RequestError, ServiceId, State, TaskId,
    Timestamp, reconcile,
};

fn main() -> Result<(), Box<dyn Error>> {
    let mut state = State::new();
    for number in 1..=3 {
        add_node(&mut state, number)?;
    }

    // The body of `POST /services/create` in Docker's API.
    let spec = serde_json::from_str(
        r#"{
            "Name": "helloworld",
            "TaskTemplate": {"ContainerSpec": {"Image": "hello"}},
            "Mode": {"Replicated": {"Replicas": 4}},
            "EndpointSpec": {"Ports": [{"TargetPort": 8080, "PublishedPort": 8080}]}
        }"#,
    )?;
    let id = ServiceId::from_random([8; 16]);
    apply(&mut state, Operation::CreateService { id, spec })?;

    // The first plan creates the tasks, the second one assigns them to nodes. A real leader
    // generates random task ids.
    let mut last_id = 0;
    loop {
        let steps = reconcile::plan(&state, NOW, &mut || {
            last_id += 1;
            TaskId::from_random([last_id; 16])
        });
        if steps.is_empty() {
            break;
        }
        apply(&mut state, Operation::Plan { steps })?;
    }

    for task in state.tasks_of(id) {
        let node = &state.nodes()[&task.node_id.ok_or("the task has no node")?];
        let host = node.display_name();
        for address in task
            .networks
            .iter()
            .flat_map(|interface| &interface.addresses)
        {
            println!(
                "{} {} on {host} with {address}",
                task.name, task.status.state
            );
        }
    }

    Ok(())
}

/// The first node creates the cluster, the others join it.
fn add_node(state: &mut State, number: u8) -> Result<(), RequestError> {
    let id = NodeId::from_random([number; 16]);
    let addr = IpAddr::from([192, 168, 99, number]);
    let hostname = format!("n{number}");
    let mut node = NewNode {
        id,
        role: NodeRole::Worker,
        availability: Availability::Active,
        hostname: hostname.clone(),
        addr: Some(addr),
        networks: Box::default(),
    };

    if number == 1 {
        node.role = NodeRole::Manager;
        let cluster = Box::new(Cluster::new(ClusterId::from_random([1; 16])));
        let ingress = NetworkId::from_random([9; 16]);
        let init = Operation::InitCluster {
            cluster,
            node,
            ingress,
        };
        apply(state, init)?;
    } else {
        apply(state, Operation::JoinNode { node })?;
    }

    // A node gets tasks only after it has registered with the leader.
    let description = NodeDescription {
        hostname,
        ..NodeDescription::default()
    };
    let register = Operation::RegisterNode {
        id,
        description: Box::new(description),
        addr,
        data_path_addr: None,
    };
    apply(state, register)
}

/// In a real cluster, Raft replicates the command first, and then every manager applies it.
fn apply(state: &mut State, operation: Operation) -> Result<(), RequestError> {
    state.apply(state.index() + 1, &operation.at(NOW))?;
    Ok(())
}

/// The crate reads no clock: each command contains its time.
const NOW: Timestamp = Timestamp::from_millis(1_790_000_000_000);
