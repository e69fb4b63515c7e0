//! Runs the host's programs inside a workload's network.

use std::{fs, io, path::Path};

use overlay_linux::{enter::enter_with_files, netns::NetNs};
use serde::{Deserialize, Serialize};
use swarm_state::TaskId;

/// The network of a task or an attachment of this host, from
/// `RawNode::workload_network`.
///
/// ```no_run
/// # fn example(network: swarm_diagnosis::WorkloadNetwork) -> std::io::Result<()> {
/// let curl = std::thread::spawn(move || {
///     network.enter()?;
///     std::process::Command::new("curl").arg("http://api").status()
/// });
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct WorkloadNetwork {
    /// The workload's id.
    pub id: TaskId,
    /// Its name, such as `web.1`.
    pub name: String,
    /// The host name of its node.
    pub node: String,
    /// The node's process id in its own PID namespace. Replace it if you are in a different one.
    pub pid: u32,
    /// That process's file descriptor for the network namespace, or `None` if the workload shares the
    /// process's own namespace.
    pub descriptor: Option<i32>,
    /// The inode of the namespace, as in `net:[4026531840]`.
    pub inode: u64,
    /// The content of the workload's `/etc/resolv.conf`.
    pub resolv_conf: String,
    /// The content of its `/etc/hosts`.
    pub hosts: String,
}

impl WorkloadNetwork {
    /// Moves the calling thread into the network namespace, and into a mount namespace in which
    /// names resolve as in the workload. Programs that the thread starts inherit both.
    ///
    /// This requires root. If the node runs in a user namespace, its owner may enter as well, but only from
    /// a single-threaded process.
    ///
    /// # Errors
    /// `NotFound` if the workload has ended or is on another host; `PermissionDenied`.
    pub fn enter(&self) -> io::Result<()> {
        let netns = self.open()?;

        let resolv_conf = Path::new("/etc/resolv.conf");
        if !resolv_conf.exists() {
            let text = "this host has no /etc/resolv.conf that could be replaced; create one";
            return Err(io::Error::other(text));
        }

        // Bypass systemd-resolved and nscd, which would resolve names in the host's network.
        let nsswitch = Path::new("/etc/nsswitch.conf");
        let sources = with_plain_dns(&fs::read_to_string(nsswitch).unwrap_or_default());

        let files = [
            (resolv_conf, self.resolv_conf.as_str()),
            (Path::new("/etc/hosts"), &self.hosts),
            (nsswitch, &sources),
            (Path::new("/var/run/nscd/socket"), ""),
        ];
        enter_with_files(&netns, &files)
    }

    fn open(&self) -> io::Result<NetNs> {
        let opened = match self.descriptor {
            Some(fd) => NetNs::open(format!("/proc/{}/fd/{fd}", self.pid)),
            None => NetNs::of_process(self.pid),
        };

        // The descriptor may have been closed and reused in the meantime.
        match opened {
            Ok(netns) if netns.inode() == self.inode => Ok(netns),
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Err(error),
            Ok(_) | Err(_) => {
                let text = "it has exited, or runs on a different host";
                Err(io::Error::new(io::ErrorKind::NotFound, text))
            }
        }
    }
}

/// The content of `nsswitch.conf`, changed to look up hosts only in `/etc/hosts` and in DNS.
fn with_plain_dns(nsswitch: &str) -> String {
    let others = nsswitch
        .lines()
        .filter(|line| !line.trim_start().starts_with("hosts:"));
    let lines: Vec<&str> = others.chain(["hosts: files dns", ""]).collect();
    lines.join("\n")
}
