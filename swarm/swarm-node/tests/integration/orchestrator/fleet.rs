//! Three hosts that run the example, and its jobs.

use std::{fs, net::IpAddr, path::PathBuf, process::Command, sync::Arc};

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
        Self {
            hosts: nodes.iter().map(|node| node.host.clone()).collect(),
            client,
            nodes,
            program: example("swarm-node", "orchestrator"),
            dir,
            lost_host: None,
            lab,
        }
    }

    /// Starts the orchestrator on all hosts, and waits until they know each other.
    pub fn start(&mut self) {
        for host in 0..self.hosts.len() {
            let mut command = self.command(host, "run");
            if host > 0 {
                command.arg(self.ask(0, "ticket worker"));
            }
            self.nodes[host].spawn_daemon(command).unwrap();
        }

        for host in 0..self.hosts.len() {
            wait_until("the hosts know each other", TIMEOUT, || {
                self.ask(host, "hosts").matches(", up").count() == self.hosts.len()
            });
        }
    }

    /// Repeats a command until it succeeds, and returns its output.
    pub fn ask(&self, host: usize, line: &str) -> String {
        wait_for(line, TIMEOUT, || {
            let output = self.command(host, line).output().unwrap();
            output
                .status
                .success()
                .then(|| String::from_utf8(output.stdout).unwrap())
        })
    }

    fn command(&self, host: usize, line: &str) -> Command {
        let mut command = Command::new(&self.program);
        command.current_dir(self.dir_of(host)).args(line.split(' '));
        command
    }

    /// Ends all orchestrators with `SIGKILL`.
    pub fn kill(&mut self) {
        self.nodes.iter_mut().for_each(SubprocessNode::kill_daemon);
    }

    /// Disconnects a host, and forgets its jobs.
    pub fn lose_host(&mut self, host: usize) {
        self.lab.disconnect(self.hosts[host].name()).unwrap();
        self.lost_host = Some(host);
    }

    /// Submits jobs of the form `NAME NETWORK`. The test's threads are their servers and clients, so their
    /// program only waits.
    pub fn submit(&self, jobs: &[&str]) {
        for job in jobs {
            self.ask(0, &format!("submit {job} sleep 600"));
        }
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
        let path = self.dir.join(format!("{}.netns", self.status.options.name));
        Arc::new(NetNs::open(path).unwrap())
    }
}
