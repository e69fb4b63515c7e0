//! The running nodes and the client: their processes, namespaces and network.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;

use overlay_lab::{Host, Lab};
use overlay_linux::netns::NetNs;
use swarm_client::system_error::Context as _;
use tokio::sync::oneshot;

use crate::error::DemoError;
use crate::firewall::{Firewall, NodePair};
use crate::node::NodeArgs;
use crate::processes::{Process, Processes};
use crate::topology::DemoNode;

/// The nodes, the client and the network between them. Dropping it kills all their processes.
#[derive(Debug)]
pub struct Cluster {
    lab: Lab,
    /// The socket of the nodes' container engine.
    engine: Option<PathBuf>,
    pub(crate) firewall: Firewall,
    /// The nodes; the first one creates the swarm.
    pub nodes: Vec<RunningNode>,
    /// The client that sends the requests.
    pub client: RunningNode,
}

/// A running node or client, represented by PID 1 of its PID namespace.
#[derive(Debug)]
pub struct RunningNode {
    /// Its name, address and directory.
    pub node: DemoNode,
    host: Host,
    first_process: overlay_lab::Process,
}

impl Cluster {
    /// Starts `count` nodes and the client, keeping their files under `dir`. The daemons share the
    /// container engine listening on `engine`. This does not wait for them to become ready.
    ///
    /// # Errors
    ///
    /// Fails if a namespace, link or process cannot be created.
    pub fn start(dir: &Path, count: u8, engine: Option<&Path>) -> Result<Self, DemoError> {
        let mut lab = Lab::new()?;
        let nodes = start_all(&mut lab, DemoNode::nodes(dir, count), engine)?;
        let client = RunningNode::start(&mut lab, DemoNode::client(dir), None)?;
        Ok(Self {
            lab,
            engine: engine.map(Path::to_owned),
            firewall: Firewall::default(),
            nodes,
            client,
        })
    }

    /// Simulates a power failure by disconnecting a node and killing its PID 1, which makes the kernel kill the
    /// rest of its processes. Blocks until the engine has removed the node's containers.
    ///
    /// # Errors
    ///
    /// Fails if the node is unknown or already powered off, or on a kernel error.
    pub(crate) fn kill_node(&mut self, name: &str) -> Result<(), DemoError> {
        let node = find_node(&mut self.nodes, name)?;
        if !node.is_running() {
            return Err(DemoError::NodeEnded {
                node: name.to_owned(),
            });
        }

        // Disconnect first. Otherwise the node's kernel would answer for the killed tasks with TCP
        // resets, which a dead host does not send.
        self.lab.disconnect(name)?;
        node.first_process.kill().context("kill a node")?;
        self.lab.remove_host(name)?;
        node.first_process
            .wait()
            .context("wait for a killed node")?;

        swarm_node::runtime::remove_task_files(&node.node.data_dir());
        Ok(())
    }

    /// Boots a powered-off node with its previous address and data directory.
    ///
    /// # Errors
    ///
    /// Fails if the node is unknown or already running, or on a kernel error.
    pub(crate) fn restart_node(&mut self, name: &str) -> Result<(), DemoError> {
        let node = find_node(&mut self.nodes, name)?;
        if node.is_running() {
            return Err(DemoError::NodeRuns {
                node: name.to_owned(),
            });
        }

        // The node has usually been unplugged already, in which case this fails harmlessly.
        let _ = self.lab.remove_host(name);
        *node = RunningNode::start(&mut self.lab, node.node.clone(), self.engine.as_deref())?;
        Ok(())
    }

    /// Blocks or unblocks VXLAN traffic between two nodes at the switch.
    ///
    /// # Errors
    ///
    /// Fails if either node is unknown, or if the rules cannot be installed.
    pub(crate) fn set_blocked(
        &mut self,
        nodes: NodePair,
        is_blocked: bool,
    ) -> Result<(), DemoError> {
        let [first, second] = &nodes;
        let addresses = [
            find_node(&mut self.nodes, first)?.node.addr,
            find_node(&mut self.nodes, second)?.node.addr,
        ];

        let switch = self.lab.switch();
        Ok(self
            .firewall
            .set(switch, nodes, is_blocked.then_some(addresses))?)
    }

    /// Unplugs nodes whose PID 1 has exited. We still hold their network namespaces open, so the kernel would
    /// otherwise keep answering probes, and the swarm would consider the hosts alive.
    pub(crate) fn unplug_ended_nodes(&mut self) {
        for node in &mut self.nodes {
            if !node.is_running() {
                // Fails harmlessly if an earlier call has unplugged the node.
                let _ = self.lab.remove_host(&node.node.name);
            }
        }
    }
}

impl RunningNode {
    fn start(lab: &mut Lab, node: DemoNode, engine: Option<&Path>) -> Result<Self, DemoError> {
        fs::create_dir_all(&node.dir).context("create a node's directory")?;
        let host = lab.add_host(&node.name, &[node.interface_address()])?;
        let first_process = first_process(&node, engine)
            .and_then(|command| host.spawn_isolated(command))
            .context("start a node")?;
        Ok(Self {
            node,
            host,
            first_process,
        })
    }

    /// Returns the PID of the node's init process, as seen by the supervisor.
    pub fn pid(&self) -> u32 {
        self.first_process.id()
    }

    /// Returns the node's network namespace.
    pub fn netns(&self) -> &NetNs {
        self.host.netns()
    }

    /// Finds the node's daemon among `processes`.
    pub fn daemon(&self, processes: &Processes) -> Option<Process> {
        processes
            .tree(self.pid())
            .into_iter()
            .find(|process| process.subcommand == "daemon")
            .cloned()
    }

    pub(crate) const fn host(&self) -> &Host {
        &self.host
    }

    pub(crate) fn is_running(&mut self) -> bool {
        matches!(self.first_process.try_wait(), Ok(None))
    }

    /// Runs blocking `work` in the node's network namespace. This uses a plain thread because tokio waits for its
    /// blocking tasks on shutdown, which would delay Ctrl-C.
    pub(crate) async fn run<R: Send + 'static>(
        &self,
        work: impl FnOnce() -> R + Send + 'static,
    ) -> Result<R, DemoError> {
        let (sender, result) = oneshot::channel();

        // A new thread inherits the network namespace of the thread that starts it.
        let started = self.host.run(|| {
            thread::Builder::new().spawn(move || {
                let _ = sender.send(work()); // fails if the demo was interrupted
            })
        });
        started.flatten().context("start a thread")?;

        let value = result
            .await
            .map_err(io::Error::other)
            .context("wait for a thread")?;
        Ok(value)
    }
}

fn find_node<'a>(
    nodes: &'a mut [RunningNode],
    name: &str,
) -> Result<&'a mut RunningNode, DemoError> {
    let found = nodes.iter_mut().find(|node| node.node.name == name);
    found.ok_or_else(|| DemoError::UnknownNode {
        node: name.to_owned(),
    })
}

fn start_all(
    lab: &mut Lab,
    nodes: Vec<DemoNode>,
    engine: Option<&Path>,
) -> Result<Vec<RunningNode>, DemoError> {
    nodes
        .into_iter()
        .map(|node| RunningNode::start(lab, node, engine))
        .collect()
}

/// Builds the command for a node's init process. Its output, and the daemon's, goes to the node's log.
fn first_process(node: &DemoNode, engine: Option<&Path>) -> io::Result<Command> {
    let log = fs::File::options()
        .create(true)
        .append(true)
        .open(node.log())?;

    let mut command = Command::new("/proc/self/exe");
    command
        .args(NodeArgs::command_line(node, engine))
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log);
    Ok(command)
}

/// Returns the last lines of a daemon's log.
pub(crate) fn log_tail(node: &DemoNode) -> String {
    let bytes = fs::read(node.log()).unwrap_or_default();
    let log = String::from_utf8_lossy(&bytes);

    let lines: Vec<&str> = log.lines().collect();
    let (_, tail) = lines.split_at(lines.len().saturating_sub(LOG_TAIL_LINES));
    tail.join("\n")
}

const LOG_TAIL_LINES: usize = 20;
