//! A manager, a worker, and a host with the reference plugins.

use std::cell::Cell;
use std::env;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use overlay_lab::Lab;
use serde_json::json;
use swarm_client::system_error::Context as _;
use swarm_demo::DemoError;

use super::plugin::{Container, Operation, Plugin};
use crate::containers::machine::default_runtimes;
use crate::daemon::{PLUGIN_NAME, other_executable};
use crate::error::BenchError;
use crate::managers::host::{ManagerHost, api_error};

pub(super) struct Testbed {
    /// Our plugin on the worker.
    pub(super) overlay: Plugin,
    /// Our plugin on the manager.
    pub(super) other_node: Plugin,
    pub(super) bridge: Plugin,
    pub(super) worker: ManagerHost,
    _manager: ManagerHost,
    _lab: Lab,
    dir: PathBuf,
    containers: Cell<u32>,
}

impl Testbed {
    /// Starts a swarm with one network. `reference` is the directory of the reference plugins.
    ///
    /// # Errors
    ///
    /// A host or a daemon did not start.
    pub(super) async fn start(dir: &Path, reference: &Path) -> Result<Self, BenchError> {
        let mut lab = Lab::new().map_err(DemoError::from)?;
        let manager = ManagerHost::start(&mut lab, dir, 1).await?;
        let worker = ManagerHost::start(&mut lab, dir, 2).await?;
        manager.init_swarm().await?;
        worker.join_swarm_as(&manager, "Worker").await?;

        let network = json!({
            "Name": NETWORK, "Driver": "overlay", "Attachable": true, "IPAM": {"Config": [{"Subnet": SUBNET}]},
        });
        let created = manager.client().post("/networks/create", &network).await;
        created.map_err(api_error("network create"))?;

        let link = dir.join(PLUGIN_NAME);
        let executable = other_executable().map_or_else(env::current_exe, Ok);
        symlink(executable.context("find this program")?, &link).context("create a link")?;

        let bridge = Plugin {
            host: lab.add_host("reference", &[]).map_err(DemoError::from)?,
            program: reference.join("bridge"),
            config: json!({
                "cniVersion": "1.0.0", "name": NETWORK, "type": "bridge", "isDefaultGateway": true, "ipMasq": true,
                "ipam": {"type": "host-local", "subnet": SUBNET, "dataDir": dir.join("host-local")},
            }),
        };

        Ok(Self {
            overlay: overlay_plugin(&worker, &link),
            other_node: overlay_plugin(&manager, &link),
            bridge,
            worker,
            _manager: manager,
            _lab: lab,
            dir: dir.to_owned(),
            containers: Cell::new(0),
        })
    }

    /// Creates a container with a new name and without a network.
    ///
    /// # Errors
    ///
    /// The kernel refused.
    pub(super) fn create_container(&self) -> Result<Container, BenchError> {
        self.containers.set(self.containers.get() + 1);
        Container::create(&self.dir, format!("container{}", self.containers.get()))
    }

    /// Creates a container, and adds it to the network of a plugin.
    ///
    /// # Errors
    ///
    /// The kernel refused, or the plugin failed.
    pub(super) fn add_container(&self, plugin: &Plugin) -> Result<Container, BenchError> {
        let container = self.create_container()?;
        plugin.call(Operation::Add, &container)?;
        Ok(container)
    }
}

/// Returns the directory with `bridge` and `host-local`: the chosen one, or a usual one.
///
/// # Errors
///
/// [`BenchError::Absent`].
pub(super) fn find_reference_plugins(chosen: Option<&Path>) -> Result<PathBuf, BenchError> {
    let of_runtimes = default_runtimes().join("base/usr/lib/cni");
    let candidates = match chosen {
        Some(dir) => vec![dir],
        None => USUAL_DIRS
            .iter()
            .map(Path::new)
            .chain([of_runtimes.as_path()])
            .collect(),
    };

    candidates
        .into_iter()
        .find(|dir| dir.join("bridge").is_file() && dir.join("host-local").is_file())
        .map(Path::to_owned)
        .ok_or_else(|| BenchError::Absent {
            name: "the CNI plugins bridge and host-local".to_owned(),
            remedy: "apt install containernetworking-plugins, or name their directory with \
                     --cni-plugins"
                .to_owned(),
        })
}

fn overlay_plugin(node: &ManagerHost, link: &Path) -> Plugin {
    Plugin {
        host: node.host.clone(),
        program: link.to_owned(),
        config: json!({"cniVersion": "1.0.0", "name": NETWORK, "type": PLUGIN_NAME, "socket": node.socket()}),
    }
}

const NETWORK: &str = "bench";
const SUBNET: &str = "10.200.0.0/16";
const USUAL_DIRS: [&str; 3] = ["/opt/cni/bin", "/usr/lib/cni", "/usr/libexec/cni"];
