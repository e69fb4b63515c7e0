//! Nodes without a swarm, and the programs that control them: `docker`, `curl`, `swarm-bin`.
//!
//! Every command has a timeout. A separate process stops the nodes and removes their files, even
//! if the test is killed.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{Read, Seek, SeekFrom},
    os::fd::AsRawFd,
    os::unix::{
        fs::{PermissionsExt, chown},
        process::CommandExt,
    },
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::Mutex,
    thread::sleep,
    time::{Duration, Instant},
};

use nix::{
    sys::signal::{Signal, kill, killpg},
    unistd::Pid,
};
use serde_json::Value;
use test_harness::{assert_no_panic, cannot_run, require_program, scaled, wait_until};

/// The user who runs the nodes and the commands.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum User {
    Root,
    /// A user without privileges: the current user or, if that is root, a user ID without an
    /// account.
    Ordinary,
}

impl User {
    /// The user who runs the tests.
    pub fn current() -> Self {
        if nix::unistd::geteuid().is_root() {
            Self::Root
        } else {
            Self::Ordinary
        }
    }
}

/// Nodes and a client that run in the background. Dropping it stops them.
pub struct Cluster {
    pub nodes: Vec<Node>,
    pub client_pid: u32,
    /// Output of `demo --keep --json`.
    pub description: Value,
    session: UserSession,
}

pub struct Node {
    pub name: String,
    pub docker_host: String,
    pub pid: u32,
    pub daemon_pid: u32,
    pub addr: String,
}

/// A user with a home directory and a copy of `swarm-bin`. Dropping it stops the demos that were
/// started there.
pub struct UserSession {
    pub user: User,
    pub home: PathBuf,
    pub program: PathBuf,
    /// Stops the demos and removes the home directory when its standard input is closed.
    cleanup: Child,
    /// The standard error of each program that was started on a node.
    background_logs: Mutex<Vec<File>>,
}

/// Requests that the client sends at a fixed rate.
pub struct BackgroundRequests {
    child: Child,
    output: File,
    /// A process in the client's network namespace.
    client_pid: u32,
}

/// The outcome of a request.
#[derive(Debug)]
#[expect(dead_code, reason = "failed tests print all fields")]
pub struct Request {
    /// Start of the request, in milliseconds since 1970.
    pub at: u64,
    pub target: String,
    pub task: String,
    pub error: Option<String>,
}

/// The result of a command.
#[derive(Debug)]
pub struct CommandOutput {
    pub succeeded: bool,
    pub stdout: String,
    pub stderr: String,
    command: String,
}

impl UserSession {
    pub fn start(user: User) -> Self {
        require_namespaces(user);
        test_harness::require_kernel();

        let root = nix::unistd::geteuid().is_root();
        let home = tempfile::Builder::new()
            .prefix("swarm-e2e")
            .tempdir_in("/tmp")
            .unwrap()
            .keep();
        fs::set_permissions(&home, fs::Permissions::from_mode(0o755)).unwrap();
        let mut program = PathBuf::from(env!("CARGO_BIN_EXE_swarm-bin"));
        if user == User::Ordinary && root {
            chown(&home, Some(ORDINARY), Some(ORDINARY)).unwrap();
            // The user may have no access to the build directory.
            let copy = home.join("swarm-bin");
            fs::copy(&program, &copy).unwrap();
            program = copy;
        }
        // `cat` ends with the test process at the latest.
        let script = r#"
            trap '' INT TERM HUP
            cat > /dev/null
            for kept in "$1"/swarm-demo.*; do
                if [ -e "$kept/process" ]; then "$2" demo-stop "$kept" || kill -9 $(cut -d ' ' -f 1 "$kept/process"); fi
            done
            cd / && rm -rf "$1""#;
        let cleanup = command(user, "sh", &home)
            .args(["-c", script, "cleanup"])
            .args([&home, &program])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn()
            .unwrap();
        Self {
            user,
            home,
            program,
            cleanup,
            background_logs: Mutex::default(),
        }
    }

    pub fn command(&self, program: &str) -> Command {
        command(self.user, program, &self.home)
    }

    /// Runs `swarm-bin` with these arguments, separated by spaces.
    pub fn swarm_bin(&self, line: &str) -> CommandOutput {
        if line.starts_with("demo-stop") {
            self.assert_no_panics(); // the logs are about to be deleted
        }

        CommandOutput::run(
            self.command(self.program.to_str().unwrap())
                .args(line.split_whitespace()),
        )
    }

    /// Starts a program in all namespaces of a node without waiting for its end.
    pub fn start_on_node(&self, pid: u32, args: &[&str]) -> BackgroundCommand {
        let mut command = self.nsenter(pid, ALL_NAMESPACES);
        let started = BackgroundCommand::start(command.args(args).stdin(Stdio::null()));

        let log = started.stderr.try_clone().unwrap();
        self.background_logs.lock().unwrap().push(log);
        if args
            .iter()
            .flat_map(|arg| arg.split(' '))
            .any(|word| word == "daemon")
            && let Some(node) = network_namespace(pid)
        {
            STOPPED_NODES.lock().unwrap().remove(&node);
        }
        started
    }

    /// Checks the logs of the demos' daemons, and of the programs that were started on nodes.
    fn assert_no_panics(&self) {
        assert_no_panics_in_demos(&self.home);
        for log in self.background_logs.lock().unwrap().iter() {
            // Open the file again, because the program still uses the offset of this descriptor.
            let bytes = fs::read(format!("/proc/self/fd/{}", log.as_raw_fd())).unwrap();
            assert_no_panic("a program on a node", &String::from_utf8_lossy(&bytes));
        }
    }

    /// Runs a program in the network namespace of a node or the client.
    pub fn run_in_network(&self, pid: u32, args: &[&str]) -> CommandOutput {
        CommandOutput::run(self.nsenter(pid, &["-n"]).args(args))
    }

    /// Runs a program in all namespaces of a node.
    pub fn run_on_node(&self, pid: u32, args: &[&str]) -> CommandOutput {
        CommandOutput::run(self.nsenter(pid, ALL_NAMESPACES).args(args))
    }

    /// Returns a command whose further arguments are a program for these namespaces of a process.
    pub fn nsenter(&self, pid: u32, namespaces: &[&str]) -> Command {
        let mut command = self.command("nsenter");
        command.args(["-t", &pid.to_string()]).args(namespaces);
        if self.user == User::Ordinary {
            command.args(["-U", "--preserve-credentials"]);
        }
        command.arg("--");
        command
    }
}

impl Drop for UserSession {
    fn drop(&mut self) {
        // If this fails, the cleanup still runs, because its standard input is closed.
        if !std::thread::panicking() {
            self.assert_no_panics();
        }

        drop(self.cleanup.stdin.take());
        let begin = Instant::now();
        while begin.elapsed() < scaled(COMMAND_TIMEOUT)
            && matches!(self.cleanup.try_wait(), Ok(None))
        {
            sleep(Duration::from_millis(20));
        }
        let clean = matches!(self.cleanup.try_wait(), Ok(Some(_))) && !self.home.exists();
        if !std::thread::panicking() {
            assert!(clean, "{} still exists", self.home.display());
        }
    }
}

/// Checks the daemons' logs of all demos that were started with this temporary directory.
pub fn assert_no_panics_in_demos(temp_dir: &Path) {
    for node in entries(temp_dir).flat_map(|demo| entries(&demo)) {
        let log = fs::read(node.join("daemon.log")).unwrap_or_default();
        assert_no_panic(&node.display().to_string(), &String::from_utf8_lossy(&log));
    }
}

/// The entries of a directory; none if it is not one.
pub fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
}

/// Ends the test if this user cannot create namespaces. It does not ask `swarm-bin`, because a bug
/// there must not turn a failed test into an ignored one.
fn require_namespaces(user: User) {
    require_program("unshare");
    require_program("setpriv");

    let mut unshare = command(user, "unshare", Path::new("/"));
    if user == User::Ordinary {
        unshare.arg("--map-root-user");
    }
    let output = CommandOutput::run(unshare.args(["--net", "--mount", "true"]));
    if !output.succeeded {
        cannot_run(format!(
            "cannot create namespaces: {}",
            output.stderr.trim()
        ));
    }
}

/// Returns a command that runs as this user, with its home directory and without `DOCKER_HOST`.
fn command(user: User, program: &str, home: &Path) -> Command {
    let mut command = if user == User::Ordinary && nix::unistd::geteuid().is_root() {
        let id = ORDINARY.to_string();
        let mut command = Command::new("setpriv");
        command.args([
            "--reuid",
            &id,
            "--regid",
            &id,
            "--clear-groups",
            "--",
            program,
        ]);
        command
    } else {
        Command::new(program)
    };
    command
        .env("HOME", home)
        .env("TMPDIR", home)
        .env_remove("DOCKER_HOST")
        .current_dir(home);
    command
}

impl Cluster {
    /// Starts nodes without a swarm.
    pub fn start(user: User, nodes: usize) -> Self {
        let session = UserSession::start(user);
        let output = session.swarm_bin(&format!(
            "demo --bare --keep --engine none --json --timeout 180 --nodes {nodes}"
        ));
        Self::from_description(session, &output.expect_success())
    }

    /// Uses the cluster with this description, the output of `demo --keep --json`.
    pub fn from_description(session: UserSession, description: &str) -> Self {
        let description: Value = serde_json::from_str(description).expect("one JSON object");
        let pid = |value: &Value| u32::try_from(value.as_u64().expect("a number")).unwrap();
        let nodes = description["nodes"]
            .as_array()
            .unwrap()
            .iter()
            .enumerate()
            .map(|(i, node)| Node {
                name: node["name"].as_str().unwrap().to_owned(),
                docker_host: node["docker_host"].as_str().unwrap().to_owned(),
                pid: pid(&node["pid"]),
                daemon_pid: pid(&node["daemon_pid"]),
                addr: format!("192.168.99.{}", 100 + i),
            });
        Self {
            nodes: nodes.collect(),
            client_pid: pid(&description["client"]["pid"]),
            description,
            session,
        }
    }

    pub const fn session(&self) -> &UserSession {
        &self.session
    }

    /// Runs `docker` for a node with these arguments, separated by spaces.
    pub fn docker(&self, node: usize, line: &str) -> CommandOutput {
        let args: Vec<&str> = line.split_whitespace().collect();
        self.docker_args(node, &args)
    }

    pub fn docker_args(&self, node: usize, args: &[&str]) -> CommandOutput {
        let host = &self.nodes[node].docker_host;
        CommandOutput::run(
            self.session
                .command("docker")
                .args(args)
                .env("DOCKER_HOST", host),
        )
    }

    /// Creates a swarm on the first node; the others join with this role.
    pub fn create_swarm(&self, role: &str) {
        self.docker(0, "swarm init --advertise-addr eth1")
            .expect_success();
        for node in 1..self.nodes.len() {
            self.join(0, node, role);
        }
    }

    /// Lets a node join the swarm of a manager.
    pub fn join(&self, manager: usize, node: usize, role: &str) {
        let token = self
            .docker(manager, &format!("swarm join-token -q {role}"))
            .expect_success();
        let address = &self.nodes[manager].addr;
        let join = format!("swarm join --token {} {address}:2377", token.trim());
        self.docker(node, &join).expect_success();
    }

    /// Runs a client command of `swarm-bin` for a node.
    pub fn swarm_bin(&self, node: usize, line: &str) -> CommandOutput {
        let host = &self.nodes[node].docker_host;
        self.session.swarm_bin(&format!("-H {host} {line}"))
    }

    pub fn swarm_bin_args(&self, node: usize, args: &[&str]) -> CommandOutput {
        let mut command = self.session.command(self.session.program.to_str().unwrap());
        CommandOutput::run(
            command
                .args(["-H", &self.nodes[node].docker_host])
                .args(args),
        )
    }

    /// Starts the daemon of a node again, with the same arguments as before.
    pub fn start_daemon(&self, node: usize) -> BackgroundCommand {
        self.start_daemon_of(node, &self.session.program)
    }

    /// The data directory of a node's daemon.
    pub fn data_dir(&self, node: usize) -> String {
        let socket = self.nodes[node]
            .docker_host
            .strip_prefix("unix://")
            .unwrap();
        format!("{}/data", socket.strip_suffix("/docker.sock").unwrap())
    }

    /// The log of the daemon that the demo started on a node.
    pub fn daemon_log(&self, node: usize) -> String {
        let file = Path::new(&self.data_dir(node)).with_file_name("daemon.log");
        fs::read_to_string(file).unwrap()
    }

    /// Starts this program as the daemon of a node.
    pub fn start_daemon_of(&self, node: usize, program: &Path) -> BackgroundCommand {
        let (data, node) = (self.data_dir(node), &self.nodes[node]);
        let program = program.to_str().unwrap();
        let args = [
            program,
            "daemon",
            "--hostname",
            &node.name,
            "--data-dir",
            &data,
            "--host",
            &node.docker_host,
        ];
        self.session.start_on_node(node.pid, &args)
    }

    /// Runs a program in the network namespace of a node or the client.
    pub fn run_in_network(&self, pid: u32, args: &[&str]) -> CommandOutput {
        self.session.run_in_network(pid, args)
    }

    pub fn curl(&self, pid: u32, url: &str) -> CommandOutput {
        let seconds = scaled(Duration::from_secs(8)).as_secs().to_string();
        self.run_in_network(pid, &["curl", "-s", "-S", "-m", &seconds, "-w", "\n", url])
    }

    /// Sends requests to port 8080 of these nodes in turn, one every 20 ms, each over a new
    /// connection. Returns when the first ones have been sent.
    pub fn start_requests(&self, nodes: &[usize]) -> BackgroundRequests {
        let output = tempfile::tempfile().unwrap();
        let mut command = self.session.nsenter(self.client_pid, &["-n"]);
        command.arg(&self.session.program).args([
            "demo-client",
            "--every",
            "20",
            "--timeout",
            "5000",
        ]);
        for node in nodes {
            command.args(["--target", &format!("{}:8080", self.nodes[*node].addr)]);
        }
        command
            .stdin(Stdio::piped())
            .stdout(output.try_clone().unwrap())
            .process_group(0);
        let requests = BackgroundRequests {
            child: command.spawn().unwrap(),
            output,
            client_pid: self.client_pid,
        };
        requests.wait_for_more();
        requests
    }

    /// Waits until port 8080 of every node answers. A task runs before it listens, and the other
    /// nodes learn of it even later.
    pub fn wait_until_served(&self) {
        for node in &self.nodes {
            let url = format!("{}:8080", node.addr);
            wait_until(&format!("{url} answers"), COMMAND_TIMEOUT, || {
                self.curl(self.client_pid, &url).succeeded
            });
        }
    }

    /// IDs of the processes that run the built-in image.
    pub fn task_processes(&self) -> BTreeSet<u32> {
        let mut pids = self.processes();
        pids.retain(|pid| {
            let args = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            args.split(|byte| *byte == 0).nth(1) == Some(b"task-hello")
        });
        pids
    }

    /// IDs of all processes in the cluster's PID namespaces.
    pub fn processes(&self) -> BTreeSet<u32> {
        let parents = parents();
        let own = std::process::id();
        let mut tree: BTreeSet<u32> = parents
            .get(&self.nodes[0].pid)
            .copied()
            .into_iter()
            .collect();
        loop {
            let children = parents.iter().filter(|(pid, parent)| {
                (tree.contains(parent) || **parent == own) && !tree.contains(pid)
            });
            let children: Vec<u32> = children.map(|(pid, _)| *pid).collect();
            if children.is_empty() {
                break;
            }
            tree.extend(children);
        }
        let pid_namespace = |pid: u32| fs::read_link(format!("/proc/{pid}/ns/pid")).ok();
        tree.retain(|pid| pid_namespace(*pid).is_some_and(|ns| Some(ns) != pid_namespace(own)));
        tree
    }
}

impl Cluster {
    /// Prints the logs of all nodes in the order of their times.
    fn print_timeline(&self) {
        let mut lines = Vec::new();
        for node in &self.nodes {
            let socket = Path::new(node.docker_host.trim_start_matches("unix://"));
            let log = fs::read_to_string(socket.with_file_name("daemon.log")).unwrap_or_default();
            let events = log.lines().filter_map(|line| line.split_once(' '));
            lines.extend(events.map(|(time, event)| format!("{time} {:7} {event}", node.name)));
        }
        lines.sort();
        println!("{}", lines.join("\n"));
    }
}

impl Drop for Cluster {
    /// Checks at the end of every test that no daemon has crashed, and that the address allocations
    /// of all managers are consistent.
    fn drop(&mut self) {
        if std::thread::panicking() {
            return self.print_timeline();
        }

        for node in &self.nodes {
            // A node without a namespace has lost its power, which a daemon cannot cause.
            let should_run = network_namespace(node.pid)
                .is_some_and(|namespace| !STOPPED_NODES.lock().unwrap().contains(&namespace));
            let swarm_bin = |line| {
                self.session
                    .swarm_bin(&format!("-H {} {line}", node.docker_host))
            };
            if !should_run {
                continue;
            }

            let what = format!(
                "the daemon of {} responds, as the test has not stopped it",
                node.name
            );
            wait_until(&what, Duration::from_secs(10), || {
                swarm_bin("info").succeeded
            });

            let audit = swarm_bin("ipam audit");
            let is_worker = audit.stderr.contains("not a swarm manager");
            assert!(audit.succeeded || is_worker, "{}: {audit:?}", node.name);
        }
    }
}

impl BackgroundRequests {
    /// Sends a few last requests, waits for the pending answers, and returns all outcomes.
    pub fn finish(mut self) -> Vec<Request> {
        self.wait_for_more();
        drop(self.child.stdin.take());
        wait_until("the client ends", COMMAND_TIMEOUT, || {
            self.child.try_wait().unwrap().is_some()
        });
        let output = read_all(&mut self.output);
        let requests = output.lines().map(|line| {
            let value: Value =
                serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}"));
            let text = |key: &str| value[key].as_str().map(str::to_owned);
            Request {
                at: value["at"].as_u64().unwrap(),
                target: text("target").unwrap(),
                task: text("task").unwrap_or_default(),
                error: text("error"),
            }
        });
        let requests: Vec<Request> = requests.collect();
        assert!(!requests.is_empty());
        requests
    }

    /// Waits until the client has sent enough further requests for [`failed_requests`].
    fn wait_for_more(&self) {
        let enough = self.opened_connections() + 2 * MIN_REQUESTS;
        wait_until("the client sends requests", COMMAND_TIMEOUT, || {
            self.opened_connections() >= enough
        });
    }

    /// The number of TCP connections that the client's host has tried to open.
    fn opened_connections(&self) -> usize {
        let snmp = fs::read_to_string(format!("/proc/{}/net/snmp", self.client_pid)).unwrap();
        let mut lines = snmp.lines().filter(|line| line.starts_with("Tcp:"));
        let (names, values) = (lines.next().unwrap(), lines.next().unwrap());

        let (_, value) = names
            .split(' ')
            .zip(values.split(' '))
            .find(|(name, _)| *name == "ActiveOpens")
            .unwrap();
        value.parse().unwrap()
    }
}

impl Drop for BackgroundRequests {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Milliseconds since 1970.
pub fn unix_millis() -> u64 {
    let since = std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .unwrap();
    u64::try_from(since.as_millis()).unwrap()
}

/// Returns the failed requests among those that were sent in this time. Panics if there were too few
/// for an empty result to mean anything.
#[track_caller]
pub fn failed_requests(requests: &[Request], from: u64, to: u64) -> Vec<&Request> {
    let sent = requests
        .iter()
        .filter(|request| (from..to).contains(&request.at));
    let mut sent = Vec::from_iter(sent);
    assert!(
        sent.len() >= MIN_REQUESTS,
        "too few requests from {from} to {to}: {sent:?}"
    );

    sent.retain(|request| request.error.is_some());
    sent
}

/// The parent ID of every process.
fn parents() -> std::collections::BTreeMap<u32, u32> {
    let parent = |pid: u32| {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        stat.rsplit_once(") ")?
            .1
            .split(' ')
            .nth(1)?
            .parse::<u32>()
            .ok()
    };
    pids().filter_map(|pid| Some((pid, parent(pid)?))).collect()
}

fn pids() -> impl Iterator<Item = u32> {
    fs::read_dir("/proc")
        .unwrap()
        .flatten()
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// The namespaces of these processes, without those of this process.
pub fn namespaces(pids: &BTreeSet<u32>) -> BTreeSet<PathBuf> {
    let own = namespaces_of(std::process::id());
    pids.iter()
        .flat_map(|pid| namespaces_of(*pid))
        .filter(|namespace| !own.contains(namespace))
        .collect()
}

/// The namespaces of all processes, without those of this process.
pub fn all_namespaces() -> BTreeSet<PathBuf> {
    namespaces(&pids().collect())
}

fn namespaces_of(pid: u32) -> BTreeSet<PathBuf> {
    let kinds = ["net", "mnt", "pid", "uts", "ipc", "user"];
    kinds
        .iter()
        .filter_map(|kind| fs::read_link(format!("/proc/{pid}/ns/{kind}")).ok())
        .collect()
}

/// Whether any thread of a process runs. The first one can be a zombie while the others still hold
/// the files of the process, such as the lock of a data directory.
pub fn is_running(pid: u32) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let first_thread_runs = stat
        .rsplit_once(") ")
        .is_some_and(|(_, rest)| !rest.starts_with(['Z', 'X']));
    first_thread_runs || entries(Path::new(&format!("/proc/{pid}/task"))).count() > 1
}

/// Sends SIGKILL.
pub fn kill_process(pid: u32) {
    stop_process(pid, Signal::SIGKILL);
}

/// Sends SIGTERM.
pub fn terminate_process(pid: u32) {
    stop_process(pid, Signal::SIGTERM);
}

fn stop_process(pid: u32, signal: Signal) {
    STOPPED_NODES.lock().unwrap().extend(network_namespace(pid));
    kill(Pid::from_raw(i32::try_from(pid).unwrap()), signal).unwrap();
}

fn network_namespace(pid: u32) -> Option<PathBuf> {
    fs::read_link(format!("/proc/{pid}/ns/net")).ok()
}

/// The network namespaces in which the test has stopped a process and not started a daemon since.
/// Each test has its own process, and therefore its own set.
static STOPPED_NODES: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());

impl CommandOutput {
    /// Runs a command. Panics if it does not end in time.
    pub fn run(command: &mut Command) -> Self {
        BackgroundCommand::start(command.stdin(Stdio::null())).finish()
    }

    /// Returns the standard output. Panics if the command failed.
    pub fn expect_success(self) -> String {
        assert!(
            self.succeeded,
            "{}\n{}{}",
            self.command, self.stdout, self.stderr
        );
        self.stdout
    }

    /// Returns the daemon's error message. Panics if the command succeeded.
    pub fn expect_error(self) -> String {
        assert!(
            !self.succeeded,
            "unexpected success: {}\n{}",
            self.command, self.stdout
        );
        let text = self.stderr.trim();
        text.strip_prefix("Error response from daemon: ")
            .unwrap_or(text)
            .to_owned()
    }
}

/// A command that runs in the background, with its own process group.
#[derive(Debug)]
pub struct BackgroundCommand {
    command: String,
    child: Child,
    stdout: File,
    stderr: File,
}

impl BackgroundCommand {
    /// Starts a command with the standard input that it has.
    pub fn start(command: &mut Command) -> Self {
        let [stdout, stderr] = [tempfile::tempfile().unwrap(), tempfile::tempfile().unwrap()];
        command
            .process_group(0)
            .stdout(stdout.try_clone().unwrap())
            .stderr(stderr.try_clone().unwrap());
        let child = command
            .spawn()
            .unwrap_or_else(|error| panic!("{command:?}: {error}"));
        Self {
            command: format!("{command:?}"),
            child,
            stdout,
            stderr,
        }
    }

    /// Panics with the command's errors if it has ended.
    pub fn expect_running(&mut self) {
        if let Some(status) = self.child.try_wait().unwrap() {
            panic!("{}: {status}\n{}", self.command, read_all(&mut self.stderr));
        }
    }

    /// Kills the process that was started, if it still runs.
    pub fn kill(mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
        if !std::thread::panicking() {
            assert_no_panic(&self.command, &read_all(&mut self.stderr));
        }
    }

    /// The process of a program that runs on a node: the child of `nsenter`.
    pub fn program_pid(&self) -> u32 {
        let pid = self.child.id();
        fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"))
            .unwrap()
            .trim()
            .parse()
            .unwrap()
    }

    /// Waits for the end of the command. Panics if it does not end in time.
    pub fn finish(mut self) -> CommandOutput {
        let begin = Instant::now();
        let status = loop {
            if let Some(status) = self.child.try_wait().unwrap() {
                break Some(status);
            }
            if begin.elapsed() > scaled(COMMAND_TIMEOUT) {
                let _ = killpg(
                    Pid::from_raw(i32::try_from(self.child.id()).unwrap()),
                    Signal::SIGKILL,
                );
                self.child.wait().unwrap();
                break None;
            }
            sleep(Duration::from_millis(2));
        };
        let output = CommandOutput {
            succeeded: status.is_some_and(|status| status.success()),
            stdout: read_all(&mut self.stdout),
            stderr: read_all(&mut self.stderr),
            command: self.command,
        };
        assert!(
            status.is_some(),
            "not within {COMMAND_TIMEOUT:?}: {output:?}"
        );
        assert_no_panic(&output.command, &output.stderr);
        output
    }
}

fn read_all(file: &mut File) -> String {
    let mut bytes = Vec::new();
    file.seek(SeekFrom::Start(0)).unwrap();
    file.read_to_end(&mut bytes).unwrap();
    String::from_utf8_lossy(&bytes).into_owned()
}

/// The leader marks a node as down when its last heartbeat is 15 s old. If it does so in less than
/// this time after a failure, it has noticed that the host is silent.
pub const BEFORE_HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(14);
/// The client sends this many requests in 100 ms.
const MIN_REQUESTS: usize = 5;
/// Timeout of commands.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(45);
/// User and group ID for [`User::Ordinary`].
const ORDINARY: u32 = 61234;
/// Options of `nsenter` for all namespaces of a node except the user namespace.
const ALL_NAMESPACES: &[&str] = &["-m", "-n", "-u", "-i", "-p"];
