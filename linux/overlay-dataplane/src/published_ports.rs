//! Which nodes and tasks serve each published port, and which ports have changed.
//!
//! ```text
//!   endpoints of one port ─▶ set ─┬─▶ Balancer: nodes, by their number of ready tasks ─┬─ poll_change ─▶ take_changes
//!                                 └─▶ Balancer: tasks of this node ────────────────────┘
//! ```
//!
//! A change costs only the work of its port.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
};

use overlay_lb::{
    Backend, Balancer, Change, Config, Frontend, Policy,
    swarm::{self, MeshTable, PortKey, PortTable},
};
use swarm_state::{NodeId, TaskId};

use super::shared_map::SharedMap;

/// Published ports with their backends.
pub(crate) type Ports = SharedMap<PortKey, Arc<PortBackends>>;

/// The backends of a published port.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct PortBackends {
    /// Nodes that get new connections, with their weights.
    pub(crate) nodes: BTreeMap<NodeId, u16>,
    /// Tasks of this node that get new connections, with the ports on which they listen.
    pub(crate) local_tasks: BTreeMap<TaskId, u16>,
    /// Tasks of all nodes that get new connections: some nodes get them addressed to the task.
    pub(crate) serving: BTreeMap<TaskId, ServingTask>,
}

/// A task that gets new connections.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct ServingTask {
    pub(crate) node: NodeId,
    /// Its address on the ingress network.
    pub(crate) address: IpAddr,
    /// The port on which it listens.
    pub(crate) port: u16,
}

/// Published ports that have changed; `None` for removed ones.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct PortChanges(pub(crate) BTreeMap<PortKey, Option<Arc<PortBackends>>>);

/// The published ports of the swarm, as this node handles them.
#[derive(Debug)]
pub(crate) struct PublishedPorts {
    nodes: Balancer<PortKey, NodeId>,
    tasks: Balancer<PortKey, TaskId>,
    ports: Ports,
    changed: BTreeSet<PortKey>,
}

impl Default for PublishedPorts {
    fn default() -> Self {
        let mut config = Config::default();
        config.max_flows = 1; // the kernel knows the flows
        let (nodes, tasks) = (Balancer::new(config.clone(), 0), Balancer::new(config, 0));
        Self {
            nodes,
            tasks,
            ports: Ports::default(),
            changed: BTreeSet::new(),
        }
    }
}

impl PublishedPorts {
    /// Sets the backends of a port; `None` if no known task has it any more.
    pub(crate) fn set(&mut self, port: PortKey, table: Option<&PortTable>) {
        let present = self.ports.get(&port);
        let mut backends = present
            .map(|present| PortBackends::clone(present))
            .unwrap_or_default();
        if let Some(PortTable {
            nodes,
            local,
            serving,
            ..
        }) = table
        {
            let nodes = nodes.iter();
            let nodes = nodes.filter_map(|(id, weight)| {
                Some((id.parse().ok()?, backend(port.port).with_weight(*weight)))
            });
            let tasks = local
                .iter()
                .filter_map(|(task, target)| Some((task.parse().ok()?, backend(*target))));
            set_backends(
                &mut self.nodes,
                port,
                backends.nodes.keys(),
                nodes.collect(),
            );
            set_backends(
                &mut self.tasks,
                port,
                backends.local_tasks.keys(),
                tasks.collect(),
            );
            backends.serving = serving.iter().filter_map(serving_task).collect();
        } else {
            self.nodes.remove_service(port);
            self.tasks.remove_service(port);
        }
        apply_changes(&mut self.nodes, &mut backends.nodes, |_, weight| weight);
        apply_changes(&mut self.tasks, &mut backends.local_tasks, |address, _| {
            address.port()
        });
        let backends = table.map(|_| Arc::new(backends));
        if present != backends.as_ref() {
            self.ports.set(port, backends);
            self.changed.insert(port);
        }
    }

    /// Sets all ports; others are removed.
    pub(crate) fn set_all(&mut self, table: &MeshTable) {
        let removed: Vec<_> = self
            .ports
            .keys()
            .filter(|port| !table.ports.contains_key(port))
            .copied()
            .collect();
        removed.into_iter().for_each(|port| self.set(port, None));
        table
            .ports
            .iter()
            .for_each(|(port, table)| self.set(*port, Some(table)));
    }

    /// All ports. They do not count as changed any more.
    pub(crate) fn take_all(&mut self) -> Ports {
        self.changed.clear();
        self.ports.clone()
    }

    /// The ports that have changed since the last call.
    pub(crate) fn take_changes(&mut self) -> PortChanges {
        let changed = std::mem::take(&mut self.changed).into_iter();
        PortChanges(
            changed
                .map(|port| (port, self.ports.get(&port).cloned()))
                .collect(),
        )
    }
}

fn serving_task(task: &swarm::ServingTask) -> Option<(TaskId, ServingTask)> {
    let swarm::ServingTask {
        id,
        node,
        addresses,
        port,
        ..
    } = task;
    let address = *addresses.iter().find(|address| address.is_ipv4())?;
    Some((
        id.parse().ok()?,
        ServingTask {
            node: node.parse().ok()?,
            address,
            port: *port,
        },
    ))
}

/// The data plane finds the addresses of nodes and tasks by their ids: only the port matters.
fn backend(port: u16) -> Backend {
    Backend::new((Ipv4Addr::UNSPECIFIED, port).into())
}

/// Replaces the backends of a port. The balancer only reports what has changed: nf_tables selects
/// the backends, so the policy does not matter.
fn set_backends<'a, B: Copy + Ord + 'a>(
    balancer: &mut Balancer<PortKey, B>,
    port: PortKey,
    present: impl Iterator<Item = &'a B>,
    backends: BTreeMap<B, Backend>,
) {
    let frontend = Frontend::new(port.protocol, (Ipv4Addr::UNSPECIFIED, port.port).into());
    balancer
        .set_service(port, &[frontend], Policy::RoundRobin)
        .expect("each port is one service");
    for removed in present.filter(|id| !backends.contains_key(id)) {
        balancer.remove_backend(port, *removed);
    }
    for (id, backend) in backends {
        balancer
            .set_backend(port, id, backend)
            .expect("the service was set above");
    }
}

/// Applies the changes that a balancer reports after those of one port.
fn apply_changes<B: Copy + Ord>(
    balancer: &mut Balancer<PortKey, B>,
    backends: &mut BTreeMap<B, u16>,
    value: impl Fn(SocketAddr, u16) -> u16,
) {
    while let Some(change) = balancer.poll_change() {
        if let Change::Backend {
            backend,
            address,
            weight,
            ..
        } = change
        {
            backends.insert(backend, value(address, weight));
        } else if let Change::BackendRemoved { backend, .. } = change {
            backends.remove(&backend);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use overlay_lb::Protocol;

    const WEB: PortKey = PortKey::new(Protocol::Tcp, 8080);
    const DNS: PortKey = PortKey::new(Protocol::Udp, 53);

    #[test]
    fn only_changed_ports_are_reported() {
        let [one, two] = [1, 2].map(|id| NodeId::from_random([id; 16]));
        let task = TaskId::from_random([3; 16]);
        let table = |nodes: &[(NodeId, u16)]| {
            let nodes = nodes
                .iter()
                .map(|(node, weight)| (node.to_string(), *weight));
            PortTable::new("web", nodes.collect(), vec![(task.to_string(), 80)])
        };
        let mut ports = PublishedPorts::default();
        ports.set(WEB, Some(&table(&[(one, 1), (two, 2)])));
        ports.set(DNS, Some(&table(&[(one, 1)])));
        let (nodes, tasks) = ([(one, 1), (two, 2)].into(), [(task, 80)].into());
        let expected = PortBackends {
            nodes,
            local_tasks: tasks,
            ..PortBackends::default()
        };
        assert_eq!(ports.take_changes().0[&WEB].as_deref(), Some(&expected));
        ports.set(WEB, Some(&table(&[(one, 1), (two, 2)])));
        assert!(ports.take_changes().0.is_empty(), "nothing has changed");

        ports.set(WEB, Some(&table(&[(one, 1)])));
        let PortChanges(changes) = ports.take_changes();
        assert_eq!(changes.keys().collect::<Vec<_>>(), [&WEB]);
        assert_eq!(changes[&WEB].as_ref().unwrap().nodes, [(one, 1)].into());

        ports.set_all(&MeshTable::new([(DNS, table(&[(one, 1)]))]));
        assert_eq!(ports.take_changes().0, [(WEB, None)].into());
        assert_eq!(ports.take_all().keys().collect::<Vec<_>>(), [&DNS]);
    }
}
