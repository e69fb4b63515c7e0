//! Daemons send the bulk traffic of encrypted networks to the gossip port, where it arrives merged.

use std::time::Duration;

use test_harness::{wait_for, wait_until};

use crate::common::{Cluster, CommandOutput, User};

#[test(slow, programs("docker", "nsenter", "curl", "ethtool", "ip", "nft"))]
fn datagrams_are_merged_at_a_shared_and_at_a_separate_address() {
    let cluster = Cluster::start(User::current(), 2);
    create_swarm(&cluster);
    let tasks = [0, 1].map(|node| start_task(&cluster, node));
    let download = |node: usize| {
        let url = format!("http://{}:8080/bytes/500000", tasks[1 - node].addr);
        let script = format!(
            "nsenter -t {} -n curl -fsm 20 -o /dev/null {url}",
            tasks[node].pid
        );
        let pid = cluster.nodes[node].pid;
        cluster
            .session()
            .run_on_node(pid, &["sh", "-c", &script])
            .succeeded
    };

    for node in [0, 1] {
        wait_until("most datagrams arrive merged", TIMEOUT, || {
            let before = merged(&cluster, node);
            download(node) && merged(&cluster, node) > before + 300
        });
    }

    // The downloads keep both leases alive, so that the trace has to find its packets at the gossip port.
    std::thread::scope(|scope| {
        let trace = scope.spawn(|| cluster.swarm_bin(0, "trace web0 web1:8080"));
        while !trace.is_finished() {
            assert!(download(0) && download(1));
        }
        let steps = trace.join().unwrap().expect_success();
        assert!(steps.contains("\nConnected."), "{steps}");
    });

    // This is the handbook's rule for keeping data off the gossip port, which is not a fault.
    shell(&cluster, 0, OPT_OUT);
    assert!(download(1)); // lets the receiver count the datagrams that were still queued
    let before = merged(&cluster, 1);
    assert!(download(1));
    assert_eq!(merged(&cluster, 1), before);

    let findings = cluster.swarm_bin(0, "doctor").stdout;
    assert!(!findings.contains("/udp"), "{findings}");
}

struct Task {
    pid: String,
    addr: String,
}

/// Joins the nodes over a link that carries packets of 1500 bytes. Only the worker has a separate data path address.
fn create_swarm(cluster: &Cluster) {
    let link = format!(
        "ip link add wire type veth peer wire netns {}",
        cluster.nodes[1].pid
    );
    shell(cluster, 0, &link);
    for (node, last) in [(0, 1), (1, 2), (1, 3)] {
        let script = format!(
            "ip addr add 192.0.2.{last}/24 dev wire
             ip link set wire up
             ethtool -K wire tso off tx-udp-segmentation off gro on"
        );
        shell(cluster, node, &script);
    }

    let docker = |node, line: &str| cluster.docker(node, line).expect_success();
    docker(0, "swarm init --advertise-addr 192.0.2.1");
    docker(0, "network create -d overlay --opt encrypted secret");

    let token = docker(0, "swarm join-token -q worker");
    let addresses = "--advertise-addr 192.0.2.2 --data-path-addr 192.0.2.3";
    docker(
        1,
        &format!("swarm join --token {token} {addresses} 192.0.2.1:2377"),
    );
}

fn start_task(cluster: &Cluster, node: usize) -> Task {
    let role = ["manager", "worker"][node];
    let options = format!("--name web{node} --network secret --constraint node.role=={role}");
    cluster
        .docker(0, &format!("service create -d {options} hello"))
        .expect_success();

    wait_for("the task runs", TIMEOUT, || {
        let id = cluster
            .docker(0, &format!("service ps -q web{node}"))
            .stdout;
        let task = cluster.docker_args(0, &["inspect", "--type=task", "-f", TASK, id.trim()]);
        let (pid, addr) = task.stdout.strip_prefix("running ")?.split_once(' ')?;
        Some(Task {
            pid: pid.to_owned(),
            addr: addr.split_once('/')?.0.to_owned(),
        })
    })
}

fn merged(cluster: &Cluster, node: usize) -> u64 {
    let socket = cluster.nodes[node]
        .docker_host
        .trim_start_matches("unix://");
    let mut curl = cluster.session().command("curl");
    curl.args(["-s", "--unix-socket", socket, "http://daemon/metrics"]);

    let metrics = CommandOutput::run(&mut curl).expect_success();
    let count = metrics.lines().find_map(|line| line.strip_prefix(MERGED));
    count.unwrap().parse().unwrap()
}

fn shell(cluster: &Cluster, node: usize, script: &str) {
    cluster
        .run_in_network(cluster.nodes[node].pid, &["sh", "-ec", script])
        .expect_success();
}

const TIMEOUT: Duration = Duration::from_secs(60);
const MERGED: &str = "swarm_user_plane_packets_total{action=\"merged\"} ";
const TASK: &str = "{{.Status.State}} {{.Status.ContainerStatus.PID}} \
                    {{index (index .NetworksAttachments 0).Addresses 0}}";
const OPT_OUT: &str = "nft 'table ip own { chain out {
    type filter hook output priority 0; udp dport 7946 ct state untracked drop
}; }'";
