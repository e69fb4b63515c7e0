//! Everyday faults are named without being asked for.
//!
//! Each test starts a [`healthy_swarm`], causes faults, [expects their findings](expect_finding),
//! repairs them, if possible [with the printed remedy](run_remedy), and [expects](expect_healthy)
//! that nothing is left. Faults on different nodes are caused at the same time.

mod hosts;
mod links;
mod nat;
mod random_faults;
mod reboots;
mod stalls;
mod tasks;
mod trace;

use std::time::Duration;

use serde_json::Value;
use test_harness::{wait_until, wait_until_stable};

use crate::common::{Cluster, CommandOutput, User};

/// A cause is named within 30 s. The rest is for machines that run other tests at the same time.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// A finding of `GET /diagnosis`.
#[derive(Clone, Debug)]
pub struct Finding {
    /// The index of the node that reports it; `None` for a finding about the swarm.
    pub node: Option<usize>,
    pub cause: String,
    pub problem: String,
    pub remedy: String,
}

/// Starts a swarm whose first nodes are managers. Each node runs a task of the service `web`, which
/// is in the network `front` and publishes port 8080.
pub fn healthy_swarm(user: User, managers: usize, workers: usize) -> Cluster {
    let cluster = Cluster::start(user, managers + workers);
    cluster
        .docker(0, "swarm init --advertise-addr eth1")
        .expect_success();
    for node in 1..cluster.nodes.len() {
        let role = if node < managers { "manager" } else { "worker" };
        cluster.join(0, node, role);
    }

    cluster
        .docker(0, "network create -d overlay front")
        .expect_success();
    let web = "service create -d --name web --mode global --network front -p 8080:8080 hello";
    cluster.docker(0, web).expect_success();
    wait_until("web runs on all nodes", TIMEOUT, || {
        let states = cluster.docker(0, "service ps web --format {{.CurrentState}}");
        states.stdout.matches("Running").count() == cluster.nodes.len()
    });

    // The disk of a machine that runs other tests can really be slow for a while.
    let mut first = findings(&cluster);
    first.retain(|finding| finding.cause != "slow_disk");
    assert!(first.is_empty(), "a new swarm is healthy: {first:#?}");
    expect_healthy(&cluster);
    cluster
}

/// Waits until all nodes answer, and none has a finding or a warning in `docker info`.
#[track_caller]
pub fn expect_healthy(cluster: &Cluster) {
    wait_or_explain("the swarm is healthy", || {
        let symptoms = symptoms(cluster);
        if symptoms.is_empty() {
            Ok(())
        } else {
            Err(symptoms.join("\n"))
        }
    });
}

/// Waits until the first node's diagnosis has a finding of `node` that contains all these texts.
/// A finding of a node must be in that node's `docker info`, too.
#[track_caller]
pub fn expect_finding(
    cluster: &Cluster,
    node: impl Into<Option<usize>>,
    texts: &[&str],
) -> Finding {
    let node = node.into();
    let has_texts = |text: &str| texts.iter().all(|part| text.contains(part));

    wait_or_explain(&format!("node {node:?} reports {texts:?}"), || {
        let findings = findings(cluster);
        let found = findings.iter().find(|finding| {
            finding.node == node && has_texts(&format!("{}. {}", finding.problem, finding.remedy))
        });
        let found = found.ok_or_else(|| format!("{findings:#?}"))?;

        match node.map(|node| warnings(cluster, node)) {
            Some(warnings) if !has_texts(&warnings) => Err(format!("docker info: {warnings}")),
            _ => Ok(found.clone()),
        }
    })
}

/// Runs the commands of a remedy on a node. They are the parts in double quotes.
#[track_caller]
pub fn run_remedy(cluster: &Cluster, node: usize, remedy: &str) {
    let commands: Vec<&str> = remedy.split('"').skip(1).step_by(2).collect();
    assert!(!commands.is_empty(), "no command in: {remedy}");

    for command in commands {
        shell(cluster, node, command);
    }
}

/// Runs a shell script on a node, where `docker` uses that node's daemon. Returns its output.
#[track_caller]
pub fn shell(cluster: &Cluster, node: usize, script: &str) -> String {
    let node = &cluster.nodes[node];
    let host = format!("DOCKER_HOST={}", node.docker_host);

    // An ordinary user can neither write the default lock file, nor has `sbin` in the path.
    let script = format!("export PATH=$PATH:/usr/sbin:/sbin XTABLES_LOCKFILE=$HOME/xt; {script}");
    let args = ["env", &host, "sh", "-ec", &script];
    let output = cluster.session().run_on_node(node.pid, &args);
    output.expect_success()
}

/// All findings in the diagnosis of the first node; empty if it has none, or does not answer.
pub fn findings(cluster: &Cluster) -> Vec<Finding> {
    let diagnosis = get(cluster, 0, "/diagnosis");
    let mut findings = parse_findings(None, &diagnosis["swarm_findings"]);

    for node in list(&diagnosis["nodes"]) {
        let index = cluster
            .nodes
            .iter()
            .position(|known| node["name"] == known.name);
        findings.extend(parse_findings(index, &node["report"]["findings"]));
    }
    findings
}

/// The warnings of `docker info`, one in each line.
pub fn warnings(cluster: &Cluster, node: usize) -> String {
    let format = "{{range .Warnings}}{{println .}}{{end}}";
    let output = cluster.docker_args(node, &["info", "--format", format]);
    output.expect_success().trim().to_owned()
}

/// The answer of a node's API; `null` if it is not JSON.
pub fn get(cluster: &Cluster, node: usize, path: &str) -> Value {
    serde_json::from_str(&get_text(cluster, node, path)).unwrap_or_default()
}

/// The answer of a node's API; empty if there is none.
pub fn get_text(cluster: &Cluster, node: usize, path: &str) -> String {
    let socket = cluster.nodes[node]
        .docker_host
        .trim_start_matches("unix://");
    let url = format!("http://daemon{path}");

    let mut curl = cluster.session().command("curl");
    CommandOutput::run(curl.args(["-s", "--unix-socket", socket, &url])).stdout
}

/// Calls `attempt` until it succeeds twice in a row, so that a verdict that is only sometimes right
/// does not pass. Panics with its last error after [`TIMEOUT`].
#[track_caller]
pub fn wait_or_explain<T>(what: &str, attempt: impl FnMut() -> Result<T, String>) -> T {
    wait_until_stable(what, TIMEOUT, 2, attempt)
}

/// Everything that a healthy swarm does not show.
fn symptoms(cluster: &Cluster) -> Vec<String> {
    let mut symptoms = Vec::new();
    for Finding { cause, problem, .. } in findings(cluster) {
        symptoms.push(format!("{cause}: {problem}"));
    }

    let diagnosis = get(cluster, 0, "/diagnosis");
    let nodes = list(&diagnosis["nodes"]).iter();
    if nodes.filter(|node| node["report"].is_object()).count() != cluster.nodes.len() {
        symptoms.push(format!("not all nodes have answered: {diagnosis}"));
    }

    // This takes longest, so it is the last step.
    if symptoms.is_empty() {
        symptoms.extend((0..cluster.nodes.len()).map(|node| warnings(cluster, node)));
        symptoms.retain(|warnings| !warnings.is_empty());
    }
    symptoms
}

fn parse_findings(node: Option<usize>, findings: &Value) -> Vec<Finding> {
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let findings = list(findings).iter().map(|finding| Finding {
        node,
        cause: text(&finding["cause"]),
        problem: text(&finding["problem"]),
        remedy: text(&finding["remedy"]),
    });
    findings.collect()
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}
