//! A machine with dockerd, and for our swarm also with our daemon.

use std::env;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use overlay_lab::Lab;
use overlay_linux::mount;
use swarm_client::api::Client;
use swarm_client::daemon_address::DaemonAddress;
use swarm_client::system_error::Context as _;
use swarm_demo::Processes;
use test_cluster::{Isolation, SubprocessNode};

use crate::daemon::other_executable;
use crate::error::BenchError;
use crate::json::items;
use crate::managers::host::wait_for_answer;

pub(crate) struct Machine {
    pub(crate) node: SubprocessNode,
    /// The API of dockerd.
    pub(crate) engine: Client,
}

impl Machine {
    /// Where dockerd listens in the directory of the node.
    const ENGINE_SOCKET: &str = "engine.sock";

    /// Boots a machine with the address 192.168.99.`number`, and starts dockerd with these archives of `dev/scripts/images`.
    /// `runtimes` is the folder of `dev/scripts/runtimes`, and `engine` a layer in it. `dir` must support overlays.
    ///
    /// # Errors
    ///
    /// The kernel refused, or dockerd failed.
    pub(crate) async fn start(
        lab: &mut Lab,
        dir: &Path,
        number: u8,
        runtimes: &Path,
        engine: &str,
        images: &[&str],
    ) -> Result<Self, BenchError> {
        let name = format!("node{number}");
        let isolation = Self::isolation(runtimes, engine)?;
        let node = SubprocessNode::boot(lab, dir, &name, [192, 168, 99, number].into(), isolation)
            .context("start a machine")?;
        let machine = Self::start_engine(node).await?;

        for image in images {
            let archive = File::open(runtimes.join("images").join(image));
            machine.run(
                "/usr/bin/docker load",
                archive.context("open an image")?.into(),
            )?;
        }
        Ok(machine)
    }

    /// The files of a machine with dockerd.
    pub(crate) fn isolation(runtimes: &Path, engine: &str) -> Result<Isolation, BenchError> {
        let executable = other_executable().map_or_else(env::current_exe, Ok);
        Ok(Isolation::Files {
            layers: vec![runtimes.join(engine), runtimes.join("base")],
            swarm_bin: executable.context("find this program")?,
        })
    }

    /// Starts dockerd, without images, on a node with that [`isolation`](Self::isolation).
    pub(crate) async fn start_engine(node: SubprocessNode) -> Result<Self, BenchError> {
        let socket = node.dir.join(Self::ENGINE_SOCKET);
        let engine = Client::new(DaemonAddress::Unix(socket.clone()));
        let machine = Self { node, engine };

        // Without the variable, Docker's swarm mode asks the registry for each task.
        machine.start_in_background(&format!(
            "DOCKER_SERVICE_PREFER_OFFLINE_IMAGE=1 dockerd -l warn -H unix:///run/docker.sock -H unix://{}",
            socket.display()
        ))?;
        wait_for_answer(&machine.node, &machine.engine).await?;
        Ok(machine)
    }

    /// Starts our daemon, and returns its API.
    ///
    /// # Errors
    ///
    /// It does not answer.
    pub(crate) async fn start_daemon(&self) -> Result<Client, BenchError> {
        let socket = self.node.socket();
        self.start_in_background(&format!("swarm-bin daemon -H unix://{}", socket.display()))?;

        let client = Client::new(DaemonAddress::Unix(socket));
        wait_for_answer(&self.node, &client).await?;
        Ok(client)
    }

    pub(crate) fn engine_socket(&self) -> PathBuf {
        self.node.dir.join(Self::ENGINE_SOCKET)
    }

    /// The resident memory of our daemon, and the part of it that is not backed by files, in bytes.
    pub(super) fn daemon_memory(&self) -> Option<[f64; 2]> {
        let processes = Processes::read();
        let tree = processes.tree(self.node.init_pid());
        let daemon = tree.iter().find(|process| process.subcommand == "daemon")?;
        let private_kib = daemon.resident_kib.saturating_sub(daemon.file_kib);
        Some([daemon.resident_kib, private_kib].map(|kib| kib as f64 * 1024.0))
    }

    /// Succeeds if the engine has no containers.
    pub(super) async fn check_empty(&self) -> Result<(), String> {
        let containers = self.engine.get("/containers/json?all=1").await;
        match items(&containers.map_err(|error| error.to_string())?, "").len() {
            0 => Ok(()),
            count => Err(format!("{} has {count} containers", self.node.name)),
        }
    }

    fn start_in_background(&self, command: &str) -> Result<(), BenchError> {
        let script = format!("{command} >> {} 2>&1 &", self.node.log_path().display());
        self.run(&script, Stdio::null())
    }

    pub(crate) fn run(&self, script: &str, input: Stdio) -> Result<(), BenchError> {
        Ok(self
            .node
            .run_script(script, input)
            .context("run a script")?)
    }
}

/// Keeps the disks of all machines in `dir` in memory, because the computer's file system may not support overlays.
pub(crate) fn mount_disks(dir: &Path) -> Result<(), BenchError> {
    Ok(mount::tmpfs(dir, DISKS_SIZE).context("mount the disks of the machines")?)
}

/// Where `dev/scripts/runtimes` puts its output by default.
pub(crate) fn default_runtimes() -> PathBuf {
    let cache = env::var_os("XDG_CACHE_HOME").map(PathBuf::from);
    let cache = cache.unwrap_or_else(|| env::home_dir().unwrap_or_default().join(".cache"));
    let chosen = env::var_os("OVERLAY_RUNTIMES").map(PathBuf::from);
    chosen.unwrap_or_else(|| cache.join("overlay-runtimes"))
}

/// Returns the folder of `dev/scripts/runtimes`: the chosen one, or its default.
///
/// # Errors
///
/// [`BenchError::Absent`].
pub(crate) fn find_runtimes(chosen: Option<&Path>) -> Result<PathBuf, BenchError> {
    let default = default_runtimes();
    let dir = chosen.unwrap_or(&default);

    for layer in ["base", "docker", "docker-stable", "images"] {
        if !dir.join(layer).join("ready").exists() {
            return Err(BenchError::Absent {
                name: dir.join(layer).display().to_string(),
                remedy: "run dev/scripts/runtimes and dev/scripts/images, or name their folder \
                         with --runtimes"
                    .to_owned(),
            });
        }
    }
    Ok(dir.canonicalize().context("find the runtimes")?)
}

/// The limit for the disks of all machines, in bytes.
const DISKS_SIZE: u64 = 4 << 30;
