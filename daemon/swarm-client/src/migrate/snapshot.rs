//! What an export contains. Nothing here implements `Debug`, because it holds secrets.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::json::at;
use crate::api::{items, text};

/// A whole swarm, whose objects refer to each other by name.
#[derive(Clone, Default, Deserialize, Serialize)]
pub(super) struct Snapshot {
    /// The response to `GET /swarm`, without tokens and certificates.
    pub(super) swarm: Value,
    pub(super) nodes: Vec<Node>,
    pub(super) networks: Vec<Value>,
    pub(super) configs: Vec<Value>,
    pub(super) secrets: Vec<Value>,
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
    pub(super) is_ready: bool,
    pub(super) spec: Value,
}

#[derive(Clone, Deserialize, Serialize)]
pub(super) struct Service {
    pub(super) spec: Value,
    /// The published ports, including the numbers that the swarm has assigned.
    pub(super) ports: Vec<Value>,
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
    /// The `EndpointConfig` for each network of the swarm.
    pub(super) networks: BTreeMap<String, Value>,
}

/// The objects that are created from a specification.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(super) enum Kind {
    Network,
    Config,
    Secret,
    Service,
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

    pub(super) fn host_of(&self, node_id: &str) -> Option<&str> {
        let node = self.nodes.iter().find(|node| node.id == node_id)?;
        Some(&node.host)
    }
}

impl Service {
    pub(super) fn name(&self) -> &str {
        text(&self.spec, "/Name")
    }

    pub(super) fn object(&self) -> String {
        Kind::Service.object(&self.spec)
    }

    pub(super) fn has_mode(&self, mode: &str) -> bool {
        at(&self.spec, "/Mode").get(mode).is_some()
    }

    pub(super) fn is_global(&self) -> bool {
        self.has_mode("Global") || self.has_mode("GlobalJob")
    }

    pub(super) fn is_job(&self) -> bool {
        self.has_mode("ReplicatedJob") || self.has_mode("GlobalJob")
    }

    /// Whether a task that exits successfully is not replaced.
    pub(super) fn runs_once(&self) -> bool {
        let condition = text(&self.spec, "/TaskTemplate/RestartPolicy/Condition");
        self.is_job() || matches!(condition, "none" | "on-failure")
    }

    pub(super) fn mounts(&self) -> &[Value] {
        items(&self.spec, "/TaskTemplate/ContainerSpec/Mounts")
    }

    pub(super) fn has_local_data(&self) -> bool {
        self.mounts().iter().any(is_local)
    }

    /// The replicas that must start where they ran. Those of a global service do so anyway.
    pub(super) fn pinned(&self) -> impl Iterator<Item = &Replica> {
        let is_pinned = self.has_local_data() && !self.is_global();
        self.replicas
            .iter()
            .filter(move |replica| is_pinned && !replica.host.is_empty())
    }

    pub(super) fn finished(&self) -> impl Iterator<Item = &Replica> {
        self.replicas.iter().filter(|replica| replica.is_finished)
    }
}

impl Container {
    pub(super) fn object(&self) -> String {
        format!("container/{}/{}", self.host, self.name)
    }
}

impl Kind {
    /// The name of an object in reports and in `--skip`.
    pub(super) fn object(self, spec: &Value) -> String {
        format!("{}/{}", self.word(), text(spec, "/Name"))
    }

    pub(super) const fn word(self) -> &'static str {
        match self {
            Self::Network => "network",
            Self::Config => "config",
            Self::Secret => "secret",
            Self::Service => "service",
        }
    }
}

/// The settings that can be changed in a running swarm, with their defaults.
pub(super) fn settings() -> [(&'static str, Value); 11] {
    [
        ("/Labels", Value::Null),
        ("/Orchestration/TaskHistoryRetentionLimit", json!(5)),
        ("/Raft/SnapshotInterval", json!(10_000)),
        ("/Raft/KeepOldSnapshots", json!(0)),
        ("/Raft/LogEntriesForSlowFollowers", json!(500)),
        ("/Raft/ElectionTick", json!(10)),
        ("/Raft/HeartbeatTick", json!(1)),
        ("/Dispatcher/HeartbeatPeriod", json!(5 * SECOND)),
        ("/CAConfig/NodeCertExpiry", json!(90 * 24 * 3600 * SECOND)),
        ("/CAConfig/ExternalCAs", Value::Null),
        ("/TaskDefaults", Value::Null),
    ]
}

/// The options of `swarm init` that reproduce a swarm's other settings, each preceded by a space.
pub(super) fn init_options(swarm: &Value) -> String {
    let mut options = String::new();
    let pools = items(swarm, "/DefaultAddrPool");
    let size = at(swarm, "/SubnetSize").as_u64().unwrap_or(24);
    if size != 24 || pools != [json!("10.0.0.0/8")] {
        for pool in pools {
            options += &format!(" --default-addr-pool {}", text(pool, ""));
        }
    }
    if !matches!(size, 0 | 24) {
        options += &format!(" --default-addr-pool-mask-length {size}");
    }

    let port = at(swarm, "/DataPathPort").as_u64().unwrap_or(0);
    if !matches!(port, 0 | 4789) {
        options += &format!(" --data-path-port {port}");
    }
    if at(swarm, "/Spec/EncryptionConfig/AutoLockManagers") == true {
        options += " --autolock";
    }
    options
}

/// Whether another host might lack a mount's content. Many plugins store volumes locally, so only
/// known network file systems count as shared.
fn is_local(mount: &Value) -> bool {
    let file_system = text(mount, "/VolumeOptions/DriverConfig/Options/type");
    matches!(
        text(mount, "/Type").to_ascii_lowercase().as_str(),
        "" | "bind" | "volume"
    ) && !matches!(file_system, "nfs" | "nfs4" | "cifs" | "ceph" | "glusterfs")
}

const SECOND: u64 = 1_000_000_000;
