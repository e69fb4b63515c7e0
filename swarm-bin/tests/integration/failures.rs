//! Daemons, leaders and tasks are killed; services must stay reachable.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use test_harness::wait_until;

use crate::common::{
    BEFORE_HEARTBEAT_TIMEOUT, Cluster, User, failed_requests, is_running, kill_process,
    terminate_process, unix_millis,
};

const TIMEOUT: Duration = Duration::from_secs(20);
const HELLO: &str = "-p 8080:8080 huyinghuan/helloworld:latest";

#[test(slow, programs("docker"))]
fn all_managers_show_the_same_manager_status() {
    let cluster = Cluster::start(User::current(), 3);
    cluster.create_swarm("manager");
    let status = |node| {
        cluster
            .docker(node, "node ls --format {{.Hostname}}={{.ManagerStatus}}")
            .stdout
    };
    wait_until("all managers are reachable", TIMEOUT, || {
        status(0).matches("=Reachable").count() == 2
    });
    wait_until("all managers show the same", TIMEOUT, || {
        (1..3).all(|node| status(node) == status(0))
    });
}

#[test(slow, root, programs("docker", "nsenter", "curl"))]
fn a_restarted_daemon_adopts_running_tasks_as_root() {
    restarted_daemon_adopts_tasks(User::Root);
}

#[test(variant, programs("docker", "nsenter", "curl"))]
fn a_restarted_daemon_adopts_running_tasks_as_an_ordinary_user() {
    restarted_daemon_adopts_tasks(User::Ordinary);
}

fn restarted_daemon_adopts_tasks(user: User) {
    let cluster = Cluster::start(user, 3);
    cluster.create_swarm("worker");
    cluster
        .docker(
            0,
            &format!("service create -d --name web --replicas 3 {HELLO}"),
        )
        .expect_success();
    wait_until("every node runs a task", TIMEOUT, || {
        tasks_in_state(&cluster, "web", "Running").len() == 3
    });
    cluster.wait_until_served();

    let victim = 1;
    a_daemon_that_returns_at_once_keeps_its_tasks(&cluster, victim);
    a_daemon_that_returns_late_ends_its_replaced_tasks(&cluster, victim);
}

fn a_daemon_that_returns_at_once_keeps_its_tasks(cluster: &Cluster, victim: usize) {
    let node = &cluster.nodes[victim];
    let containers = container_pids(cluster, "web");
    let tasks = tasks_in_state(cluster, "web", "Running");
    let programs = cluster.task_processes();
    assert_eq!((containers.len(), programs.len()), (3, 3));

    // The daemon is restarted immediately, as by a service supervisor.
    let background = cluster.start_requests(&[0, 1, 2]);
    kill_process(node.daemon_pid);
    wait_until("it is gone", TIMEOUT, || !is_running(node.daemon_pid));
    let started = Instant::now();
    cluster.start_daemon(victim);
    wait_until("the daemon answers", TIMEOUT, || {
        cluster.docker(victim, "version").succeeded
    });
    let answers = started.elapsed();
    wait_until("it is in the swarm", TIMEOUT, || {
        cluster
            .docker(victim, "info --format {{.Swarm.LocalNodeState}}")
            .stdout
            .trim()
            == "active"
    });
    std::thread::sleep(Duration::from_millis(4000)); // a leader that wrongly replaces the tasks would do so by then
    assert_eq!(node_status(cluster, victim), "Ready");

    let requests = background.finish();
    let all = failed_requests(&requests, 0, u64::MAX);
    println!(
        "daemon killed: the next one answers after {answers:.2?}; {} of {} requests failed",
        all.len(),
        requests.len(),
    );
    assert!(all.is_empty(), "{all:?}");
    assert_eq!(
        tasks_in_state(cluster, "web", "Running"),
        tasks,
        "the same tasks on the same nodes"
    );
    assert_eq!(container_pids(cluster, "web"), containers);
    assert_eq!(cluster.task_processes(), programs);

    // The daemon starts further tasks.
    cluster.docker(0, "service scale -d web=6").expect_success();
    let two_each = || {
        tasks_in_state(cluster, "web", "Running")
            .iter()
            .filter(|(_, at)| *at == node.name)
            .count()
            == 2
    };
    wait_until("two tasks on each node", TIMEOUT, two_each);
    assert!(programs.is_subset(&cluster.task_processes()));
}

fn a_daemon_that_returns_late_ends_its_replaced_tasks(cluster: &Cluster, victim: usize) {
    let node = &cluster.nodes[victim];
    cluster
        .docker(0, "swarm update --dispatcher-heartbeat 1s")
        .expect_success();

    let second_daemon = daemon_pid(cluster, victim);
    let before = cluster.task_processes();
    let background = cluster.start_requests(&[0, 1, 2]);
    kill_process(second_daemon);
    let down = wait_until("it is Down", TIMEOUT, || {
        node_status(cluster, victim) == "Down"
    });
    let replaced = down
        + wait_until("six tasks on two nodes", TIMEOUT, || {
            let running = tasks_in_state(cluster, "web", "Running");
            running.len() == 6 && running.iter().all(|(_, at)| *at != node.name)
        });
    std::thread::sleep(Duration::from_millis(500));
    assert!(
        before.is_subset(&cluster.task_processes()),
        "tasks run on without a daemon"
    );

    let requests = background.finish();
    let all = failed_requests(&requests, 0, u64::MAX);
    println!(
        "daemon away: {} of {} requests failed",
        all.len(),
        requests.len()
    );
    assert!(all.is_empty(), "{all:?}");

    let started = Instant::now();
    cluster.start_daemon(victim);
    wait_until("it is Ready again", TIMEOUT, || {
        node_status(cluster, victim) == "Ready"
    });
    let ready = started.elapsed();
    wait_until("the replaced tasks have ended", TIMEOUT, || {
        cluster.task_processes().len() == 6
    });
    println!(
        "daemon away: Down after {down:.2?}, replaced after {replaced:.2?}; back: Ready after {ready:.2?}"
    );

    let background = cluster.start_requests(&[0, 1, 2]);
    std::thread::sleep(Duration::from_millis(600));
    let requests = background.finish();
    assert!(
        failed_requests(&requests, 0, u64::MAX).is_empty(),
        "{requests:?}"
    );
}

#[test(slow, programs("docker", "nsenter", "curl"))]
fn restarted_daemons_keep_connections_and_tasks() {
    let cluster = Cluster::start(User::current(), 2);
    cluster.create_swarm("worker");
    cluster
        .docker(
            0,
            &format!("service create -d --name web --replicas 2 {HELLO}"),
        )
        .expect_success();
    let url = format!("{}:8080", cluster.nodes[1].addr);
    wait_until("both run", TIMEOUT, || {
        tasks_in_state(&cluster, "web", "Running").len() == 2
    });
    cluster.wait_until_served();
    let (containers, programs) = (container_pids(&cluster, "web"), cluster.task_processes());
    let peers = || {
        cluster
            .docker_args(
                0,
                &["network", "inspect", "ingress", "-f", "{{len .Peers}}"],
            )
            .expect_success()
    };
    let swarm = cluster
        .docker(0, "info --format {{.Swarm.Cluster.ID}}")
        .expect_success();

    // One long connection with two requests per second, and many short connections.
    let count = 20;
    let long = [
        "curl",
        "-s",
        "-S",
        "--rate",
        "120/m",
        "-w",
        " %{num_connects}\n",
    ];
    let long_url = format!("http://{url}/json#[1-{count}]");
    let long = cluster
        .session()
        .start_on_node(cluster.client_pid, &[&long[..], &[&long_url]].concat());
    let background = cluster.start_requests(&[0, 1]);
    std::thread::sleep(Duration::from_millis(500));
    for node in [0, 1] {
        restart_with_sigterm(&cluster, node, &programs);
    }
    std::thread::sleep(Duration::from_millis(4000));

    let requests = background.finish();
    let answers = long.finish().expect_success();
    let connections: Vec<&str> = answers
        .lines()
        .filter_map(|line| line.rsplit_once("} "))
        .map(|line| line.1)
        .collect();
    assert_eq!(connections.len(), count, "{answers}");
    assert_eq!(
        connections.iter().filter(|made| **made != "0").count(),
        1,
        "one connection: {answers}"
    );
    let failed = failed_requests(&requests, 0, u64::MAX);
    assert!(
        failed.is_empty(),
        "{} of {}: {failed:?}",
        failed.len(),
        requests.len()
    );

    assert_eq!(
        cluster
            .docker(0, "info --format {{.Swarm.Cluster.ID}}")
            .expect_success(),
        swarm
    );
    assert_eq!(
        (container_pids(&cluster, "web"), cluster.task_processes()),
        (containers, programs)
    );
    wait_until("both are peers", TIMEOUT, || peers().trim() == "2");
    cluster.docker(0, "service scale -d web=4").expect_success();
    wait_until("four run", TIMEOUT, || cluster.task_processes().len() == 4);
}

/// The processes of the tasks, `programs`, must run while the daemon does not.
fn restart_with_sigterm(cluster: &Cluster, node: usize, programs: &BTreeSet<u32>) {
    terminate_process(cluster.nodes[node].daemon_pid);
    wait_until("it ended", TIMEOUT, || {
        !is_running(cluster.nodes[node].daemon_pid)
    });
    std::thread::sleep(Duration::from_millis(300));
    assert_eq!(&cluster.task_processes(), programs);

    cluster.start_daemon(node);
    let took = wait_until("it is a node again", TIMEOUT, || {
        let nodes = cluster.docker(0, "node ls --format {{.Status}}");
        let info = cluster.docker(node, "info --format {{.Swarm.LocalNodeState}}");
        nodes.stdout.matches("Ready").count() == 2 && info.stdout.trim() == "active"
    });
    println!(
        "{} is back {took:.2?} after its start",
        cluster.nodes[node].name
    );
}

#[test(slow, alone, programs("docker", "nsenter", "curl"))]
fn two_of_three_managers_elect_a_new_leader() {
    let cluster = Cluster::start(User::current(), 3);
    cluster.create_swarm("manager");
    wait_until("all managers are reachable", TIMEOUT, || {
        cluster
            .docker(0, "node ls --format {{.ManagerStatus}}")
            .expect_success()
            .matches("Reachable")
            .count()
            == 2
    });
    cluster
        .docker(
            2,
            &format!("service create -d --name web --replicas 3 {HELLO}"),
        )
        .expect_success();
    wait_until("every node runs a task", TIMEOUT, || {
        tasks_in_state(&cluster, "web", "Running").len() == 3
    });
    cluster.wait_until_served();
    let background = cluster.start_requests(&[1, 2]);
    std::thread::sleep(Duration::from_millis(500));

    let killed = Instant::now();
    kill_process(cluster.nodes[0].pid);
    wait_until("the others have a leader", TIMEOUT, || {
        has_new_leader(&cluster, 1) && has_new_leader(&cluster, 2)
    });
    let led = killed.elapsed();
    cluster
        .docker(1, "network create -d overlay after")
        .expect_success();
    let written = killed.elapsed();
    assert!(
        cluster
            .docker(2, "network ls")
            .expect_success()
            .contains(" after "),
        "both managers have the same state"
    );
    wait_until("the killed leader is Down", TIMEOUT, || {
        cluster
            .docker(2, "node ls --format {{.Hostname}}={{.Status}}")
            .stdout
            .contains("master=Down")
    });
    let down = killed.elapsed();
    wait_until("three tasks on two nodes", TIMEOUT, || {
        let text = cluster
            .docker(2, "service ps web --format {{.Node}}={{.CurrentState}}")
            .stdout;
        text.lines()
            .filter(|line| line.contains("=Running") && !line.starts_with("master"))
            .count()
            == 3
    });
    let replaced = killed.elapsed();
    let late = unix_millis();
    std::thread::sleep(Duration::from_millis(500));
    let requests = background.finish();
    let (all, late) = (
        failed_requests(&requests, 0, u64::MAX),
        failed_requests(&requests, late, u64::MAX),
    );
    println!(
        "leader's node killed: another leads after {led:.2?}, a network is made after {written:.2?}, Down after {down:.2?}, \
         replaced after {replaced:.2?}; {} of {} requests failed, {} after that",
        all.len(),
        requests.len(),
        late.len(),
    );
    assert!(down < BEFORE_HEARTBEAT_TIMEOUT, "{down:?}");
    assert!(late.is_empty(), "{late:?}");
    assert!(all.len() <= 3, "{all:?}");

    the_remaining_managers_accept_changes(&cluster);
}

fn the_remaining_managers_accept_changes(cluster: &Cluster) {
    let status = cluster
        .docker(1, "node ls --format {{.Hostname}}={{.ManagerStatus}}")
        .expect_success();
    assert!(
        status.contains("master=Unreachable") || status.contains("master=Unknown"),
        "{status}"
    );

    cluster.docker(1, "service scale -d web=4").expect_success();
    wait_until("four tasks", TIMEOUT, || {
        cluster
            .docker(2, "service ls")
            .expect_success()
            .contains("4/4")
    });
    cluster.docker(2, "service rm web").expect_success();
}

/// Whether a manager knows a leader other than the first node.
fn has_new_leader(cluster: &Cluster, node: usize) -> bool {
    let managers = cluster
        .docker(node, "node ls --format {{.Hostname}}={{.ManagerStatus}}")
        .stdout;
    managers.contains("=Leader") && !managers.contains("master=Leader")
}

#[test(slow, programs("docker", "nsenter", "curl"))]
fn a_killed_task_is_replaced() {
    let cluster = Cluster::start(User::current(), 2);
    cluster.create_swarm("worker");
    cluster
        .docker(
            0,
            &format!("service create -d --name web --replicas 2 --restart-delay 500ms {HELLO}"),
        )
        .expect_success();
    wait_until("both run", TIMEOUT, || {
        tasks_in_state(&cluster, "web", "Running").len() == 2
    });
    cluster.wait_until_served();
    let background = cluster.start_requests(&[0, 1]);
    let killed = Instant::now();
    let before = cluster.task_processes();
    kill_process(*before.first().unwrap());
    let again = || {
        let now = cluster.task_processes();
        now.len() == 2 && now != before && tasks_in_state(&cluster, "web", "Running").len() == 2
    };
    wait_until("another one runs", TIMEOUT, again);
    let replaced = killed.elapsed();

    // Requests fail only until every node has removed the task, which takes less than replacing it.
    let late = unix_millis();
    std::thread::sleep(Duration::from_millis(500));
    let requests = background.finish();
    let (all, late) = (
        failed_requests(&requests, 0, u64::MAX),
        failed_requests(&requests, late, u64::MAX),
    );
    println!(
        "task killed: replaced after {replaced:.2?}; {} of {} requests failed",
        all.len(),
        requests.len()
    );
    assert!(late.is_empty(), "{late:?}");
    let history = cluster
        .docker(0, "service ps web --format {{.CurrentState}}={{.Error}}")
        .expect_success();
    assert!(
        history.contains("Failed") && history.contains("task: non-zero exit (137)"),
        "{history}"
    );
}

/// Names and nodes of a service's tasks in this state.
fn tasks_in_state(cluster: &Cluster, service: &str, state: &str) -> Vec<(String, String)> {
    let line = format!(
        "service ps {service} --filter desired-state=running --format {{{{.Name}}}},{{{{.Node}}}},{{{{.CurrentState}}}}"
    );
    let output = cluster.docker(0, &line).stdout;
    let rows = output.lines().filter_map(|line| {
        let mut cells = line.split(',');
        Some((
            cells.next()?.to_owned(),
            cells.next()?.to_owned(),
            cells.next()?.starts_with(state),
        ))
    });
    let mut rows: Vec<_> = rows.filter(|row| row.2).map(|row| (row.0, row.1)).collect();
    rows.sort();
    rows
}

/// IDs and container status of the tasks that should run, from `docker inspect`.
fn container_pids(cluster: &Cluster, service: &str) -> Vec<String> {
    let ids = cluster
        .docker(
            0,
            &format!("service ps -q --no-trunc --filter desired-state=running {service}"),
        )
        .expect_success();
    let pid = |id: &str| {
        let format =
            "{{.ID}} {{.Status.ContainerStatus.ContainerID}} {{.Status.ContainerStatus.PID}}";
        cluster
            .docker_args(0, &["inspect", "--type", "task", "--format", format, id])
            .expect_success()
    };
    let mut pids: Vec<String> = ids.lines().map(pid).collect();
    pids.sort();
    pids
}

/// Returns a node's status from `node ls`.
fn node_status(cluster: &Cluster, node: usize) -> String {
    let nodes = cluster
        .docker(0, "node ls --format {{.Hostname}}={{.Status}}")
        .expect_success();
    let name = format!("{}=", cluster.nodes[node].name);
    nodes
        .lines()
        .find_map(|line| line.strip_prefix(&name))
        .unwrap_or_default()
        .to_owned()
}

/// Returns the process ID of a node's daemon.
fn daemon_pid(cluster: &Cluster, node: usize) -> u32 {
    let name = &cluster.nodes[node].name;
    let is_daemon = |pid: &u32| {
        let args = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let args: Vec<&[u8]> = args.split(|byte| *byte == 0).collect();
        args.get(1) == Some(&b"daemon".as_slice()) && args.contains(&name.as_bytes())
    };
    let found: Vec<u32> = cluster.processes().into_iter().filter(is_daemon).collect();
    assert_eq!(found.len(), 1, "one daemon on {name}");
    found[0]
}
