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
    /// Computers that are no nodes.
    pub others: Vec<RunningNode>,
}

/// A node or the client, with the first process of its PID namespace.
#[derive(Debug)]
pub struct RunningNode {
    /// Its name, address and directory.
    pub node: DemoNode,
    host: Host,
    first_process: overlay_lab::Process,
}

impl Cluster {
    /// Starts `count` nodes, the client and other computers, with files below `dir`. The daemons
    /// share the container engine at the socket `engine`. They may not answer yet.
    ///
    /// # Errors
    ///
    /// The kernel refused namespaces, links or processes.
    pub fn start(
        dir: &Path,
        count: u8,
        others: Vec<DemoNode>,
        engine: Option<&Path>,
    ) -> Result<Self, DemoError> {
        let mut lab = Lab::new()?;
        let nodes = start_all(&mut lab, DemoNode::nodes(dir, count), engine)?;
        let client = RunningNode::start(&mut lab, DemoNode::client(dir), None)?;
        let others = start_all(&mut lab, others, None)?;
        Ok(Self {
            lab,
            engine: engine.map(Path::to_owned),
            firewall: Firewall::default(),
            nodes,
            client,
            others,
        })
    }

    /// Simulates a power failure: disconnects a node and kills its first process, with which the
    /// kernel ends all others. Blocks until the engine has removed the node's containers.
    ///
    /// # Errors
    ///
    /// There is no such node, it has ended already, or the kernel refused.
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

    /// Boots a node that has lost its power, with its former address and data directory.
    ///
    /// # Errors
    ///
    /// There is no such node, it runs, or the kernel refused.
    pub(crate) fn restart_node(&mut self, name: &str) -> Result<(), DemoError> {
        let node = find_node(&mut self.nodes, name)?;
        if node.is_running() {
            return Err(DemoError::NodeRuns {
                node: name.to_owned(),
            });
        }

        // This fails for a node that is unplugged already.
        let _ = self.lab.remove_host(name);
        *node = RunningNode::start(&mut self.lab, node.node.clone(), self.engine.as_deref())?;
        Ok(())
    }

    /// Lets the switch drop the VXLAN packets between two nodes, or forward them again.
    ///
    /// # Errors
    ///
    /// There is no such node, or the kernel refused.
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

    /// Unplugs the nodes whose first process has ended. This process keeps their network namespaces,
    /// so their kernels would go on answering like those of living hosts.
    pub(crate) fn unplug_ended_nodes(&mut self) {
        for node in &mut self.nodes {
            if !node.is_running() {
                // This fails for a node that is unplugged already.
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

    /// ID of its first process in the supervisor's PID namespace.
    pub fn pid(&self) -> u32 {
        self.first_process.id()
    }

    /// Its network namespace.
    pub fn netns(&self) -> &NetNs {
        self.host.netns()
    }

    /// Its daemon, with IDs of the supervisor's PID namespace.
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

    /// Runs blocking `work` in its network. The thread does not belong to the runtime, so an
    /// interrupted demo does not wait for it.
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

/// The command for the first process of a node. It and the daemon write to the node's log.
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
