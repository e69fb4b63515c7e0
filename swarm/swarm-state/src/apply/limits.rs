//! Limits on requests that are small themselves, but make the nodes hold or do a lot.
//!
//! Version 0.3 had no limits, so a stored object may exceed one. A request is therefore only rejected if it makes
//! matters worse, and such an object can still be scaled down, changed otherwise or removed.

use std::collections::BTreeSet;

use ipnet::IpNet;
use serde::Serialize;

use super::invalid_argument;
use crate::demand::Demand;
use crate::spec::{ServiceSpec, SwarmSpec};
use crate::{NetworkId, Operation, RequestError, ServiceId, State};

/// An upper bound on a quantity.
struct Limit {
    max: u64,
    /// Completes "the limit is 100 …".
    unit: &'static str,
}

/// A quantity before and after a request.
#[derive(Clone, Copy)]
struct Amount {
    before: u64,
    after: u64,
}

impl State {
    /// Checks that the swarm can carry out an operation within bounded memory. Call this before proposing it,
    /// because [`apply`](Self::apply) has to accept what a manager of version 0.3 accepts.
    ///
    /// # Errors
    /// The operation would exceed a limit, which the message states.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the other operations multiply nothing"
    )]
    pub fn check_limits(&self, operation: &Operation) -> Result<(), RequestError> {
        match operation {
            Operation::CreateService { id, spec }
            | Operation::UpdateService {
                id,
                spec,
                rollback: false,
                ..
            } => self.check_service_limits(*id, spec),
            Operation::UpdateService { id, .. } => {
                match self
                    .service(*id)
                    .and_then(|known| known.previous_spec.as_ref())
                {
                    Some(previous) => self.check_service_limits(*id, previous),
                    None => Ok(()),
                }
            }
            Operation::CreateNetwork { spec, .. } => {
                SUBNETS.check("the network", Amount::new(0, spec.subnets().len()))
            }
            Operation::GrowNetwork { id, subnet } => self.check_growth_limit(*id, &subnet.subnet),
            Operation::InitCluster { cluster, .. } => {
                POOLS.check("the swarm", Amount::new(0, cluster.default_pools.len()))?;
                self.check_history_limit(&cluster.spec)
            }
            Operation::UpdateCluster { spec, .. } => self.check_history_limit(spec),
            _ => Ok(()),
        }
    }

    /// Checks the numbers of tasks and addresses, for the service and for the swarm.
    pub(super) fn check_task_limits(
        &self,
        id: ServiceId,
        spec: &ServiceSpec,
    ) -> Result<(), RequestError> {
        let tasks = self.amount(id, spec, |spec| self.wanted_tasks(spec));
        SERVICE_TASKS.check("the service", tasks)?;
        SWARM_TASKS.check("the swarm", self.total_demand(id, spec, Demand::tasks))?;
        SWARM_ADDRESSES.check("the swarm", self.total_demand(id, spec, Demand::addresses))
    }

    fn check_service_limits(&self, id: ServiceId, spec: &ServiceSpec) -> Result<(), RequestError> {
        let networks = self.amount(id, spec, |spec| spec.task_networks().len() as u64);
        NETWORKS.check("the service", networks)?;
        self.check_task_limits(id, spec)?;

        let files = self.amount(id, spec, |spec| self.file_bytes(spec));
        FILES.check("the service", files.in_mib())?;
        self.check_size_limits(id, spec)
    }

    /// The managers hold a specification once, but assignments and task lists repeat it for each task.
    fn check_size_limits(&self, id: ServiceId, spec: &ServiceSpec) -> Result<(), RequestError> {
        let tasks = self.amount(id, spec, |spec| self.wanted_tasks(spec));
        let check = |limit: &Limit, owner, bytes: Amount| {
            // Nearly any update changes the size, so an object that is above the limit must only not get more tasks.
            let size = bytes.in_mib();
            if size.before > limit.max && tasks.after <= tasks.before {
                return Ok(());
            }
            limit.check(owner, Amount { before: 0, ..size })
        };

        let bytes = self.amount(id, spec, |spec| self.task_bytes(spec));
        check(&SERVICE_SIZE, "the service", bytes)?;

        // The sum encodes every service, which would make deploying many of them quadratic. A small one adds
        // little to it.
        if bytes.after < MIB {
            return Ok(());
        }
        let others = self.services.values().filter(|service| service.id != id);
        let others = others.map(|service| self.task_bytes(&service.spec));
        check(&SWARM_SIZE, "the swarm", bytes.plus(others))
    }

    fn check_growth_limit(&self, id: NetworkId, subnet: &str) -> Result<(), RequestError> {
        let (Some(network), Ok(subnet)) = (self.network(id), subnet.parse::<IpNet>()) else {
            return Ok(());
        };

        let is_enlarged = !subnet.addr().is_unspecified()
            && network.subnets.iter().any(|old| subnet.contains(&old.net));
        let before = network.subnets.len();
        SUBNETS.check(
            "the network",
            Amount::new(before, before + usize::from(!is_enlarged)),
        )
    }

    /// A negative value is the operator's explicit wish to keep all tasks, as in Docker.
    fn check_history_limit(&self, spec: &SwarmSpec) -> Result<(), RequestError> {
        let before = self.history_limit().unwrap_or(usize::MAX);
        HISTORY.check(
            "the swarm",
            Amount::new(before, spec.history_limit().unwrap_or(0)),
        )
    }

    /// Measures the stored specification of a service, and the one that is to replace it.
    fn amount(
        &self,
        id: ServiceId,
        spec: &ServiceSpec,
        measure: impl Fn(&ServiceSpec) -> u64,
    ) -> Amount {
        Amount {
            before: self.service(id).map_or(0, |known| measure(&known.spec)),
            after: measure(spec),
        }
    }

    /// Measures the demands of all services, before and after one of them gets this specification.
    fn total_demand(
        &self,
        id: ServiceId,
        spec: &ServiceSpec,
        measure: fn(Demand, usize) -> u64,
    ) -> Amount {
        let nodes = self.nodes.len();
        let replaced = self.service(id).map(|known| Demand::of(&known.spec));
        let others = self.services.demands().map(|(demand, count)| {
            let count = count - usize::from(replaced == Some(demand));
            measure(demand, nodes).saturating_mul(count as u64)
        });

        self.amount(id, spec, |spec| measure(Demand::of(spec), nodes))
            .plus(others)
    }

    fn wanted_tasks(&self, spec: &ServiceSpec) -> u64 {
        Demand::of(spec).tasks(self.nodes.len())
    }

    /// The size of the service's specification and of its networks, times its tasks.
    fn task_bytes(&self, spec: &ServiceSpec) -> u64 {
        let ids: BTreeSet<_> = spec
            .task_networks()
            .iter()
            .filter_map(|target| self.target_network(target).ok())
            .collect();
        let networks: u64 = ids
            .into_iter()
            .filter_map(|id| self.network(id))
            .map(|network| json_len(&network.spec) + json_len(&network.subnets))
            .sum();

        self.wanted_tasks(spec)
            .saturating_mul(json_len(spec) + networks)
    }

    /// The size of the secrets and configs of one task, which may have each of them at many paths.
    fn file_bytes(&self, spec: &ServiceSpec) -> u64 {
        let Some(container) = &spec.task_template.container_spec else {
            return 0;
        };

        let secrets = container
            .secrets
            .iter()
            .filter_map(|file| Some(&self.secret(file.secret_id.parse().ok()?)?.spec.data));
        let configs = container
            .configs
            .iter()
            .filter_map(|file| Some(&self.config(file.config_id.parse().ok()?)?.spec.data));
        secrets
            .chain(configs)
            .map(|base64| base64.len() as u64 / 4 * 3)
            .sum()
    }
}

impl Limit {
    fn check(&self, owner: &str, amount: Amount) -> Result<(), RequestError> {
        let Self { max, unit } = self;
        let Amount { before, after } = amount;
        if after <= *max || after <= before {
            return Ok(());
        }

        Err(invalid_argument(format!(
            "{owner} would have {after} {unit}, but the limit is {max}"
        )))
    }
}

impl Amount {
    const fn new(before: usize, after: usize) -> Self {
        Self {
            before: before as u64,
            after: after as u64,
        }
    }

    /// Adds the amounts of the objects that the request leaves as they are.
    fn plus(self, others: impl Iterator<Item = u64>) -> Self {
        // A sum that saturates must not hide the growth.
        let others = others.fold(0, u64::saturating_add).min(u64::MAX / 2);
        Self {
            before: others.saturating_add(self.before),
            after: others.saturating_add(self.after),
        }
    }

    const fn in_mib(self) -> Self {
        Self {
            before: self.before.div_ceil(MIB),
            after: self.after.div_ceil(MIB),
        }
    }
}

fn json_len(value: &impl Serialize) -> u64 {
    let json = serde_json::to_vec(value).expect("all keys are strings and all numbers finite");
    json.len() as u64
}

/// The tasks that the services of a swarm may ask for together. That is twice what we simulate.
pub(crate) const MAX_SWARM_TASKS: u64 = 200_000;

const SERVICE_TASKS: Limit = Limit {
    max: 50_000,
    unit: "tasks",
};
const SWARM_TASKS: Limit = Limit {
    max: MAX_SWARM_TASKS,
    unit: "tasks in all services",
};
const SWARM_ADDRESSES: Limit = Limit {
    max: 500_000,
    unit: "addresses (tasks times their networks)",
};
const SERVICE_SIZE: Limit = Limit {
    max: 128,
    unit: SIZE_UNIT,
};
const SWARM_SIZE: Limit = Limit {
    max: 512,
    unit: SIZE_UNIT,
};
/// The data plane cannot name more interfaces in one task.
const NETWORKS: Limit = Limit {
    max: 4095,
    unit: "networks",
};
const FILES: Limit = Limit {
    max: 256,
    unit: "MiB of secrets and configs in each task",
};
/// Each subnet costs every workload of the network a route.
const SUBNETS: Limit = Limit {
    max: 256,
    unit: "subnets",
};
const POOLS: Limit = Limit {
    max: 1024,
    unit: "default address pools",
};
const HISTORY: Limit = Limit {
    max: 10_000,
    unit: "tasks of history for each replica",
};

const SIZE_UNIT: &str =
    "MiB of task definitions (the size of a service and its networks, times its tasks)";
const MIB: u64 = 1 << 20;
