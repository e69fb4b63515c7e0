//! A network namespace for a container that is not a task.

use std::{
    fs, io,
    net::IpAddr,
    path::{Path, PathBuf},
    sync::Arc,
};

use overlay_linux::{
    link::{Change, Netlink, Op, Route},
    netns::NetNs,
};
use serde_json::Map;
use swarm_api::PortMap;
use swarm_io::blocking;
use tokio::net::UnixStream;

use super::{
    config::EngineConfig,
    discovery::{Engine, EngineChoice, PING_TIMEOUT},
    memory_dir::MemoryDir,
    pause,
    pause_process::NETNS_SOCKET,
    shared::Shared,
    sysctls,
};
use crate::{
    launch::LaunchSpec,
    process::system_error,
    task_runtime::{RuntimeError, engine_error},
};

/// A pause container that holds a network namespace on our behalf. Other containers join the
/// namespace with the network mode `container:ID`.
///
/// It can be started and stopped many times, and outlives this process. Its owner stops and removes
/// it through the engine, by its [`name`](Self::name).
#[derive(Clone, Debug)]
pub struct HeldNamespace {
    /// The state of a dummy node with no tasks, so that no runtime's sweep removes the container.
    shared: Arc<Shared>,
    key: String,
}

/// The settings with which the engine creates the namespace of a [`HeldNamespace`].
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct InitialNetwork {
    /// Docker's `NetworkMode`: a network of the engine, or `none`.
    pub mode: String,
    /// The networks to list besides the mode, which Podman needs.
    pub networks: Vec<String>,
    /// The MAC address in the mode's network, or empty for any.
    pub mac_address: String,
    /// The upstreams of the engine's own DNS server.
    pub dns_servers: Vec<String>,
    /// Docker copies this to any container that joins the namespace.
    pub domain_name: String,
    /// The ports to publish whenever the pause container is in a bridge network.
    pub ports: PortMap,
}

impl HeldNamespace {
    /// Creates a handle. `key` must be the name of an existing directory in `dir`, be unique on
    /// this host, and consist of at most 25 letters and digits.
    #[must_use]
    pub fn new(dir: &Path, key: &str) -> Self {
        Self {
            shared: Arc::new(Shared::new(EngineConfig::new(dir))),
            key: key.to_owned(),
        }
    }

    /// The name of the pause container.
    #[must_use]
    pub fn name(&self) -> String {
        pause::name(&self.key)
    }

    /// Creates the pause container through the socket `engine` and returns its id. Under Docker,
    /// containers that join it inherit its hostname.
    ///
    /// With `engine_network`, the engine creates the namespace, so that the pause container can
    /// also be connected to the engine's networks. See
    /// [`can_use_engine_network`](Self::can_use_engine_network).
    ///
    /// # Errors
    /// Fails if the engine does, or if the container already exists.
    pub async fn create(
        &self,
        engine: &Path,
        hostname: &str,
        engine_network: Option<InitialNetwork>,
    ) -> Result<String, RuntimeError> {
        let engine = connect(engine).await?;
        let launch = LaunchSpec {
            task: self.key.clone(),
            hostname: hostname.to_owned(),
            ..LaunchSpec::default()
        };

        self.reset_files().await?;
        let body = match engine_network {
            Some(_) => pause::holder_request(&self.shared, &engine, &launch).await,
            None => pause::create_request(&self.shared, &engine, &launch, None).await,
        };
        let mut body = body.map_err(system_error("files for the pause container"))?;

        // Podman starts the pause container automatically along with any container that joins it,
        // possibly without our involvement. That container must not end up in the host's network.
        if engine.is_podman() {
            body.host_config.network_mode = "none".to_owned();
        }

        if let Some(initial) = engine_network {
            body.host_config.network_mode = initial.mode;
            body.host_config.dns = initial.dns_servers;
            body.mac_address = initial.mac_address;
            body.domain_name = initial.domain_name;
            for port in initial.ports.keys() {
                body.exposed_ports.insert(port.clone(), Map::new().into());
            }
            body.host_config.port_bindings = initial.ports;
            for network in initial.networks {
                body.networking_config
                    .endpoints_config
                    .entry(network)
                    .or_default();
            }
        }

        let created = pause::create(&self.shared, &engine.client, &self.key, body).await;
        created.map_err(engine_error("create the pause container"))
    }

    /// Whether this process can configure namespaces that the engine creates, which requires the
    /// same user namespace. That is not the case in the demo.
    pub async fn can_use_engine_network(engine: &Path) -> bool {
        let Ok(socket) = UnixStream::connect(engine).await else {
            return false;
        };
        let Some(pid) = socket
            .peer_cred()
            .ok()
            .and_then(|credentials| credentials.pid())
        else {
            return false;
        };

        blocking(move || {
            let own = fs::read_link("/proc/self/ns/user").ok();
            own.is_some() && own == fs::read_link(format!("/proc/{pid}/ns/user")).ok()
        })
        .await
    }

    /// Starts the pause container in a new namespace.
    ///
    /// # Errors
    /// Fails if the engine does, or if the container does not exist.
    pub async fn start(&self, engine: &Path) -> Result<(), RuntimeError> {
        let engine = connect(engine).await?;
        let netns = blocking(NetNs::create)
            .await
            .map_err(system_error("network namespace"))?;

        self.reset_files().await?;
        let memory = self.memory().await;
        pause::run(&engine.client, &memory, &self.name(), &netns).await?;

        // The pause container may have kept the namespace that the engine has created for it.
        let held = pause::netns(&memory).await;
        if let Some(held) = held.map_err(system_error("network namespace"))? {
            blocking(move || {
                sysctls::set_defaults(&held);
                sysctls::disable_forwarding(&held);
            })
            .await;
        }
        Ok(())
    }

    /// Whether the pause container is running and holds the namespace. Returns `true` if that
    /// cannot be determined.
    pub async fn is_running(&self) -> bool {
        pause::runs(&self.memory().await).await
    }

    /// Returns a path through which this process can open the namespace.
    ///
    /// # Errors
    /// Fails if the pause container is not running.
    pub async fn path(&self) -> io::Result<PathBuf> {
        let memory = self.memory().await;
        let netns = pause::netns(&memory)
            .await?
            .ok_or(io::ErrorKind::NotFound)?;

        // Prefer the /proc path, which survives a daemon restart and disappears with the pause
        // container.
        let socket = UnixStream::connect(memory.path().join(NETNS_SOCKET)).await?;
        let pid = socket.peer_cred()?.pid().unwrap_or(0);
        let of_process = PathBuf::from(format!("/proc/{pid}/ns/net"));
        if netns.is_at(&of_process).unwrap_or(false) {
            return Ok(of_process);
        }

        // The process is in another PID namespace or belongs to another user, so fall back to a
        // bind mount.
        let pin = self.pin();
        blocking(move || {
            if !netns.is_at(&pin)? {
                netns.pin(&pin)?;
            }
            Ok(pin)
        })
        .await
    }

    /// Removes the pause container's files. Call this after it has stopped.
    pub async fn release(&self) {
        let pin = self.pin();
        let memory = self.memory().await;
        blocking(move || {
            let _ = NetNs::unpin(&pin); // fails if it is not mounted
            swarm_io::files::sync::discard(&pin);
            memory.remove();
        })
        .await;
    }

    async fn reset_files(&self) -> Result<(), RuntimeError> {
        self.release().await;
        let memory = self.memory().await;
        let created = blocking(move || memory.create(&[])).await;
        created.map_err(system_error("directory for the pause container"))
    }

    async fn memory(&self) -> MemoryDir {
        let this = self.clone();
        blocking(move || this.shared.memory_dir(&this.key)).await
    }

    fn pin(&self) -> PathBuf {
        self.shared.config.data_dir.join(&self.key).join("net")
    }
}

/// Deletes the default route through `gateway` in the network namespace at `path`, if there is one.
///
/// # Errors
/// The namespace cannot be opened or changed.
pub async fn remove_default_route(path: &Path, gateway: IpAddr) -> io::Result<()> {
    let path = path.to_owned();
    blocking(move || delete_default_route(&NetNs::open(path)?, gateway)).await
}

pub(super) fn delete_default_route(netns: &NetNs, gateway: IpAddr) -> io::Result<()> {
    let netlink = Netlink::open_in(netns)?;
    let mut routes = netlink.routes_of_all_tables().map_err(io::Error::other)?;
    routes.retain(|route| {
        route.dest.prefix_len() == 0 && route.via == Some(gateway) && route.table == Route::MAIN
    });

    for route in routes {
        let report = netlink.apply(&[Op::new(Change::DeleteRoute { route })]);
        if let Some((_, error)) = report.failed.into_iter().next() {
            return Err(io::Error::other(error));
        }
    }
    Ok(())
}

async fn connect(socket: &Path) -> Result<Engine, RuntimeError> {
    let choice = EngineChoice::Socket(socket.to_owned());
    let engine = choice.connect(PING_TIMEOUT).await.filter(Engine::works);
    engine.ok_or_else(|| engine_error("use the container engine")("it does not answer"))
}
