use alloc::{borrow::ToOwned, collections::BTreeMap, string::String, vec::Vec};
use core::net::IpAddr;

use super::{Endpoint, Phase, PortKey, View};

/// The published ports of a swarm, as one node handles them.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct MeshTable {
    /// The published ports of services that have tasks, also if none is ready.
    pub ports: BTreeMap<PortKey, PortTable>,
}

/// Where the flows of one published port go.
///
/// The node that a client contacts selects one of [`nodes`](PortTable::nodes) for a new connection;
/// the data plane keeps established connections where they are. The selected node selects one of
/// its [`local`](PortTable::local) tasks: then replacing a task on its node changes nothing on
/// other nodes. Or the first node selects one of [`serving`](PortTable::serving) itself.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct PortTable {
    /// Id of the service that has the port.
    pub service: String,
    /// The nodes with ready tasks, else those with draining ones, and their weights. A weight is
    /// the number of these tasks; with more than 4,096 tasks it is a proportional share of 4,096.
    /// The same on every node; empty if no task serves the port.
    pub nodes: BTreeMap<String, u16>,
    /// Ids of the ready tasks on this node, and the ports on which they listen; the draining ones
    /// if none is ready, else the starting ones.
    pub local: Vec<(String, u16)>,
    /// The tasks that count for [`nodes`](Self::nodes).
    pub serving: Vec<ServingTask>,
}

/// A task that gets new flows of a published port.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct ServingTask {
    /// Its id.
    pub id: String,
    /// Id of its node.
    pub node: String,
    /// Its addresses on the ingress network.
    pub addresses: Vec<IpAddr>,
    /// The port on which it listens.
    pub port: u16,
}

/// Maximum sum of the weights of a published port, unless more nodes have ready tasks.
const MAX_TOTAL_WEIGHT: u64 = 4096;

impl MeshTable {
    /// A table with these ports.
    #[must_use]
    pub fn new(ports: impl IntoIterator<Item = (PortKey, PortTable)>) -> Self {
        Self {
            ports: ports.into_iter().collect(),
        }
    }
}

impl PortTable {
    /// Creates a table without serving tasks.
    #[must_use]
    pub fn new(
        service: impl Into<String>,
        nodes: BTreeMap<String, u16>,
        local: Vec<(String, u16)>,
    ) -> Self {
        Self {
            service: service.into(),
            nodes,
            local,
            serving: Vec::new(),
        }
    }
}

impl ServingTask {
    /// Creates a task that listens on `port` at these addresses.
    #[must_use]
    pub fn new(
        id: impl Into<String>,
        node: impl Into<String>,
        addresses: Vec<IpAddr>,
        port: u16,
    ) -> Self {
        Self {
            id: id.into(),
            node: node.into(),
            addresses,
            port,
        }
    }
}

impl View {
    /// The published ports as `this_node` handles them; only [`PortTable::local`] depends on the
    /// node.
    ///
    /// If several services publish a port, one of them has it.
    #[must_use]
    pub fn mesh_table(&self, this_node: &str) -> MeshTable {
        let tables = self
            .ports()
            .filter_map(|port| Some((port, self.port_table(port, this_node)?)));
        MeshTable::new(tables)
    }

    /// One published port of [`mesh_table`](Self::mesh_table); `None` if no task has it.
    #[must_use]
    pub fn port_table(&self, port: PortKey, this_node: &str) -> Option<PortTable> {
        let tasks = self.with_port(port);
        let service = tasks.first()?.service_id.clone();

        let mut serving = Vec::new();
        for task in in_first_phase(&tasks, &[Phase::Ready, Phase::Draining]) {
            if let Some(target) = target_port(task, port) {
                let addresses = task.addresses.clone();
                serving.push(ServingTask::new(&task.id, &task.node, addresses, target));
            }
        }

        // Other nodes may not know yet that a task is draining, and may learn earlier than this one
        // that a task is ready.
        let mut local_tasks = tasks;
        local_tasks.retain(|task| task.node == this_node);
        let phases = [Phase::Ready, Phase::Draining, Phase::Starting];
        let local = in_first_phase(&local_tasks, &phases)
            .filter_map(|task| Some((task.id.clone(), target_port(task, port)?)))
            .collect();

        Some(PortTable {
            service,
            nodes: node_weights(&serving),
            local,
            serving,
        })
    }
}

fn node_weights(serving: &[ServingTask]) -> BTreeMap<String, u16> {
    let mut tasks_per_node = BTreeMap::<&str, u64>::new();
    for task in serving {
        *tasks_per_node.entry(&task.node).or_default() += 1;
    }

    let total = (serving.len() as u64).max(MAX_TOTAL_WEIGHT);
    let mut weights = BTreeMap::new();
    for (node, tasks) in tasks_per_node {
        let weight = (tasks * MAX_TOTAL_WEIGHT / total).max(1);
        weights.insert(node.to_owned(), u16::try_from(weight).unwrap_or(u16::MAX));
    }
    weights
}

/// The port on which a task of a view serves a published port. Of two targets the lower one counts.
fn target_port(task: &Endpoint, key: PortKey) -> Option<u16> {
    // A view keeps the ports sorted. A scan would be quadratic for a range of ports.
    let first = task.ports.partition_point(|port| port.key() < key);
    let port = task.ports.get(first)?;
    (port.key() == key).then_some(port.target)
}

/// The tasks in the first of these phases that has any.
fn in_first_phase<'t>(
    tasks: &[&'t Endpoint],
    phases: &[Phase],
) -> impl Iterator<Item = &'t Endpoint> {
    let phase = phases
        .iter()
        .copied()
        .find(|phase| tasks.iter().any(|task| task.phase == *phase));

    tasks
        .iter()
        .copied()
        .filter(move |task| Some(task.phase) == phase)
}
