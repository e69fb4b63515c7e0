//! A node whose daemon is a program.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use ipnet::IpNet;
use nix::sched::{CloneFlags, setns};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use overlay_lab::{Host, Lab, Process};

/// What a node does not share with this computer. Each level includes the ones before it.
#[derive(Debug)]
pub enum Isolation {
    /// The process IDs that the daemon reports are valid for the caller, and tasks outlive the node.
    Network,
    /// It has its own mounts, and all its processes end with it. Needs `nsenter`.
    Processes,
    /// It looks like a fresh host, so programs can use their default paths (see `boot.sh`). Needs
    /// root, and a directory on a file system that supports overlays, such as tmpfs.
    Files {
        /// Folders of `dev/scripts/runtimes`. The first has priority.
        layers: Vec<PathBuf>,
        /// The program to install as `swarm-bin`.
        swarm_bin: PathBuf,
    },
}

/// A running host with the interface `eth1`. Dropping it kills its daemon.
#[derive(Debug)]
pub struct SubprocessNode {
    // The fields are dropped in this order, because `init` cannot end before the daemon is reaped.
    daemon: Option<Process>,
    init: Option<Process>,
    isolation: Isolation,
    /// The host name.
    pub name: String,
    /// Its network namespace, which a reboot replaces.
    pub host: Host,
    /// Everything that survives a reboot.
    pub dir: PathBuf,
}

impl SubprocessNode {
    /// Adds a host with an address in a /24 network, and a directory of its name in `parent`.
    /// Starts no daemon.
    pub fn boot(
        lab: &mut Lab,
        parent: &Path,
        name: &str,
        addr: Ipv4Addr,
        isolation: Isolation,
    ) -> io::Result<Self> {
        let address = IpNet::new_assert(addr.into(), 24);
        let host = lab.add_host(name, &[address]).map_err(io::Error::other)?;
        Self::boot_on(host, parent, name, isolation)
    }

    /// Like [`boot`](Self::boot), on a host that the caller has connected.
    pub fn boot_on(
        host: Host,
        parent: &Path,
        name: &str,
        isolation: Isolation,
    ) -> io::Result<Self> {
        let mut node = Self {
            daemon: None,
            init: None,
            isolation,
            name: name.to_owned(),
            host,
            dir: parent.join(name),
        };
        fs::create_dir_all(&node.dir)?;
        node.start_init()?;

        if matches!(node.isolation, Isolation::Files { .. }) {
            node.run_script(include_str!("configure.sh"), Stdio::null())?;
        }
        Ok(node)
    }

    /// Cuts the power and boots again. Starts no daemon.
    pub fn reboot(&mut self, lab: &mut Lab) -> io::Result<()> {
        // Unplug it first, because a host without power sends no TCP resets.
        lab.remove_host(&self.name).map_err(io::Error::other)?;
        self.daemon = None;
        self.init = None;

        self.host = lab
            .add_host(&self.name, self.host.addresses())
            .map_err(io::Error::other)?;
        self.start_init()
    }

    /// The command that runs this `swarm-bin` as a daemon on [`socket`](Self::socket). `data_dir`
    /// is relative to the node's directory.
    pub fn daemon_command(&self, swarm_bin: impl AsRef<OsStr>, data_dir: &str) -> Command {
        let socket = format!("unix://{}", self.socket().display());
        let mut command = self.command(swarm_bin);
        command.args(["daemon", "--hostname", &self.name, "--host", &socket]);
        command.arg("--data-dir").arg(self.dir.join(data_dir));
        command
    }

    /// Starts a [`command`](Self::command) as the node's daemon, without waiting until it answers.
    pub fn spawn_daemon(&mut self, mut command: Command) -> io::Result<()> {
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.log_path())?;
        command
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);

        let Some(init) = &self.init else {
            self.daemon = Some(self.host.spawn(command)?);
            return Ok(());
        };

        // `nsenter --pid` would stay between this process and the daemon, and get its signals.
        let processes = File::open(format!("/proc/{}/ns/pid", init.id()))?;
        let daemon = self.host.run(|| {
            setns(processes, CloneFlags::CLONE_NEWPID)?;
            command.spawn()
        });
        self.daemon = Some(daemon.flatten()?.into());
        Ok(())
    }

    /// Fails if the daemon has not been started, or has been stopped.
    pub fn daemon_pid(&self) -> io::Result<u32> {
        match &self.daemon {
            Some(daemon) => Ok(daemon.id()),
            None => Err(io::Error::other(format!("{} has no daemon", self.name))),
        }
    }

    /// Sends a signal to the daemon.
    pub fn signal_daemon(&self, signal: Signal) -> io::Result<()> {
        Ok(kill(
            Pid::from_raw(self.daemon_pid()?.cast_signed()),
            signal,
        )?)
    }

    /// Ends the daemon with SIGTERM, and waits for that. Its tasks keep running.
    pub fn terminate_daemon(&mut self) -> io::Result<()> {
        self.signal_daemon(Signal::SIGTERM)?;
        if let Some(mut daemon) = self.daemon.take() {
            daemon.wait()?;
        }
        Ok(())
    }

    /// Ends the daemon with SIGKILL. Its tasks keep running.
    pub fn kill_daemon(&mut self) {
        self.daemon = None;
    }

    /// A command that sees the node's mounts and, if it has its own, its host name.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        if self.init.is_none() {
            return Command::new(program);
        }
        let mut command = self.nsenter();
        command.arg(program);
        command
    }

    /// A shell in all namespaces of the node, with root's environment. It ends at the first
    /// command that fails. Panics if the node has no processes of its own.
    pub fn shell(&self, script: &str) -> Command {
        let mut command = self.nsenter();
        command.args(["--pid", "sh", "-ec", script]);
        command.env_clear().envs(LOGIN_ENVIRONMENT);
        command
    }

    /// Runs a [`shell`](Self::shell) to its end. If it fails, the error has its standard error.
    pub fn run_script(&self, script: &str, input: Stdio) -> io::Result<()> {
        let output = self.shell(script).stdin(input).output()?;
        if !output.status.success() {
            let message = String::from_utf8_lossy(&output.stderr);
            return Err(io::Error::other(format!("{}: {message}", self.name)));
        }
        Ok(())
    }

    /// The ID of the first process. Panics if the node has no processes of its own.
    pub fn init_pid(&self) -> u32 {
        self.init.as_ref().expect("the node is isolated").id()
    }

    /// Where the caller finds an absolute path of the node. Panics like [`init_pid`](Self::init_pid).
    pub fn path(&self, path: impl AsRef<Path>) -> PathBuf {
        format!("/proc/{}/root{}", self.init_pid(), path.as_ref().display()).into()
    }

    /// The socket of the daemon's API.
    pub fn socket(&self) -> PathBuf {
        self.dir.join("docker.sock")
    }

    /// The file to which the daemon's output is appended.
    pub fn log_path(&self) -> PathBuf {
        self.dir.join("log")
    }

    /// The output of all daemons so far.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.log_path()).unwrap_or_default()).into_owned()
    }

    fn start_init(&mut self) -> io::Result<()> {
        let mut shell = Command::new("sh");
        shell.env_clear().envs(LOGIN_ENVIRONMENT);
        match &self.isolation {
            Isolation::Network => return Ok(()),
            // As process 1, the shell reaps the tasks whose daemon was killed.
            Isolation::Processes => shell.args(["-c", "echo booted; sleep infinity & wait"]),
            Isolation::Files { layers, swarm_bin } => {
                let layers: Vec<&OsStr> = layers.iter().map(|dir| dir.as_os_str()).collect();
                shell
                    .args(["-c", include_str!("boot.sh")])
                    .env("DISK", &self.dir)
                    .env("LAYERS", layers.join(OsStr::new(" ")))
                    .env("SWARM_BIN", swarm_bin)
            }
        };
        shell.stdin(Stdio::null()).stdout(Stdio::piped());
        let mut init = self.host.spawn_isolated(shell)?;

        for line in BufReader::new(init.stdout.take().expect("it is piped")).lines() {
            if line? == "booted" {
                self.init = Some(init);
                return Ok(());
            }
        }
        Err(io::Error::other(format!("{} did not boot", self.name)))
    }

    fn nsenter(&self) -> Command {
        let init = self.init_pid().to_string();
        let mut command = Command::new("nsenter");
        command.args(["--target", &init, "--net", "--mount", "--uts", "--ipc"]);
        command
    }
}

const LOGIN_ENVIRONMENT: [(&str, &str); 2] = [
    ("HOME", "/root"),
    (
        "PATH",
        "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    ),
];
