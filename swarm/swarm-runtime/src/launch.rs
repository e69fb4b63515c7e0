//! The description of a task that a runtime receives.

use std::{collections::BTreeMap, fmt, net::IpAddr, path::PathBuf};

use serde::{Deserialize, Serialize};
use swarm_state::spec::{HealthCheck, NetworkSpec, PortConfig, RegistryAuth, TaskSpec};

/// Everything needed to start a task.
///
/// A runtime stores this for [`adopt`](crate::TaskRuntime::adopt); the serialised form contains no
/// secrets. Missing fields take their defaults and unknown ones are ignored, so that a task
/// survives an upgrade of the daemon.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
#[non_exhaustive]
pub struct LaunchSpec {
    /// The task's id: 25 digits and lower-case letters.
    pub task: String,
    /// The task's display name, such as `helloworld.1`. Its container is named `NAME.TASK`.
    pub name: String,
    /// The host name of the node.
    pub node: String,
    /// The image in the service's specification, see [`Catalog`](crate::Catalog).
    pub image: String,
    /// Overrides the image's entrypoint.
    pub command: Vec<String>,
    /// Appended to the program's own arguments.
    pub args: Vec<String>,
    /// Environment variables, `KEY=value`.
    pub env: Vec<String>,
    /// The task's hostname, up to 64 bytes. If the service specifies none, a container uses its
    /// short id instead, as in Docker.
    pub hostname: String,
    /// `UID`, `UID:GID` or `root`. If empty, a process runs as `nobody`, or as the daemon's user if
    /// its user namespace has no `nobody`.
    pub user: String,
    /// Working directory; by default an empty one that is removed with the task.
    pub dir: Option<String>,
    /// Extra lines for `/etc/hosts`. The task's own name is added after [`prepare`](crate::TaskRuntime::prepare).
    pub hosts: Vec<String>,
    /// Whether the task uses the node's own network namespace.
    pub host_network: bool,
    /// The task's networks other than overlays. If there are any, the runtime has to
    /// [create its namespace](crate::TaskRuntime::create_namespace).
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub engine_networks: Vec<NetworkDefinition>,
    /// The DNS servers of those networks, from [`TaskNamespace`](crate::TaskNamespace). A runtime only stores them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub namespace_dns_servers: Vec<IpAddr>,
    /// Contents of the task's `/etc/resolv.conf`.
    pub resolv_conf: String,
    /// The engine's DNS servers, to which the node forwards queries unless the service has its own.
    /// A runtime only stores them.
    pub default_dns_servers: Vec<IpAddr>,
    /// The labels of its container, with Docker's `com.docker.swarm.*`.
    pub labels: BTreeMap<String, String>,
    /// The full specification, with templates expanded. Tasks with [`TaskSpec::engine_options`] are
    /// only given to a runtime that has an [engine](crate::TaskRuntime::engine).
    pub spec: TaskSpec,
    /// The health check, filled in after `prepare`. The runtime only stores it; the node runs it
    /// through [`exec`](crate::TaskRuntime::exec).
    pub health_check: Option<HealthCheck>,
    /// The ports that the node has opened for this task alone. A runtime only stores them.
    pub host_ports: Vec<PortConfig>,
    /// The task's secrets and configs, which must never be written to disk.
    #[serde(skip)]
    pub files: Vec<TaskFile>,
    /// The service's credentials for the registry of the image.
    #[serde(skip)]
    pub registry_auth: Option<RegistryAuth>,
}

/// A bridge, macvlan or ipvlan network of the swarm, of which each node's engine has an instance.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
#[non_exhaustive]
pub struct NetworkDefinition {
    /// The network's id in the swarm.
    pub id: String,
    /// Its name, driver and settings.
    pub spec: NetworkSpec,
}

/// A secret or config as a read-only file of a task. `Debug` omits the content.
#[derive(Clone, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct TaskFile {
    /// An absolute path without `..`, unique among the task's files.
    pub path: PathBuf,
    /// At most 1000 KiB, unless it comes from a template.
    pub content: Vec<u8>,
    /// The owner's user id.
    pub uid: u32,
    /// The group id.
    pub gid: u32,
    /// The permission bits.
    pub mode: u32,
}

impl TaskFile {
    /// Creates a read-only file that belongs to root.
    #[must_use]
    pub fn new(path: impl Into<PathBuf>, content: impl Into<Vec<u8>>) -> Self {
        Self {
            path: path.into(),
            content: content.into(),
            uid: 0,
            gid: 0,
            mode: 0o444,
        }
    }
}

impl fmt::Debug for TaskFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TaskFile")
            .field("path", &self.path)
            .finish_non_exhaustive()
    }
}
