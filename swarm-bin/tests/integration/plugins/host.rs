//! A node as a container runtime sees it: namespaces, and the plugin.

use std::fs;
use std::io::{Seek as _, Write as _};
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};
use test_harness::wait_until;

use crate::common::{BackgroundCommand, Cluster, CommandOutput, User, is_running, kill_process};

pub const TIMEOUT: Duration = Duration::from_secs(20);

/// Starts a manager and workers, and creates the attachable network `app` with 10.0.1.0/24.
pub fn start_swarm(nodes: usize) -> Cluster {
    start_swarm_with(nodes, "app")
}

/// Like [`start_swarm`], with another name for the network.
pub fn start_swarm_with(nodes: usize, network: &str) -> Cluster {
    let cluster = Cluster::start(User::current(), nodes.max(2));
    let manager = Host::new(&cluster, 0);
    manager.run("swarm init --advertise-addr eth1");
    let token = manager.run("swarm join-token -q worker");
    for node in 1..nodes {
        Host::new(&cluster, node).run(&format!("swarm join --token {token} 192.168.99.100:2377"));
    }

    manager.run(&format!(
        "network create --attachable --subnet 10.0.1.0/24 {network}"
    ));
    cluster
}

#[derive(Clone, Copy)]
pub struct Host<'a> {
    cluster: &'a Cluster,
    node: usize,
}

/// A call of the plugin.
#[derive(Clone, Debug)]
pub struct Call {
    pub variables: Vec<(String, String)>,
    pub args: Vec<String>,
    pub input: Value,
}

impl<'a> Host<'a> {
    pub const fn new(cluster: &'a Cluster, node: usize) -> Self {
        Self { cluster, node }
    }

    pub fn socket(&self) -> &str {
        let host = &self.cluster.nodes[self.node].docker_host;
        host.strip_prefix("unix://").unwrap()
    }

    /// Runs a command of `swarm-bin` that must succeed.
    pub fn run(&self, line: &str) -> String {
        let output = self.cluster.swarm_bin(self.node, line).expect_success();
        output.trim().to_owned()
    }

    pub fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.run(line)).unwrap()
    }

    pub fn attachments(&self) -> Vec<Value> {
        serde_json::from_value(self.json("attachment ls --json")).unwrap()
    }

    /// The sorted names of the attachments.
    pub fn names(&self) -> Vec<String> {
        let mut names: Vec<String> = self
            .attachments()
            .iter()
            .map(|attachment| attachment["Options"]["Name"].as_str().unwrap().to_owned())
            .collect();
        names.sort();
        names
    }

    pub fn shell(&self, script: &str) -> CommandOutput {
        let pid = self.cluster.nodes[self.node].pid;
        let session = self.cluster.session();
        session.run_on_node(pid, &["sh", "-ec", script])
    }

    /// The path of a container's namespace.
    pub fn path(&self, container: &str) -> String {
        let home = self.cluster.session().home.display();
        format!("{home}/netns-{}-{container}", self.node)
    }

    pub fn create_namespace(&self, container: &str) {
        let path = self.path(container);
        self.shell(&format!("touch {path}; unshare --net={path} true"))
            .expect_success();
    }

    pub fn remove_namespace(&self, container: &str) {
        let path = self.path(container);

        // The daemon must not keep the mount busy, except for the moments in which it checks the path.
        wait_until(
            "the namespace is unmounted",
            Duration::from_secs(30),
            || self.shell(&format!("umount {path}; rm {path}")).succeeded,
        );
    }

    /// Runs a command in a container's namespace.
    pub fn inside(&self, container: &str, command: &str) -> CommandOutput {
        self.shell(&format!("nsenter --net={} {command}", self.path(container)))
    }

    /// The interfaces and addresses of a container, one line for each interface.
    pub fn interfaces(&self, container: &str) -> String {
        self.inside(container, "ip -brief address").expect_success()
    }

    /// A call of CNI for the interface `eth0` in the network `app`.
    pub fn cni(&self, command: &str, container: &str) -> Call {
        let input = json!({"cniVersion": "1.1.0", "name": "app", "type": "overlay", "socket": self.socket()});
        Call::new(&[], input)
            .variable("CNI_COMMAND", command)
            .variable("CNI_CONTAINERID", container)
            .variable("CNI_NETNS", &self.path(container))
            .variable("CNI_IFNAME", "eth0")
    }

    /// Creates a namespace and attaches it. Returns the result of ADD.
    pub fn add(&self, container: &str) -> Value {
        self.create_namespace(container);
        self.call(&self.cni("ADD", container)).unwrap()
    }

    /// Returns the plugin's output: `Ok` if its exit code is 0.
    pub fn call(&self, call: &Call) -> Result<Value, Value> {
        parse(&self.start(call).finish())
    }

    /// Starts the plugin. Its process is the one that was started.
    pub fn start(&self, call: &Call) -> BackgroundCommand {
        let session = self.cluster.session();
        let plugin = session.home.join("overlay");
        let _ = symlink(&session.program, &plugin);

        let mut command = session.nsenter(self.cluster.nodes[self.node].pid, &["-m", "-n"]);
        command.arg(plugin);
        call.start(&mut command, call.input.to_string().as_bytes())
    }

    /// Kills the daemon with this process ID.
    pub fn kill_daemon(&self, pid: u32) {
        kill_process(pid);

        wait_until("the daemon has ended", TIMEOUT, || !is_running(pid));
    }

    /// Starts the daemon again, and returns its process ID as soon as it answers.
    pub fn start_daemon(&self) -> u32 {
        let mut daemon = self.cluster.start_daemon(self.node);
        wait_until("the daemon answers", TIMEOUT, || {
            daemon.expect_running();
            self.cluster.swarm_bin(self.node, "version").succeeded
        });
        daemon.program_pid()
    }

    /// The number of requests to detach that wait for the daemon.
    pub fn notes(&self) -> usize {
        fs::read_dir(format!("{}.detach", self.socket())).map_or(0, Iterator::count)
    }
}

impl Call {
    pub fn new(args: &[&str], input: Value) -> Self {
        Self {
            variables: Vec::new(),
            args: args.iter().map(|arg| (*arg).to_owned()).collect(),
            input,
        }
    }

    pub fn variable(mut self, name: &str, value: &str) -> Self {
        self.variables.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Sets a key of the input.
    pub fn key(mut self, key: &str, value: Value) -> Self {
        self.input[key] = value;
        self
    }

    /// Runs the plugin outside of any node, with this text instead of the input.
    pub fn run_with(&self, input: &[u8]) -> Result<Value, Value> {
        let dir = tempfile::tempdir().unwrap();
        let plugin: PathBuf = dir.path().join("overlay");
        symlink(env!("CARGO_BIN_EXE_swarm-bin"), &plugin).unwrap();
        parse(&self.start(&mut Command::new(plugin), input).finish())
    }

    /// Runs the plugin outside of any node.
    pub fn run(&self) -> Result<Value, Value> {
        self.run_with(self.input.to_string().as_bytes())
    }

    fn start(&self, command: &mut Command, input: &[u8]) -> BackgroundCommand {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(input).unwrap();
        file.rewind().unwrap();

        command.args(&self.args).envs(self.variables.clone());
        BackgroundCommand::start(command.stdin(file))
    }
}

/// The first address in the result of ADD, without its prefix length.
pub fn address(result: &Value) -> String {
    let address = result["ips"][0]["address"].as_str().unwrap();
    address.split_once('/').unwrap().0.to_owned()
}

/// Asserts that a call has failed with this code of CNI, and with a message that has these words.
#[track_caller]
pub fn assert_code(result: Result<Value, Value>, code: u32, words: &str) {
    let error = result.unwrap_err();
    assert_eq!(error["code"], code, "{error}");
    assert!(error["msg"].as_str().unwrap().contains(words), "{error}");
    assert!(error["cniVersion"].is_string(), "{error}");
}

fn parse(output: &CommandOutput) -> Result<Value, Value> {
    let value = match output.stdout.as_str() {
        "" if output.succeeded => Value::Null,
        text => serde_json::from_str(text).unwrap_or_else(|_| panic!("{output:?}")),
    };
    if output.succeeded {
        Ok(value)
    } else {
        Err(value)
    }
}
