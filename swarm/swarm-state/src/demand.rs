//! The numbers of tasks and addresses that a service asks for.

use crate::spec::{ServiceMode, ServiceSpec};

/// Services are indexed by this, so the swarm's totals are found without visiting each service.
///
/// The default is the smallest value.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct Demand {
    /// `None` stands for one task on each node.
    tasks: Option<u64>,
    networks: u64,
}

impl Demand {
    /// A job keeps its completed tasks, so all of them count, however few run at a time.
    pub(crate) fn of(spec: &ServiceSpec) -> Self {
        let tasks = match &spec.mode {
            ServiceMode::Replicated(mode) => Some(mode.replicas.unwrap_or(1)),
            ServiceMode::ReplicatedJob(mode) => {
                Some(mode.total_completions.or(mode.max_concurrent).unwrap_or(1))
            }
            ServiceMode::Global(_) | ServiceMode::GlobalJob(_) => None,
        };

        Self {
            tasks,
            networks: spec.task_networks().len() as u64,
        }
    }

    pub(crate) fn tasks(self, nodes: usize) -> u64 {
        self.tasks.unwrap_or(nodes as u64)
    }

    pub(crate) fn addresses(self, nodes: usize) -> u64 {
        self.tasks(nodes).saturating_mul(self.networks)
    }
}
