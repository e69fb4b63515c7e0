//! A machine with dockerd, and for our swarm also with our daemon.
//!
//! It boots with the scripts of the tests' machines, so it has its own network, processes and files.

use std::env;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use overlay_lab::{Host, Lab, Process};
use swarm_client::api::{Client, items};
use swarm_client::daemon_address::DaemonAddress;
use swarm_client::system_error::Context as _;
use swarm_demo::{DemoError, Processes, wait_until};

use crate::daemon::other_executable;
use crate::error::BenchError;

pub(super) struct Machine {
    pub(super) host: Host,
    /// The API of dockerd.
    pub(super) engine: Client,
    init: Process,
    dir: PathBuf,
}

impl Machine {
    /// Boots a machine with the address 192.168.99.`number`, and starts dockerd with the images `busybox:test` and `nginx:test`.
    /// `runtimes` is the folder of `dev/scripts/runtimes`. `dir` must be on a tmpfs.
    ///
    /// # Errors
    ///
    /// The kernel refused, or dockerd failed.
    pub(super) async fn start(
        lab: &mut Lab,
        dir: &Path,
        number: u8,
        runtimes: &Path,
    ) -> Result<Self, BenchError> {
        let name = format!("node{number}");
        let address = format!("192.168.99.{number}/24").parse();
        let address = address.map_err(|error| BenchError::program(name.clone(), error))?;
        let host = lab.add_host(&name, &[address]).map_err(DemoError::from)?;

        let dir = dir.join(name);
        fs::create_dir(&dir).context("create a directory")?;
        let init = boot(&host, &dir, runtimes).await?;
        let socket = dir.join("engine.sock");
        let machine = Self {
            host,
            engine: Client::new(DaemonAddress::Unix(socket.clone())),
            init,
            dir,
        };

        // Without the variable, Docker's swarm mode asks the registry for each task.
        machine.run(CONFIGURE, Stdio::null())?;
        machine.start_in_background(&format!(
            "DOCKER_SERVICE_PREFER_OFFLINE_IMAGE=1 dockerd -l warn -H unix:///run/docker.sock -H unix://{}",
            socket.display()
        ))?;
        machine.wait_for_answer(&machine.engine).await?;

        for image in ["busybox.tar", "nginx.tar"] {
            let archive = File::open(runtimes.join("images").join(image));
            machine.run(
                "/usr/bin/docker load",
                archive.context("open an image")?.into(),
            )?;
        }
        Ok(machine)
    }

    /// Starts our daemon, and returns its API.
    ///
    /// # Errors
    ///
    /// It does not answer.
    pub(super) async fn start_daemon(&self) -> Result<Client, BenchError> {
        let socket = self.dir.join("swarm.sock");
        self.start_in_background(&format!("swarm-bin daemon -H unix://{}", socket.display()))?;

        let client = Client::new(DaemonAddress::Unix(socket));
        self.wait_for_answer(&client).await?;
        Ok(client)
    }

    /// Resident memory of our daemon in bytes.
    pub(super) fn daemon_memory(&self) -> Option<f64> {
        let processes = Processes::read();
        let tree = processes.tree(self.init.id());
        let daemon = tree.iter().find(|process| process.subcommand == "daemon")?;
        Some(daemon.resident_kib as f64 * 1024.0)
    }

    /// Succeeds if the engine has no containers.
    pub(super) async fn check_empty(&self) -> Result<(), String> {
        let containers = self.engine.get("/containers/json?all=1").await;
        match items(&containers.map_err(|error| error.to_string())?, "").len() {
            0 => Ok(()),
            count => Err(format!("{} has {count} containers", self.host.name())),
        }
    }

    async fn wait_for_answer(&self, client: &Client) -> Result<(), BenchError> {
        wait_until("the daemon answers", START_TIMEOUT, async || {
            client.get("/_ping").await.map_err(|error| {
                let log = fs::read_to_string(self.dir.join("log")).unwrap_or_default();
                format!("{error}\n{log}")
            })
        })
        .await?;
        Ok(())
    }

    fn start_in_background(&self, command: &str) -> Result<(), BenchError> {
        let script = format!("{command} >> {}/log 2>&1 &", self.dir.display());
        self.run(&script, Stdio::null())
    }

    fn run(&self, script: &str, input: Stdio) -> Result<(), BenchError> {
        let mut nsenter = clean_command("nsenter");
        nsenter.args(["-t", &self.init.id().to_string()]);
        nsenter.args(["-m", "-n", "-u", "-i", "-p", "sh", "-e", "-c", script]);

        let output = nsenter.stdin(input).output().context("run nsenter")?;
        if !output.status.success() {
            let message = String::from_utf8_lossy(&output.stderr);
            return Err(BenchError::program(self.host.name(), message));
        }
        Ok(())
    }
}

/// Returns the folder of `dev/scripts/runtimes`: the chosen one, or its default.
///
/// # Errors
///
/// [`BenchError::Absent`].
pub(super) fn find_runtimes(chosen: Option<&Path>) -> Result<PathBuf, BenchError> {
    let cache = env::var_os("XDG_CACHE_HOME").map(PathBuf::from);
    let cache = cache.unwrap_or_else(|| env::home_dir().unwrap_or_default().join(".cache"));
    let default = env::var_os("OVERLAY_RUNTIMES").map(PathBuf::from);
    let default = default.unwrap_or_else(|| cache.join("overlay-runtimes"));
    let dir = chosen.unwrap_or(&default);

    for layer in ["base", "docker", "images"] {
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

/// Returns the first process.
async fn boot(host: &Host, dir: &Path, runtimes: &Path) -> Result<Process, BenchError> {
    let executable = other_executable().map_or_else(env::current_exe, Ok);
    let layers = format!("{0}/docker {0}/base", runtimes.display());

    let mut shell = clean_command("sh");
    shell
        .args(["-c", BOOT])
        .env("DISK", dir.join("disk"))
        .env("LAYERS", layers)
        .env("SWARM_BIN", executable.context("find this program")?)
        .stdin(Stdio::null())
        .stdout(Stdio::null());
    let init = host.spawn_isolated(shell).context("start a machine")?;

    let marker = format!("/proc/{}/root/run/machine-booted", init.id());
    wait_until("a machine boots", START_TIMEOUT, async || {
        fs::metadata(&marker).map_err(|error| error.to_string())
    })
    .await?;
    Ok(init)
}

/// A command with the environment of root after a login.
fn clean_command(program: &str) -> Command {
    let mut command = Command::new(program);
    command
        .env_clear()
        .env("HOME", "/root")
        .env("PATH", "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin");
    command
}

const BOOT: &str = include_str!("../../../../dev/test-cluster/src/subprocess/boot.sh");
const CONFIGURE: &str = include_str!("../../../../dev/test-cluster/src/subprocess/configure.sh");

const START_TIMEOUT: Duration = Duration::from_secs(60);
