//! Nodes with an earlier version are upgraded one after the other. `dev/scripts/upgrade`
//! builds that version and runs these tests.

mod containers;

use std::path::{Path, PathBuf};
use std::time::Duration;
use test_harness::{wait_for, wait_until};

use crate::common::{Cluster, User, UserSession, failed_requests, is_running, terminate_process};

const TIMEOUT: Duration = Duration::from_secs(30);
const HELLO: &str = "--network backend huyinghuan/helloworld:latest";
const UPDATE_STATE: &str = "service inspect --format {{.UpdateStatus.State}} broken";

#[test(root, programs("docker", "nsenter"))]
#[ignore = "needs an earlier version: dev/scripts/upgrade runs it"]
fn managers_and_workers_of_two_versions_work_together() {
    let cluster = start_earlier_version();
    let tasks = cluster.task_processes();
    assert_eq!(tasks.len(), 4);

    let requests = cluster.start_requests(&[0, 1, 2, 3]);
    // The first leader stays for two steps, so leaders of both versions have followers and workers
    // of the other one.
    for node in [3, 2, 1, 0] {
        let daemon = if node == 0 {
            follow_a_newer_leader(&cluster)
        } else {
            cluster.nodes[node].daemon_pid
        };
        stop(daemon);
        cluster.start_daemon_of(node, Path::new(env!("CARGO_BIN_EXE_swarm-bin")));
        let name = &cluster.nodes[node].name;
        wait_until("the node is ready", TIMEOUT, || {
            let nodes = cluster
                .docker(node.min(2), "node ls --format {{.Hostname}}={{.Status}}")
                .stdout;
            nodes.lines().any(|line| line == format!("{name}=Ready"))
        });
        for manager in 0..3 {
            let service = format!("after-{name}-{manager}");
            cluster
                .docker(
                    manager,
                    &format!("service create -d --name {service} --replicas 4 {HELLO}"),
                )
                .expect_success();
        }
        wait_until("all services run", TIMEOUT, || {
            let replicas = cluster
                .docker(0, "service ls --format {{.Replicas}}")
                .stdout;
            let services = 1 + 3 * (4 - node);
            replicas
                .lines()
                .filter(|replicas| *replicas == "4/4")
                .count()
                == services
        });
        println!("{name} is upgraded");
    }
    let requests = requests.finish();
    let failed = failed_requests(&requests, 0, u64::MAX);
    println!("{} of {} requests failed", failed.len(), requests.len());
    assert!(failed.is_empty(), "{failed:?}");
    assert!(
        tasks.is_subset(&cluster.task_processes()),
        "the new version must adopt the tasks, not restart them"
    );

    for manager in 0..3 {
        let services = cluster
            .docker(manager, "service ls --format {{.Replicas}}")
            .expect_success();
        assert_eq!(
            services.lines().filter(|line| *line == "4/4").count(),
            13,
            "{services}"
        );
        assert_eq!(
            cluster
                .docker(manager, UPDATE_STATE)
                .expect_success()
                .trim(),
            "rollback_completed"
        );
    }
}

/// S780 of Docker's specification. The manager and one worker are upgraded, and the other worker is not.
#[test(root, programs("docker", "nsenter", "curl", "busybox"))]
#[ignore = "needs an earlier version: dev/scripts/upgrade runs it"]
fn tasks_of_two_versions_find_and_reach_each_other() {
    let cluster = start_nodes_of_earlier_version(3);
    cluster.create_swarm("worker");
    for node in [0, 1] {
        stop(cluster.nodes[node].daemon_pid);
        cluster.start_daemon_of(node, Path::new(env!("CARGO_BIN_EXE_swarm-bin")));
    }
    wait_until("all nodes are ready", TIMEOUT, || {
        let nodes = cluster.docker(0, "node ls --format {{.Status}}").stdout;
        nodes.matches("Ready").count() == 3
    });

    for (name, option, port) in [("plain", "", 8080), ("secret", " --opt encrypted", 8081)] {
        let network = format!("network create -d overlay{option} {name}-net");
        cluster.docker(0, &network).expect_success();
        let options = format!("--name {name} --network {name}-net -p {port}:8080");
        let service = format!("service create -d --mode global {options} hello");
        cluster.docker(0, &service).expect_success();

        for node in 0..3 {
            let task = format!("nsenter -n -t {}", task_pid(&cluster, node, name));
            let lookup = |name| {
                format!(
                    "$({task} busybox nslookup -type=a {name}. 127.0.0.11 | sed -n 's/^Address: 10/10/p')"
                )
            };

            for (client, addresses, port) in [
                (task.as_str(), lookup(format!("tasks.{name}")), 8080),
                (&task, lookup(name.to_owned()), 8080),
                ("", cluster.nodes[node].addr.to_string(), port),
            ] {
                let script = format!(
                    "for addr in {addresses}; do {client} curl -sm 5 $addr:{port}/json; done"
                );
                expect_answers_of_all_nodes(&cluster, node, &script);
            }
        }
    }
}

/// The process of a global service's task, as its node numbers it.
fn task_pid(cluster: &Cluster, node: usize, service: &str) -> String {
    let list = format!(
        "service ps -q -f node={} {service}",
        cluster.nodes[node].name
    );
    let format = "{{.Status.State}} {{.Status.ContainerStatus.PID}}";

    wait_for("the task runs", TIMEOUT, || {
        let id = cluster.docker(0, &list).stdout;
        let task = cluster.docker_args(0, &["inspect", "--type=task", "-f", format, id.trim()]);
        Some(task.stdout.strip_prefix("running ")?.trim().to_owned())
    })
}

/// Repeats a script on a node until the tasks of all nodes have answered its requests.
fn expect_answers_of_all_nodes(cluster: &Cluster, node: usize, script: &str) {
    let mut answers = String::new();
    wait_until(script, TIMEOUT, || {
        let pid = cluster.nodes[node].pid;
        answers += &cluster
            .session()
            .run_on_node(pid, &["sh", "-c", script])
            .stdout;
        cluster
            .nodes
            .iter()
            .all(|node| answers.contains(&node.name))
    });
}

fn earlier_version() -> PathBuf {
    let path = std::env::var_os("SWARM_BIN_BEFORE").expect("the path of the earlier version");
    PathBuf::from(path)
}

fn start_nodes_of_earlier_version(count: usize) -> Cluster {
    let mut session = UserSession::start(User::Root);
    session.program = earlier_version();
    let description = session
        .swarm_bin(&format!(
            "demo --bare --keep --engine none --json --nodes {count}"
        ))
        .expect_success();
    Cluster::from_description(session, &description)
}

/// Starts three managers and a worker, with the service `web`.
fn start_earlier_version() -> Cluster {
    let cluster = start_nodes_of_earlier_version(4);
    cluster
        .docker(0, "swarm init --advertise-addr eth1")
        .expect_success();
    for (node, role) in [(1, "manager"), (2, "manager"), (3, "worker")] {
        cluster.join(0, node, role);
    }
    cluster
        .docker(0, "network create -d overlay backend")
        .expect_success();
    cluster
        .docker(
            0,
            &format!("service create --name web --replicas 4 -p 8080:8080 {HELLO}"),
        )
        .expect_success();

    cluster
}

/// Restarts the last older manager, so that it follows, and causes an automatic rollback. It must reach
/// the same result as the leader. Returns its process.
fn follow_a_newer_leader(cluster: &Cluster) -> u32 {
    stop(cluster.nodes[0].daemon_pid);
    cluster
        .docker(1, "service create --name broken --constraint node.role==worker huyinghuan/helloworld:latest")
        .expect_success();
    let daemon = cluster.start_daemon(0);
    wait_until("the older manager answers", TIMEOUT, || {
        cluster.docker(0, "service ls").stdout.contains("broken")
    });
    let update =
        "service update -d --update-failure-action rollback --entrypoint /bin/false broken";
    cluster.docker(1, update).expect_success();
    wait_until("the rollback is completed", TIMEOUT, || {
        cluster.docker(1, UPDATE_STATE).stdout.trim() == "rollback_completed"
    });
    assert_eq!(
        cluster.docker(0, UPDATE_STATE).expect_success().trim(),
        "rollback_completed"
    );
    daemon.program_pid()
}

fn stop(daemon: u32) {
    terminate_process(daemon);
    wait_until("the daemon has ended", TIMEOUT, || !is_running(daemon));
}
