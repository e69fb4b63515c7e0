use alloc::{string::String, vec::Vec};
use core::net::IpAddr;

use super::{Endpoint, Phase, PortKey, ServicePolicy, View};

/// Where the new flows of one published port go. It is the same on every node, unless the service
/// prefers local tasks.
///
/// The node that a client contacts selects one of the [`slots`](Self::slots) for a new connection.
/// The data plane keeps established connections where they are.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct PortTable {
    /// Id of the service that has the port.
    pub service: String,
    /// What the data plane hashes to select a slot.
    pub policy: ServicePolicy,
    /// The ready tasks, by id. If there is none, the draining ones.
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
    /// Whether it is a local task of a service that prefers those.
    pub is_preferred: bool,
}

impl PortTable {
    /// The port's slot table. `target` returns what the slots of a task contain, such as a DNAT
    /// target, or `None` if the data plane cannot reach the task.
    pub fn slots<T: Clone>(&self, target: impl Fn(&ServingTask) -> Option<T>) -> Vec<T> {
        let has_preferred = self
            .serving
            .iter()
            .any(|task| task.is_preferred && target(task).is_some());

        let reachable: Vec<(&str, T)> = self
            .serving
            .iter()
            .filter(|task| task.is_preferred || !has_preferred)
            .filter_map(|task| Some((task.id.as_str(), target(task)?)))
            .collect();
        self.policy.slots(&reachable)
    }
}

impl View {
    /// The tasks behind a published port; `None` if no task has it. The cost does not depend on the
    /// number of ports.
    ///
    /// If several services publish a port, one of them has it.
    #[must_use]
    pub fn port_table(&self, port: PortKey) -> Option<PortTable> {
        let tasks = self.with_port(port);
        let first = tasks.first()?;

        // During an update, a draining task serves better than none.
        let phase = if tasks.iter().any(|task| task.takes_new_flows()) {
            Phase::Ready
        } else {
            Phase::Draining
        };
        let serving = tasks
            .iter()
            .filter(|task| task.phase == phase)
            .filter_map(|task| serving_task(task, port, self.is_preferred(task)))
            .collect();

        Some(PortTable {
            service: first.service_id.clone(),
            policy: first.policy,
            serving,
        })
    }
}

/// If the task has two targets for the port, the lower one counts.
fn serving_task(task: &Endpoint, key: PortKey, is_preferred: bool) -> Option<ServingTask> {
    // A view keeps the ports sorted. A scan would be quadratic for a range of ports.
    let first = task.ports.partition_point(|port| port.key() < key);
    let port = task.ports.get(first).filter(|port| port.key() == key)?;

    Some(ServingTask {
        id: task.id.clone(),
        node: task.node.clone(),
        addresses: task.addresses.clone(),
        port: port.target,
        is_preferred,
    })
}
