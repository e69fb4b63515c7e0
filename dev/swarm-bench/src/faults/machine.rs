//! A computer that can lose its power: a host with its own processes and its own disk.
//!
//! The disk is an ext4 file system in a file. It is mounted only in the machine's mount namespace,
//! so it is released with the machine's first process, also if the benchmark is killed.

use std::fs::{self, File};
use std::io::Write as _;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::Signal;
use overlay_lab::{Host, Lab};
use swarm_client::api::Client;
use swarm_client::daemon_address::DaemonAddress;
use swarm_client::system_error::Context as _;
use swarm_demo::{DemoError, wait_until};
use test_cluster::{Isolation, SubprocessNode};

use crate::error::BenchError;
use crate::managers::host::START_TIMEOUT;
use crate::process::BackgroundProcess;

/// A machine, switched on or off.
#[derive(Debug)]
pub(super) struct Machine {
    pub(super) name: String,
    /// The address that it gets at its next start.
    pub(super) addr: Ipv4Addr,
    dir: PathBuf,
    /// The `strace` that delays the daemon's fsync calls.
    slow_disk: Option<BackgroundProcess>,
    running: Option<SubprocessNode>,
}

impl Machine {
    /// A machine with an empty disk, switched off.
    pub(super) fn new(dir: &Path, name: &str, addr: Ipv4Addr) -> Result<Self, BenchError> {
        let machine = Self::without_disk(dir, name, addr)?;
        File::create(machine.image())
            .and_then(|image| image.set_len(DISK_BYTES))
            .context("create a disk image")?;

        // Without reserved blocks, a full disk is also full for root.
        run(Command::new("mkfs.ext4")
            .args(["-q", "-m", "0"])
            .arg(machine.image()))?;
        Ok(machine)
    }

    /// A machine with a snapshot of this one's disk, switched off. This one keeps running.
    pub(super) fn clone_as(&self, name: &str, addr: Ipv4Addr) -> Result<Self, BenchError> {
        let clone = Self::without_disk(self.dir.parent().unwrap_or(&self.dir), name, addr)?;

        // A hypervisor also pauses a machine while it takes a snapshot.
        self.signal_daemon(Signal::SIGSTOP)?;
        run(Command::new("sync")
            .arg("--file-system")
            .arg(self.mounted_disk()?))?;
        run(Command::new("cp").arg(self.image()).arg(clone.image()))?;
        self.signal_daemon(Signal::SIGCONT)?;
        Ok(clone)
    }

    fn without_disk(dir: &Path, name: &str, addr: Ipv4Addr) -> Result<Self, BenchError> {
        let dir = dir.join(name);
        fs::create_dir_all(dir.join(MOUNT_POINT)).context("create a directory")?;
        Ok(Self {
            name: name.to_owned(),
            addr,
            dir,
            slow_disk: None,
            running: None,
        })
    }

    /// Boots the machine with a new network namespace. Its daemon may not answer yet.
    pub(super) async fn power_on(&mut self, lab: &mut Lab) -> Result<(), BenchError> {
        // `mount` would reuse the loop device, and so the file system that was shut down.
        wait_until("the disk is released", START_TIMEOUT, async || {
            match run(Command::new("losetup")
                .arg("--associated")
                .arg(self.image()))
            {
                Ok(devices) if devices.is_empty() => Ok(()),
                Ok(devices) => Err(devices),
                Err(error) => Err(error.to_string()),
            }
        })
        .await?;

        let parent = self.dir.parent().unwrap_or(&self.dir);
        let node = SubprocessNode::boot(lab, parent, &self.name, self.addr, Isolation::Processes);
        self.running = Some(node.context("start a machine")?);

        let mut mount = self.running()?.command("mount");
        mount.args(["-o", "loop"]).arg(self.image());
        run(mount.arg(self.dir.join(MOUNT_POINT)))?;
        self.start_daemon()
    }

    /// Cuts the power: the machine sends nothing more, and writes without an fsync are lost.
    pub(super) fn power_off(&mut self, lab: &mut Lab) -> Result<(), BenchError> {
        lab.remove_host(&self.name).map_err(DemoError::from)?;
        self.kill_daemon()?;

        // Also for ext4, this stops the file system without writing its cache or its journal.
        run(Command::new("xfs_io")
            .args(["-x", "-c", "shutdown"])
            .arg(self.mounted_disk()?))?;
        self.slow_disk = None;
        self.running = None;
        Ok(())
    }

    /// Starts the daemon. It may not answer yet.
    pub(super) fn start_daemon(&mut self) -> Result<(), BenchError> {
        let program = std::env::current_exe().context("find this program")?;
        let node = self.running_mut()?;
        let command = node.daemon_command(program, &format!("{MOUNT_POINT}/data"));
        Ok(node.spawn_daemon(command).context("start a daemon")?)
    }

    /// Kills the daemon with SIGKILL. Its tasks keep running.
    pub(super) fn kill_daemon(&mut self) -> Result<(), BenchError> {
        self.running_mut()?.kill_daemon();
        Ok(())
    }

    pub(super) fn signal_daemon(&self, signal: Signal) -> Result<(), BenchError> {
        let sent = self.running()?.signal_daemon(signal);
        Ok(sent.context("send a signal")?)
    }

    /// Delays each fsync of the daemon by this time; `None` ends that.
    pub(super) fn delay_fsync(&mut self, delay: Option<Duration>) -> Result<(), BenchError> {
        self.slow_disk = None;
        let Some(delay) = delay else {
            return Ok(());
        };

        let node = self.running()?;
        let daemon = node.daemon_pid().context("find the daemon")?;
        let inject = format!("inject=fsync,fdatasync:delay_enter={}ms", delay.as_millis());
        let mut strace = Command::new("strace");
        strace.args([
            "-qq",
            "-f",
            "-o",
            "/dev/null",
            "-e",
            "trace=fsync,fdatasync",
        ]);
        strace.args(["-e", &inject, "-p", &daemon.to_string()]);

        let strace = BackgroundProcess::start(node.host.netns(), strace, &node.log_path())?;
        self.slow_disk = Some(strace);
        Ok(())
    }

    /// Occupies all free space of the disk.
    pub(super) fn fill_disk(&self) -> Result<(), BenchError> {
        let filler = self.mounted_disk()?.join(FILLER);
        let mut filler = File::create(filler).context("fill a disk")?;
        for len in [1 << 20, 1024] {
            let block = vec![0; len];
            while filler.write_all(&block).is_ok() {}
        }
        Ok(())
    }

    /// Ends [`fill_disk`](Self::fill_disk).
    pub(super) fn free_disk(&self) -> Result<(), BenchError> {
        let filler = self.mounted_disk()?.join(FILLER);
        Ok(fs::remove_file(filler).context("empty a disk")?)
    }

    pub(super) fn client(&self) -> Client {
        Client::new(DaemonAddress::Unix(self.socket()))
    }

    pub(super) fn host(&self) -> Result<&Host, BenchError> {
        Ok(&self.running()?.host)
    }

    /// The end of the daemon's log.
    pub(super) fn last_log_lines(&self, count: usize) -> String {
        let log = fs::read_to_string(self.dir.join("log")).unwrap_or_default();
        let skipped = log.lines().count().saturating_sub(count);
        log.lines().skip(skipped).collect::<Vec<_>>().join("\n")
    }

    /// The root of the disk, as processes outside of the machine reach it.
    fn mounted_disk(&self) -> Result<PathBuf, BenchError> {
        Ok(self.running()?.path(self.dir.join(MOUNT_POINT)))
    }

    fn image(&self) -> PathBuf {
        self.dir.join("disk.img")
    }

    fn socket(&self) -> PathBuf {
        self.dir.join("docker.sock")
    }

    fn running(&self) -> Result<&SubprocessNode, BenchError> {
        self.running.as_ref().ok_or_else(|| is_off(&self.name))
    }

    fn running_mut(&mut self) -> Result<&mut SubprocessNode, BenchError> {
        self.running.as_mut().ok_or_else(|| is_off(&self.name))
    }
}

/// Fails if a program is missing that the machines need.
pub(super) fn check_programs() -> Result<(), BenchError> {
    for (program, package) in PROGRAMS {
        let started = Command::new(program).arg("-V").output();
        if started.is_err() {
            return Err(BenchError::Absent {
                name: program.to_owned(),
                remedy: format!("apt install {package}"),
            });
        }
    }
    Ok(())
}

/// Runs a program to its end, and returns its output.
fn run(command: &mut Command) -> Result<String, BenchError> {
    let line = format!("{command:?}");
    let output = command
        .output()
        .map_err(|error| BenchError::program(&line, error))?;

    if !output.status.success() {
        return Err(BenchError::program(
            line,
            String::from_utf8_lossy(&output.stderr),
        ));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

fn is_off(name: &str) -> BenchError {
    BenchError::program(name, "the machine is switched off")
}

/// Programs with their Debian packages.
const PROGRAMS: [(&str, &str); 5] = [
    ("losetup", "mount"),
    ("mkfs.ext4", "e2fsprogs"),
    ("nsenter", "util-linux"),
    ("strace", "strace"),
    ("xfs_io", "xfsprogs"),
];
pub(super) const PREFIX_LEN: u8 = 24;
const DISK_BYTES: u64 = 128 << 20;
const MOUNT_POINT: &str = "disk";
const FILLER: &str = "filler";
