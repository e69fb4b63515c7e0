//! Three hosts that run the example, and its jobs.

use std::{
    fs,
    net::IpAddr,
    os::unix::fs::{PermissionsExt, symlink},
    path::PathBuf,
    process::Command,
    sync::Arc,
};

use overlay_lab::{Host, Lab};
use overlay_linux::netns::NetNs;
use swarm_node::AttachmentStatus;
use tempfile::TempDir;
use test_cluster::{Isolation, SubprocessNode};
use test_harness::{example, wait_for, wait_until};

use super::TIMEOUT;

/// Hosts at 192.0.2.1 to 192.0.2.3, of which the first is the manager, and a client at 192.0.2.99.
pub struct Fleet {
    pub hosts: Vec<Host>,
    pub client: Host,
    nodes: Vec<SubprocessNode>,
    program: PathBuf,
    dir: TempDir,
    lost_host: Option<usize>,
    lab: Lab,
}

/// A job that the orchestrator has started.
pub struct Job {
    pub host: usize,
    pub status: AttachmentStatus,
    dir: PathBuf,
}

impl Fleet {
    /// The hosts, on which nothing runs yet.
    pub fn new() -> Self {
        let mut lab = Lab::new().unwrap();
        let client = lab
            .add_host("client", &["192.0.2.99/24".parse().unwrap()])
            .unwrap();

        // One unmount then removes the namespaces that are mounted in the directory.
        let dir = tempfile::tempdir().unwrap();
        overlay_linux::mount::tmpfs(dir.path(), 1 << 28).unwrap();

        let nodes = Vec::from([1, 2, 3].map(|number| {
            let name = format!("host{number}");
            let addr = [192, 0, 2, number].into();
            SubprocessNode::boot(&mut lab, dir.path(), &name, addr, Isolation::Network).unwrap()
        }));
        let fleet = Self {
            hosts: nodes.iter().map(|node| node.host.clone()).collect(),
            client,
            nodes,
            program: example("swarm-node", "orchestrator"),
            dir,
            lost_host: None,
            lab,
        };
        fleet.set_jobs(&[]);
        for host in 0..fleet.hosts.len() {
            fleet.install(host);
        }
        fleet
    }

    /// The test's threads are the servers and clients of the jobs, so their program only waits.
    fn install(&self, host: usize) {
        let dir = self.dir_of(host);
        symlink("../jobs", dir.join("jobs")).unwrap();

        for (name, script) in [
            ("runtime", include_str!("../../../examples/runtime")),
            ("program", "#!/bin/sh\nexec sleep 600\n"),
        ] {
            fs::write(dir.join(name), script).unwrap();
            fs::set_permissions(dir.join(name), PermissionsExt::from_mode(0o755)).unwrap();
        }
    }

    /// Starts the orchestrator on all hosts, and waits until they know each other.
    pub fn start(&mut self) {
        for host in 0..self.hosts.len() {
            let _ = fs::remove_file(self.dir_of(host).join("status"));
            self.spawn(host);
        }

        for host in 0..self.hosts.len() {
            wait_until("the hosts know each other", TIMEOUT, || {
                self.read(host, "status").as_deref() == Some("3 hosts: Ok(())\n")
            });
        }
    }

    fn spawn(&mut self, host: usize) {
        let mut command = Command::new(&self.program);
        command.current_dir(self.dir_of(host));
        if host > 0 {
            let ticket = wait_for("the first host has a ticket", TIMEOUT, || {
                self.read(0, "ticket")
            });
            command.arg(ticket);
        }
        self.nodes[host].spawn_daemon(command).unwrap();
    }

    /// Ends all orchestrators with `SIGKILL`.
    pub fn kill(&mut self) {
        self.nodes.iter_mut().for_each(SubprocessNode::kill_daemon);
        fs::remove_file(self.dir_of(0).join("ticket")).unwrap();
    }

    /// Disconnects a host, and forgets its jobs.
    pub fn lose_host(&mut self, host: usize) {
        self.lab.disconnect(self.hosts[host].name()).unwrap();
        self.lost_host = Some(host);
    }

    /// Replaces the jobs of all hosts at once.
    pub fn set_jobs(&self, jobs: &[&str]) {
        let next = self.dir.path().join("jobs.next");
        fs::write(&next, jobs.join("\n")).unwrap();
        fs::rename(next, self.dir.path().join("jobs")).unwrap();
    }

    /// Waits until a host has started the job.
    pub fn job(&self, name: &str) -> Job {
        wait_for(&format!("{name} starts"), TIMEOUT, || self.find_job(name))
    }

    pub fn find_job(&self, name: &str) -> Option<Job> {
        (0..self.hosts.len())
            .filter(|host| Some(*host) != self.lost_host)
            .find_map(|host| {
                let status =
                    serde_json::from_str(&self.read(host, &format!("{name}.json"))?).ok()?;
                let dir = self.dir_of(host);
                Some(Job { host, status, dir })
            })
    }

    fn read(&self, host: usize, file: &str) -> Option<String> {
        let text = fs::read_to_string(self.dir_of(host).join(file)).ok()?;
        (!text.is_empty()).then_some(text)
    }

    fn dir_of(&self, host: usize) -> PathBuf {
        self.nodes[host].dir.clone()
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        self.nodes.iter_mut().for_each(SubprocessNode::kill_daemon);

        for host in 0..self.hosts.len() {
            println!("status of host {host}: {:?}", self.read(host, "status"));
            println!("{}", self.nodes[host].log());

            let mut stop = Command::new("sh");
            stop.args(["-c", "cat *.pid | xargs -r kill"]);
            let _ = stop.current_dir(self.dir_of(host)).output();
        }
        let _ = Command::new("umount")
            .arg("--lazy")
            .arg(self.dir.path())
            .output();
    }
}

impl Job {
    pub fn addr(&self) -> IpAddr {
        self.status.addresses[0].addr()
    }

    pub fn netns(&self) -> Arc<NetNs> {
        let path = self.dir.join(format!("{}.netns", self.status.owner));
        Arc::new(NetNs::open(path).unwrap())
    }
}
