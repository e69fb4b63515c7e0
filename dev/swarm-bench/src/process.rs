//! Processes in network namespaces: other programs, and this program with another subcommand.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread;
use std::time::Duration;

use nix::time::clock_getcpuclockid;
use nix::unistd::Pid;
use overlay_lab::Process;
use overlay_linux::netns::NetNs;
use swarm_client::system_error::Context as _;

use crate::error::BenchError;

/// A third-party program and the Debian package that contains it.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Program {
    pub(crate) name: &'static str,
    pub(crate) package: &'static str,
}

pub(crate) const IP: Program = Program {
    name: "ip",
    package: "iproute2",
};
pub(crate) const BRIDGE: Program = Program {
    name: "bridge",
    package: "iproute2",
};
pub(crate) const NFT: Program = Program {
    name: "nft",
    package: "nftables",
};
pub(crate) const ETHTOOL: Program = Program {
    name: "ethtool",
    package: "ethtool",
};
pub(crate) const CHRT: Program = Program {
    name: "chrt",
    package: "util-linux",
};
pub(crate) const WIREGUARD_GO: Program = Program {
    name: "wireguard-go",
    package: "wireguard-go",
};
pub(crate) const WG: Program = Program {
    name: "wg",
    package: "wireguard-tools",
};

impl Program {
    /// Returns the path of the program.
    ///
    /// # Errors
    ///
    /// [`BenchError::Absent`].
    pub(crate) fn find(self) -> Result<PathBuf, BenchError> {
        let path = std::env::var_os("PATH").unwrap_or_default();
        // PATH does not always contain these directories.
        let system_dirs = ["/usr/sbin", "/sbin", "/usr/local/sbin"].map(PathBuf::from);
        std::env::split_paths(&path)
            .chain(system_dirs)
            .find_map(|dir| Some(dir.join(self.name)).filter(|file| file.is_file()))
            .ok_or_else(|| BenchError::Absent {
                name: self.name.to_owned(),
                remedy: format!("apt install {}", self.package),
            })
    }

    /// Returns a command that runs the program.
    ///
    /// # Errors
    ///
    /// [`BenchError::Absent`].
    pub(crate) fn command(self) -> Result<Command, BenchError> {
        self.find().map(Command::new)
    }

    /// Runs the program in a namespace and returns its standard output.
    ///
    /// # Errors
    ///
    /// It is not installed, or it failed.
    pub(crate) fn run(self, netns: &NetNs, args: &[&str]) -> Result<String, BenchError> {
        let mut command = self.command()?;
        command.args(args);
        run_to_end(netns, command, "")
    }
}

/// Returns a command that runs this program.
pub(crate) fn own_program() -> Command {
    Command::new("/proc/self/exe")
}

/// Ends this process, and with it the benchmark, when the launching process has ended.
pub(crate) fn exit_when_stdin_is_closed(dir: PathBuf) {
    thread::spawn(move || {
        let _ = io::stdin().lock().read(&mut [0]);
        swarm_demo::sandbox::remove_files(&dir);
        std::process::exit(1);
    });
}

/// Runs a command in a namespace with `input` as standard input. Returns its standard output.
///
/// # Errors
///
/// The command did not start, or it failed. The error contains its output.
pub(crate) fn run_to_end(
    netns: &NetNs,
    mut command: Command,
    input: &str,
) -> Result<String, BenchError> {
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let name = description(&command);
    let mut child = spawn(netns, command)?;
    if let Some(mut stdin) = child.stdin.take() {
        let _ = stdin.write_all(input.as_bytes()); // a command that does not read its input reports the reason itself
    }
    let output = child.wait_with_output().context("wait for a program")?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let text = [output.stderr, output.stdout].concat();
    let text = String::from_utf8_lossy(&text);
    Err(BenchError::program(
        name,
        format!("{}: {}", output.status, text.trim()),
    ))
}

/// The CPU time of a process, including the threads and children that have ended.
pub(crate) fn cpu_seconds(pid: u32) -> f64 {
    // `stat` counts in steps of 10 ms, which is too coarse for an idle process.
    let own = clock_getcpuclockid(Pid::from_raw(pid.cast_signed())).and_then(|clock| clock.now());

    // The children's user and system time are the 14th and 15th fields after the name.
    let stat = read_proc(pid, "stat");
    let fields = stat.rsplit(')').next().unwrap_or_default();
    let ticks: f64 = fields
        .split_whitespace()
        .skip(13)
        .take(2)
        .filter_map(|field| field.parse::<f64>().ok())
        .sum();
    own.map_or(0.0, |time| Duration::from(time).as_secs_f64()) + ticks / 100.0
}

/// Reads a file of a process in `/proc`. Empty if the process has ended.
pub(crate) fn read_proc(pid: u32, file: &str) -> String {
    fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default()
}

/// A process that is killed when this value is dropped.
#[derive(Debug)]
pub(crate) struct BackgroundProcess {
    name: String,
    child: Process,
}

impl BackgroundProcess {
    /// Starts a program in a namespace. Its output is appended to the file `log`.
    ///
    /// # Errors
    ///
    /// It did not start.
    pub(crate) fn start(
        netns: &NetNs,
        mut command: Command,
        log: &Path,
    ) -> Result<Self, BenchError> {
        let file = open_log(log)?;
        let stdout = file.try_clone().context("open a log file")?;
        command.stdin(Stdio::null()).stdout(stdout).stderr(file);
        let name = description(&command);
        Ok(Self {
            child: spawn(netns, command)?.into(),
            name,
        })
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Checks that the process still runs.
    ///
    /// # Errors
    ///
    /// It has ended.
    pub(crate) fn check(&mut self) -> Result<(), BenchError> {
        match self.child.try_wait() {
            Ok(Some(status)) => Err(BenchError::program(self.name.clone(), status)),
            _ => Ok(()),
        }
    }
}

/// A process whose output is read line by line. It is killed when this value is dropped.
#[derive(Debug)]
pub(crate) struct PipedProcess {
    process: BackgroundProcess,
    stdin: Option<ChildStdin>,
    lines: Receiver<String>,
}

impl PipedProcess {
    /// Starts a program in a namespace. It shares this process's standard error.
    ///
    /// # Errors
    ///
    /// It did not start.
    pub(crate) fn start(netns: &NetNs, mut command: Command) -> Result<Self, BenchError> {
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let name = description(&command);
        let mut child = Process::from(spawn(netns, command)?);
        let (sender, lines) = channel();
        if let Some(stdout) = child.stdout.take() {
            thread::spawn(move || {
                for line in BufReader::new(stdout).lines().map_while(Result::ok) {
                    if sender.send(line).is_err() {
                        break;
                    }
                }
            });
        }
        Ok(Self {
            stdin: child.stdin.take(),
            process: BackgroundProcess { name, child },
            lines,
        })
    }

    /// Closes the standard input of the process and returns its remaining output.
    ///
    /// # Errors
    ///
    /// The next line, or the end, took longer than `timeout`.
    pub(crate) fn finish(&mut self, timeout: Duration) -> Result<String, BenchError> {
        self.stdin = None;
        let mut text = String::new();
        loop {
            match self.lines.recv_timeout(timeout) {
                Ok(line) => text.extend([line.as_str(), "\n"]),
                Err(RecvTimeoutError::Disconnected) => return Ok(text),
                Err(RecvTimeoutError::Timeout) => return Err(self.timeout_error(timeout)),
            }
        }
    }

    fn timeout_error(&self, timeout: Duration) -> BenchError {
        BenchError::Timeout {
            action: self.process.name.clone(),
            seconds: timeout.as_secs(),
        }
    }
}

fn spawn(netns: &NetNs, mut command: Command) -> Result<Child, BenchError> {
    let name = description(&command);
    let spawned = netns
        .run(|| command.spawn())
        .context("enter a network namespace")?;
    spawned.map_err(|error| BenchError::program(name, error))
}

fn open_log(path: &Path) -> Result<File, BenchError> {
    Ok(File::options()
        .create(true)
        .append(true)
        .open(path)
        .context("open a log file")?)
}

/// Returns the name of the program and its first two arguments.
fn description(command: &Command) -> String {
    let program = Path::new(command.get_program())
        .file_name()
        .unwrap_or_default()
        .to_string_lossy();
    let program = if program == "exe" {
        "swarm-bench".into()
    } else {
        program
    };
    let args = command.get_args().take(2).map(|arg| arg.to_string_lossy());
    std::iter::once(program)
        .chain(args)
        .collect::<Vec<_>>()
        .join(" ")
}
