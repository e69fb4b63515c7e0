//! What an export contains. Nothing here implements `Debug`, because it holds secrets.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use swarm_api::{ContainerConfig, EndpointIpamConfig, EndpointSettings, SwarmView};
use swarm_node::unstable::{shell, shell::CommandLine};
use swarm_state::spec::{
    Availability, ConfigSpec, Labels, Mount, NetworkSpec, NodeSpec, PortConfig, RestartCondition,
    SecretSpec, ServiceSpec, Storage,
};

/// A whole swarm, whose objects refer to each other by name.
#[derive(Clone, Default, Deserialize, Serialize)]
pub(super) struct Snapshot {
    /// The response to `GET /swarm`, without tokens and certificates.
    pub(super) swarm: SwarmView,
    pub(super) nodes: Vec<Node>,
    pub(super) networks: Vec<NetworkSpec>,
    pub(super) configs: Vec<ConfigSpec>,
    pub(super) secrets: Vec<SecretSpec>,
    pub(super) services: Vec<Service>,
    pub(super) containers: Vec<Container>,
    /// What the user does without, such as `service/web`.
    pub(super) skipped: BTreeSet<String>,
}

#[derive(Clone, Deserialize, Serialize)]
pub(super) struct Node {
    pub(super) id: String,
    pub(super) host: String,
    pub(super) addr: String,
    /// The port of a manager, unless it is the default.
    pub(super) port: Option<u16>,
    pub(super) is_ready: bool,
    pub(super) spec: NodeSpec,
}

#[derive(Clone, Deserialize, Serialize)]
pub(super) struct Service {
    pub(super) spec: ServiceSpec,
    /// The published ports, including the numbers that the swarm has assigned.
    pub(super) ports: Vec<PortConfig>,
    pub(super) replicas: Vec<Replica>,
}

#[derive(Clone, Default, Deserialize, Serialize)]
pub(super) struct Replica {
    /// Always 0 in a global service.
    pub(super) slot: u64,
    /// Where it last ran, or empty if that is unknown.
    pub(super) host: String,
    pub(super) container: String,
    pub(super) is_running: bool,
    /// Whether it has completed and would not have been restarted.
    pub(super) is_finished: bool,
}

/// A standalone container.
#[derive(Clone, Default, Deserialize, Serialize)]
pub(super) struct Container {
    pub(super) id: String,
    /// The short ID, if the export could not reach its host.
    pub(super) name: String,
    pub(super) host: String,
    pub(super) is_running: bool,
    /// The `EndpointConfig` for each network of the swarm.
    pub(super) networks: BTreeMap<String, EndpointSettings>,
    /// Present if the container depends on the old swarm's daemon, for its socket or its network namespace.
    pub(super) replacement: Option<Replacement>,
}

/// How to create a standalone container again.
#[derive(Clone, Deserialize, Serialize)]
pub(super) struct Replacement {
    pub(super) request: ContainerConfig,
    /// Unlike those of the [`Container`], these include the engine's own networks.
    pub(super) networks: BTreeMap<String, EndpointSettings>,
}

/// An object that is created from a specification.
#[derive(Clone, Copy)]
pub(super) enum Spec<'a> {
    Network(&'a NetworkSpec),
    Config(&'a ConfigSpec),
    Secret(&'a SecretSpec),
    Service(&'a ServiceSpec),
}

impl Snapshot {
    /// The nodes without the stale entries that hosts leave behind when they rejoin.
    pub(super) fn current_nodes(&self) -> Vec<&Node> {
        let mut by_host = BTreeMap::new();
        for node in &self.nodes {
            if node.is_ready || !by_host.contains_key(&node.host) {
                by_host.insert(&node.host, node);
            }
        }
        by_host.into_values().collect()
    }

    pub(super) fn unskipped_services(&self) -> impl Iterator<Item = &Service> {
        self.services
            .iter()
            .filter(|service| !self.skipped.contains(&service.object()))
    }

    pub(super) fn host_of(&self, node_id: &str) -> Option<&str> {
        let node = self.nodes.iter().find(|node| node.id == node_id)?;
        Some(&node.host)
    }
}

impl Node {
    /// Whether the node can be given tasks.
    pub(super) fn is_active(&self) -> bool {
        self.is_ready && self.spec.availability == Availability::Active
    }

    /// Whether the service's constraints allow this node. One about the engine or the platform is assumed to.
    pub(super) fn may_run(&self, service: &Service) -> bool {
        service
            .spec
            .task_template
            .constraints()
            .iter()
            .all(|constraint| {
                let Some((key, value)) =
                    constraint.split_once("==").or(constraint.split_once("!="))
                else {
                    return true;
                };
                let own = match key.trim() {
                    "node.id" => &self.id,
                    "node.hostname" => &self.host,
                    "node.role" => self.spec.role.as_str(),
                    other => match other.strip_prefix("node.labels.") {
                        Some(label) => self.spec.labels.get(label).map_or("", String::as_str),
                        None => return true,
                    },
                };
                own.eq_ignore_ascii_case(value.trim()) == constraint.contains("==")
            })
    }
}

impl Service {
    pub(super) fn name(&self) -> &str {
        &self.spec.name
    }

    pub(super) fn object(&self) -> String {
        Spec::Service(&self.spec).object()
    }

    pub(super) fn is_global(&self) -> bool {
        self.spec.mode.is_global()
    }

    pub(super) fn is_job(&self) -> bool {
        self.spec.mode.is_job()
    }

    /// Whether a task that exits successfully is not replaced.
    pub(super) fn runs_once(&self) -> bool {
        self.is_job()
            || self.spec.task_template.restart_policy().condition() != RestartCondition::Any
    }

    pub(super) fn mounts(&self) -> &[Mount] {
        self.spec.task_template.mounts()
    }

    pub(super) fn is_tied_to_host(&self) -> bool {
        self.mounts()
            .iter()
            .map(Storage::of)
            .any(Storage::is_tied_to_host)
    }

    /// The replicas that must start where they ran. Those of a global service do so anyway.
    pub(super) fn pinned(&self) -> impl Iterator<Item = &Replica> {
        let is_pinned = self.is_tied_to_host() && !self.is_global();
        self.replicas
            .iter()
            .filter(move |replica| is_pinned && !replica.host.is_empty())
    }

    pub(super) fn finished(&self) -> impl Iterator<Item = &Replica> {
        self.replicas.iter().filter(|replica| replica.is_finished)
    }
}

impl Container {
    /// Whether it may have asked for its address. Docker shows one that it has allocated in the same way.
    pub(super) fn has_address_in(&self, network: &str) -> bool {
        self.networks
            .get(network)
            .is_some_and(|endpoint| endpoint.ipam_config != EndpointIpamConfig::default())
    }

    pub(super) fn object(&self) -> String {
        format!("container/{}/{}", self.host, self.name)
    }
}

impl<'a> Spec<'a> {
    /// The name of the object in reports and in `--skip`.
    pub(super) fn object(self) -> String {
        match self {
            Self::Network(spec) => format!("network/{}", spec.name),
            Self::Config(spec) => format!("config/{}", spec.name),
            Self::Secret(spec) => format!("secret/{}", spec.name),
            Self::Service(spec) => format!("service/{}", spec.name),
        }
    }

    pub(super) const fn labels(self) -> &'a Labels {
        match self {
            Self::Network(spec) => &spec.labels,
            Self::Config(spec) => &spec.labels,
            Self::Secret(spec) => &spec.labels,
            Self::Service(spec) => &spec.labels,
        }
    }
}

/// The options of `swarm init` that reproduce a swarm's other settings, each preceded by a space.
pub(super) fn init_options(swarm: &SwarmView) -> CommandLine {
    let mut options = CommandLine::default();
    let pools = &swarm.default_addr_pool;
    let size = swarm.subnet_size;
    if size != 24 || *pools != ["10.0.0.0/8"] {
        for pool in pools {
            options += shell!(" --default-addr-pool {pool}", pool);
        }
    }
    if !matches!(size, 0 | 24) {
        options += shell!(" --default-addr-pool-mask-length {size}", size);
    }

    let port = swarm.data_path_port;
    if !matches!(port, 0 | 4789) {
        options += shell!(" --data-path-port {port}", port);
    }
    if swarm.spec.encryption_config.auto_lock_managers {
        options += shell!(" --autolock");
    }
    options
}
