use alloc::{string::String, vec::Vec};
use core::net::IpAddr;

use super::{Endpoint, Phase, PortKey, ServicePolicy, View, endpoint::avoid_suspects};

/// The backends of a published port. The table is the same on every node, unless the service
/// prefers local tasks.
///
/// The node that a client contacts picks one of the [`slots`](Self::slots) for each new connection.
/// Keeping established connections on their backend is up to the data plane.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct PortTable {
    /// The id of the service that publishes the port.
    pub service: String,
    /// What the data plane hashes to select a slot.
    pub policy: ServicePolicy,
    /// The ready tasks ordered by id, or the draining ones if none is ready.
    pub serving: Vec<ServingTask>,
}

/// A task that receives new flows from a published port.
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
    /// Whether the task is local and its service prefers local tasks.
    pub is_preferred: bool,
}

impl PortTable {
    /// Builds the port's slot table. `target` maps a task to the value for its slots, such as a
    /// DNAT target, or to `None` if the data plane cannot reach it.
    pub fn slots<T: Clone>(&self, target: impl Fn(&ServingTask) -> Option<T>) -> Vec<T> {
        // Only restrict the table to local tasks if the data plane can actually reach one of them.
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
    /// Returns the tasks behind a published port, or `None` if it is not published. This is an
    /// indexed lookup and does not scan other ports.
    ///
    /// If several services publish the same port, only one of them is used.
    #[must_use]
    pub fn port_table(&self, port: PortKey) -> Option<PortTable> {
        let tasks = self.with_port(port);
        let first = tasks.first()?;
        let tasks = avoid_suspects(&tasks, |task| {
            matches!(task.phase, Phase::Ready | Phase::Draining)
        });

        // During an update, a draining task is better than no task at all.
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

/// Resolves the task's target for a published port. If it lists two, the lower one wins.
fn serving_task(task: &Endpoint, key: PortKey, is_preferred: bool) -> Option<ServingTask> {
    // The view keeps ports sorted, so use binary search. Scanning would be quadratic for a large
    // port range.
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
