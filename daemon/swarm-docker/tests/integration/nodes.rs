//! Nodes in namespaces on one network segment, and the `docker` command for each of them.

use std::{
    io::{ErrorKind, Read as _, Write as _},
    os::unix::net::UnixStream,
    path::PathBuf,
    process::{Command, Stdio},
    sync::Arc,
    time::Duration,
};

use overlay_lab::{Host, Lab};
use swarm_node::unstable::NodeConfig;
use test_cluster::InProcessNode;
use test_harness::{scaled, wait_until};

/// Time for anything that should happen soon.
pub const TIMEOUT: Duration = Duration::from_secs(10);

/// A node with its daemon.
pub struct Node {
    socket: PathBuf,
    daemon: InProcessNode,
    /// The nodes are connected until it is dropped.
    _lab: Arc<Lab>,
}

/// The result of a command.
#[derive(Debug)]
pub struct CommandOutput {
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

/// Starts the nodes `master`, `node01` and `node02`.
pub fn start_nodes() -> [Node; 3] {
    let mut lab = Lab::new().unwrap();
    let mut addresses = (100..).map(|number| format!("192.168.99.{number}/24").parse().unwrap());
    let hosts = ["master", "node01", "node02"]
        .map(|name| lab.add_host(name, &[addresses.next().unwrap()]).unwrap());
    let lab = Arc::new(lab);
    hosts.map(|host| Node::start(&host, Arc::clone(&lab)))
}

impl Node {
    fn start(host: &Host, lab: Arc<Lab>) -> Self {
        let daemon = InProcessNode::new(host.name(), host.netns());
        let node = Self {
            socket: daemon.dir.path().join("docker.sock"),
            daemon,
            _lab: lab,
        };
        node.start_daemon();
        node
    }

    /// Ends the daemon without notice, and starts it again. Its tasks continue.
    pub fn restart_daemon(&mut self) {
        self.daemon.restart();
        std::fs::remove_file(&self.socket).unwrap();
        self.start_daemon();
    }

    fn start_daemon(&self) {
        let config = NodeConfig {
            hostname: self.daemon.name.clone(),
            runtime: Some(self.daemon.task_runtime()),
            ..NodeConfig::new(self.daemon.dir.path())
        };
        let socket = &self.socket;
        self.daemon.run(async {
            let node = swarm_node::unstable::RawNode::start(config).await.unwrap();
            let listener = tokio::net::UnixListener::bind(socket).unwrap();
            tokio::spawn(swarm_docker::serve(
                node.into(),
                listener,
                std::future::pending(),
            ));
        });
    }

    /// Runs a program in the node's network namespace. Panics if it fails.
    pub fn run_in_host(&self, line: &str) {
        let words: Vec<&str> = line.split(' ').collect();
        let status = self
            .daemon
            .netns
            .run(|| Command::new(words[0]).args(&words[1..]).status());
        assert!(status.unwrap().unwrap().success(), "{line}");
    }

    /// A file in the node's data directory.
    pub fn data_file(&self, path: &str) -> String {
        std::fs::read_to_string(self.daemon.dir.path().join(path)).unwrap()
    }

    /// Runs `docker` with arguments that are separated by spaces. A tilde stands for a space in an
    /// argument.
    pub fn run(&self, line: &str) -> CommandOutput {
        self.run_with(line, "")
    }

    /// Runs `docker` with `input` as standard input.
    pub fn run_with(&self, line: &str, input: &str) -> CommandOutput {
        let mut command = Command::new("timeout");
        command
            .arg(scaled(3 * TIMEOUT).as_secs().to_string())
            .args(["docker", "-H"])
            .arg(format!("unix://{}", self.socket.display()));
        command
            .args(line.split(' ').map(|word| word.replace('~', " ")))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        command
            .env_remove("DOCKER_HOST")
            .env_remove("DOCKER_CONTEXT")
            .env_remove("DOCKER_API_VERSION");
        let mut child = command.spawn().unwrap();
        let written = child.stdin.take().unwrap().write_all(input.as_bytes());
        if let Err(error) = written {
            // A command may end without reading its input.
            assert_eq!(error.kind(), ErrorKind::BrokenPipe);
        }
        let output = child.wait_with_output().unwrap();
        CommandOutput {
            code: output.status.code().unwrap_or(-1),
            stdout: text(&output.stdout),
            stderr: text(&output.stderr),
        }
    }

    /// Runs `docker` and returns its standard output. Panics if the command fails.
    pub fn output_of(&self, line: &str) -> String {
        let output = self.run(line);
        assert_eq!(output.code, 0, "{output:#?}");
        output.stdout
    }

    /// Runs `docker` and returns the daemon's error message. Panics if the command succeeds.
    pub fn error_of(&self, line: &str) -> String {
        let output = self.run(line);
        assert_ne!(output.code, 0, "{output:#?}");
        let prefix = "Error response from daemon: ";
        let message = output
            .stderr
            .lines()
            .find_map(|line| line.strip_prefix(prefix));
        message.unwrap_or_else(|| panic!("{output:#?}")).to_owned()
    }

    /// Sends a request to the daemon; returns the status and the body of the answer.
    pub fn request(&self, method: &str, path: &str, body: &str) -> (u16, String) {
        let mut socket = UnixStream::connect(&self.socket).unwrap();
        socket.set_read_timeout(Some(scaled(TIMEOUT))).unwrap();
        let head = format!(
            "{method} {path} HTTP/1.0\r\nContent-Type: application/json\r\nContent-Length: {}",
            body.len()
        );
        socket
            .write_all(format!("{head}\r\n\r\n{body}").as_bytes())
            .unwrap();
        let mut answer = String::new();
        socket.read_to_string(&mut answer).unwrap();
        let status = answer.split(' ').nth(1).unwrap().parse().unwrap();
        (status, answer.split_once("\r\n\r\n").unwrap().1.to_owned())
    }

    /// Repeats a `docker` command until its output is `expected`.
    pub fn wait_for(&self, line: &str, expected: &str) {
        let what = format!("`docker {line}` prints {expected:?}");
        wait_until(&what, TIMEOUT, || {
            let output = self.output_of(line);
            println!("docker {line}: {output}");
            output == expected
        });
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).trim_end().to_owned()
}
