//! The running nodes and the client: their processes, namespaces and network.

use std::fs;
use std::io::{self, Write as _};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::thread;

use overlay_lab::Lab;
use overlay_linux::link::{LinkName, NetnsLink};
use overlay_linux::netns::NetNs;
use overlay_linux::userns::{Namespaces, unshare};
use swarm_client::system_error::Context as _;
use tokio::io::{AsyncBufReadExt as _, BufReader};

use crate::client::Outcome;
use crate::error::DemoError;
use crate::node::NodeArgs;
use crate::processes::{Process, Processes};
use crate::topology::DemoNode;

/// The nodes, the client and the network between them. Dropping it kills all their processes.
#[derive(Debug)]
pub struct Cluster {
    lab: Lab,
    /// The nodes; the first one creates the swarm.
    pub nodes: Vec<RunningNode>,
    /// The client that sends the requests.
    pub client: RunningNode,
    /// Computers that are no nodes.
    pub others: Vec<RunningNode>,
}

/// A node or the client, with the first process of its PID namespace.
#[derive(Debug)]
pub struct RunningNode {
    /// Its name, address and directory.
    pub node: DemoNode,
    first_process: Child,
}

impl Cluster {
    /// Starts `count` nodes, the client and other computers, with files below `dir`. The daemons may not answer yet.
    ///
    /// # Errors
    ///
    /// The kernel refused namespaces, links or processes.
    pub fn start(dir: &Path, count: u8, others: Vec<DemoNode>) -> Result<Self, DemoError> {
        let mut nodes = start_all(DemoNode::nodes(dir, count))?;
        let mut client = RunningNode::start(DemoNode::client(dir))?;
        let mut others = start_all(others)?;
        let mut lab = Lab::new()?;
        for node in nodes.iter_mut().chain([&mut client]).chain(&mut others) {
            let eth1 = LinkName::new("eth1").map_err(io::Error::other).context("connect a node")?;
            let interface = NetnsLink::new(Arc::new(node.netns()?), eth1);
            lab.connect(&node.node.name, interface.with_address(node.node.interface_address()))?;
            node.start_daemon().context("start a node")?;
        }
        Ok(Self { lab, nodes, client, others })
    }

    /// Simulates a power failure: disconnects a node and kills its first process, with which the kernel ends all others and the node's
    /// network.
    ///
    /// # Errors
    ///
    /// The process cannot be killed, or its link not be deleted.
    pub(crate) fn kill_node(&mut self, name: &str) -> Result<(), DemoError> {
        for node in &mut self.nodes {
            if node.node.name == name {
                // First, because the node's kernel would refuse connections to the killed tasks.
                self.lab.disconnect(name)?;
                node.first_process.kill().context("kill a node")?;
                self.lab.remove_host(name)?;
                node.first_process.wait().context("wait for a killed node")?;
            }
        }
        Ok(())
    }

    /// Starts `swarm-bin demo-client` with these arguments in the client's network.
    ///
    /// # Errors
    ///
    /// The namespace cannot be entered, or the process not be started.
    pub(crate) fn start_requests(&self, args: &[String]) -> Result<ClientProcess, DemoError> {
        let spawned = self.client.netns()?.run(|| {
            Command::new("/proc/self/exe")
                .arg("demo-client")
                .args(args)
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()
        });
        let child = spawned.and_then(|child| child).context("start a client")?;
        Ok(ClientProcess { child })
    }
}

/// A process that sends requests. Dropping it kills the process.
#[derive(Debug)]
pub(crate) struct ClientProcess {
    child: Child,
}

impl ClientProcess {
    /// Closes the process's standard input, which ends requests that are sent at a fixed rate. Returns the outcomes of all
    /// requests.
    ///
    /// # Errors
    ///
    /// The process's output cannot be read.
    pub(crate) async fn finish(mut self) -> Result<Vec<Outcome>, DemoError> {
        drop(self.child.stdin.take());
        let mut outcomes = Vec::new();
        if let Some(stdout) = self.child.stdout.take() {
            let stdout = tokio::process::ChildStdout::from_std(stdout).context("read from a client")?;
            let mut lines = BufReader::new(stdout).lines();
            while let Some(line) = lines.next_line().await.context("read from a client")? {
                outcomes.extend(serde_json::from_str::<Outcome>(&line));
            }
        }
        self.child.wait().context("wait for a client")?; // does not block: the process closed its output
        Ok(outcomes)
    }
}

impl Drop for ClientProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl RunningNode {
    fn start(node: DemoNode) -> Result<Self, DemoError> {
        fs::create_dir_all(&node.dir).context("create a node's directory")?;
        let first_process = spawn_in_namespaces(&node).context("create a node's namespaces")?;
        Ok(Self { node, first_process })
    }

    /// ID of its first process in the supervisor's PID namespace.
    pub fn pid(&self) -> u32 {
        self.first_process.id()
    }

    /// Its network namespace, which exists at least as long as the returned value.
    ///
    /// # Errors
    ///
    /// The process has ended.
    pub fn netns(&self) -> Result<NetNs, DemoError> {
        Ok(NetNs::of_process(self.pid()).context("open a node's network namespace")?)
    }

    /// Its daemon, with IDs of the supervisor's PID namespace.
    pub fn daemon(&self, processes: &Processes) -> Option<Process> {
        processes.tree(self.pid()).into_iter().find(|process| process.subcommand == "daemon").cloned()
    }

    pub(crate) fn is_running(&mut self) -> bool {
        matches!(self.first_process.try_wait(), Ok(None))
    }

    /// Tells the first process that `eth1` exists. It then starts the daemon.
    fn start_daemon(&mut self) -> io::Result<()> {
        self.first_process.stdin.take().map_or(Ok(()), |mut stdin| stdin.write_all(b"\n"))
    }
}

impl Drop for RunningNode {
    fn drop(&mut self) {
        let _ = self.first_process.kill();
        let _ = self.first_process.wait();
    }
}

fn start_all(nodes: Vec<DemoNode>) -> Result<Vec<RunningNode>, DemoError> {
    nodes.into_iter().map(RunningNode::start).collect()
}

/// Starts a node's first process in new namespaces. A thread of its own enters them, because it cannot leave them again.
fn spawn_in_namespaces(node: &DemoNode) -> io::Result<Child> {
    thread::scope(|scope| {
        let spawner = scope.spawn(|| {
            let namespaces = Namespaces::NETWORK | Namespaces::MOUNT | Namespaces::HOSTNAME | Namespaces::PID;
            unshare(namespaces | Namespaces::IPC)?;
            let log = fs::File::options().create(true).append(true).open(node.log())?;
            Command::new("/proc/self/exe")
                .args(NodeArgs::command_line(node))
                .stdin(Stdio::piped())
                .stdout(log.try_clone()?)
                .stderr(log)
                .spawn()
        });
        spawner
            .join()
            .unwrap_or_else(|_| Err(io::Error::other("the thread that creates namespaces panicked")))
    })
}

/// Returns the last lines of a daemon's log.
pub(crate) fn log_tail(node: &DemoNode) -> String {
    let log = fs::read(node.log()).unwrap_or_default();
    let log = String::from_utf8_lossy(&log);
    let lines = log.lines().collect::<Vec<_>>();
    lines.get(lines.len().saturating_sub(LOG_TAIL_LINES)..).unwrap_or_default().join("\n")
}

const LOG_TAIL_LINES: usize = 20;
