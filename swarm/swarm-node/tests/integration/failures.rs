//! Crashes, restarts and changes of the nodes' roles.

use std::{
    fs,
    net::SocketAddr,
    path::Path,
    thread::sleep,
    time::{Duration, Instant},
};

use serde_json::json;
use swarm_node::unstable::read_log;
use swarm_node::unstable::rpc::{Connection, messages::Hello};
use swarm_node::unstable::security::{store, tls};
use swarm_state::{
    NodeId, Operation, State,
    object::TaskState,
    spec::{NodeRole, NodeSpec},
};
use test_harness::{scaled, wait_for, wait_until};

use crate::{
    client::{get, wait_for_answer},
    cluster::{Cluster, TIMEOUT},
    specs::{published_service, script_service},
};

#[test(slow, namespaces)]
fn power_loss_of_a_worker_moves_its_tasks() {
    let mut cluster = Cluster::with_workers(2);
    let service = cluster.create_service(published_service(2));
    cluster.wait_for_tasks(0, service, 2);
    let failed_node = (1..3)
        .find(|node| !cluster.shims(*node).is_empty())
        .unwrap();
    let id = cluster.nodes[failed_node]
        .handle
        .local_status()
        .node_id
        .unwrap();
    let port = SocketAddr::new(cluster.nodes[3 - failed_node].addr, 8080);
    wait_for_answer(&cluster.client, port);
    cluster.power_off(failed_node);
    let start = Instant::now();
    let (mut detected, mut replaced, mut failed_requests) = (None, None, 0);
    while start.elapsed() < scaled(TIMEOUT) && replaced.is_none() {
        failed_requests += u32::from(get(&cluster.client, port).is_err());
        if detected.is_none() && cluster.read(0, |state| state.node(id).unwrap().evicts_tasks()) {
            detected = Some(start.elapsed());
        }
        if detected.is_some() && cluster.running(0, service) == 2 && has_left(&cluster, 0, id) {
            replaced = Some(start.elapsed());
        }
    }
    println!(
        "detected after {detected:?}, replaced after {replaced:?}, {failed_requests} requests failed"
    );
    assert!(replaced.is_some());
    // Requests are sequential, and one that is sent to the lost task waits for its timeout of 5 s.
    assert!(failed_requests <= 2, "{failed_requests} requests failed");
    for _ in 0..20 {
        get(&cluster.client, port).unwrap();
    }
}

/// Whether all desired tasks are on other nodes.
fn has_left(cluster: &Cluster, manager: usize, node: NodeId) -> bool {
    cluster.read(manager, |state| {
        state
            .tasks()
            .values()
            .filter(|task| state.is_expected(task))
            .all(|task| task.node_id != Some(node))
    })
}

#[test(slow, namespaces)]
fn daemon_restart_keeps_tasks_and_connections() {
    let mut cluster = Cluster::with_workers(2);
    let saved = cluster.nodes[1].dir.path().join("assignment.json");
    wait_until("an assignment is saved", TIMEOUT, || saved.exists());
    let outdated = fs::read(&saved).unwrap();
    let service = cluster.create_service(published_service(2));
    cluster.wait_for_tasks(0, service, 2);
    let port = SocketAddr::new(cluster.nodes[0].addr, 8080);
    wait_for_answer(&cluster.client, port);
    let tasks = |state: &State| -> Vec<_> {
        state
            .tasks_of(service)
            .map(|task| (task.id, task.status.state))
            .collect()
    };
    let before = cluster.read(0, tasks);
    for node in [2, 1, 0] {
        let shims = cluster.shims(node);
        cluster.stop_daemon(node);
        for _ in 0..20 {
            get(&cluster.client, port).expect("served without the daemon");
        }
        if node == 1 {
            fs::write(&saved, &outdated).unwrap(); // as after a crash right after the start of a task
            sleep(Duration::from_secs(3)); // the gossip declares the node dead
        }
        cluster.restart_daemon(node);
        wait_until("all nodes are ready", TIMEOUT, || {
            cluster.nodes[0]
                .handle
                .read(all_nodes_are_ready)
                .unwrap_or(false)
        });
        for _ in 0..20 {
            get(&cluster.client, port).expect("served after the restart");
        }
        assert_eq!(cluster.shims(node), shims, "the same processes");
    }
    sleep(Duration::from_secs(1));
    assert_eq!(cluster.read(0, tasks), before, "no task was replaced");
}

pub fn all_nodes_are_ready(state: &State) -> bool {
    state.nodes().values().all(|node| !node.evicts_tasks())
}

#[test(namespaces)]
fn three_managers_survive_the_loss_of_the_leader() {
    let mut cluster = Cluster::with_managers();
    let service = cluster.create_service(published_service(3));
    cluster.wait_for_tasks(1, service, 3);
    let leader = |cluster: &Cluster, node: usize| {
        let managers = cluster.nodes[node].handle.managers();
        managers
            .into_iter()
            .find(|(_, health)| health.leader)
            .map(|(id, _)| id)
    };
    let (lost, first) = wait_for("all managers know the leader", TIMEOUT, || {
        let id = leader(&cluster, 0)?;
        let index =
            (0..3).find(|node| cluster.nodes[*node].handle.local_status().node_id == Some(id))?;
        let is_known = (1..3).all(|node| leader(&cluster, node) == Some(id));
        is_known.then_some((index, id))
    });
    let [survivor, follower] = [(lost + 1) % 3, (lost + 2) % 3];
    let id = cluster.create_network_at(follower, "through-a-follower");
    assert!(
        cluster.read(follower, |state| state.network(id).is_some()),
        "the follower has applied its own change"
    );
    cluster.power_off(lost);
    let port = SocketAddr::new(cluster.nodes[survivor].addr, 8080);
    let elected = wait_until("another leader", TIMEOUT, || {
        leader(&cluster, survivor).is_some_and(|leader| leader != first)
    });
    let moved = wait_until(
        "the tasks are on other nodes",
        Duration::from_secs(20),
        || cluster.running(survivor, service) == 3 && has_left(&cluster, survivor, first),
    );
    println!(
        "new leader after {elected:?}, tasks on other nodes after {:?}",
        elected + moved
    );
    wait_for_answer(&cluster.client, port);
    cluster.create_network_at(survivor, "after-the-loss");
}

#[test(slow, namespaces)]
fn manager_without_its_log_joins_the_others_again() {
    let mut cluster = Cluster::with_managers();
    let service = cluster.create_service(published_service(3));
    cluster.wait_for_tasks(0, service, 3);
    cluster.stop_daemon(2);
    fs::remove_file(cluster.raft_log(2)).unwrap();
    restart_as_manager(&mut cluster, "created-without-it");

    cluster.stop_daemon(2);
    let copy = fs::read(cluster.raft_log(2)).unwrap();
    cluster.restart_daemon(2);
    cluster.create_network_at(2, "not-in-the-copy");
    cluster.stop_daemon(2);
    fs::write(cluster.raft_log(2), copy).unwrap();
    restart_as_manager(&mut cluster, "created-with-a-copy");
    cluster.power_off(0);
    cluster.create_network_at(2, "with-its-vote");

    // There is no other manager that has the log.
    let mut cluster = Cluster::with_workers(0);
    cluster.create_network_at(0, "in-the-log");
    cluster.stop_daemon(0);
    let log = read_log(cluster.nodes[0].dir.path(), None).unwrap();
    assert!(log.iter().any(
        |record| record["command"]["operation"]["CreateNetwork"]["spec"]["Name"] == "in-the-log"
    ));
    fs::remove_file(cluster.raft_log(0)).unwrap();
    cluster.restart_daemon(0);
    let status = cluster.nodes[0].handle.local_status();
    assert!(
        status.error.contains("Raft log") && status.error.contains("restore"),
        "{}",
        status.error
    );
    cluster.leave(0);
    cluster.init();
}

/// The log of one of three managers is empty, incomplete or overwritten, or its key is missing.
#[test(slow, namespaces)]
fn a_manager_with_a_damaged_log_joins_the_others_again() {
    let mut cluster = Cluster::with_managers();
    let damages: [fn(&Path); 4] = [
        |log| fs::write(log, "").unwrap(),
        |log| fs::write(log, &fs::read(log).unwrap()[..5000]).unwrap(),
        |log| fs::write(log, vec![0xa5; 100_000]).unwrap(),
        |log| fs::remove_file(log.with_file_name("data-key.json")).unwrap(),
    ];
    for (number, damage) in damages.into_iter().enumerate() {
        cluster.stop_daemon(2);
        damage(&cluster.raft_log(2));
        restart_as_manager(&mut cluster, &format!("created-without-it-{number}"));
    }
}

/// Starts the third node. Returns when it is a new member of the Raft group and has a network that
/// was created before.
fn restart_as_manager(cluster: &mut Cluster, network: &str) {
    // A node that has stopped no longer reports its id.
    let name = &cluster.nodes[2].name;
    let node = cluster.read(1, |state| {
        state
            .nodes()
            .values()
            .find(|node| node.description.hostname == *name)
            .unwrap()
            .id
    });
    let raft_id = |state: &State| {
        state
            .node(node)
            .and_then(|node| node.manager.as_ref())
            .map(|manager| manager.raft_id)
    };
    let former = cluster.read(1, raft_id);
    let network = cluster.create_network_at(1, network);
    cluster.restart_daemon(2);
    let is_new_member =
        |state: &State| state.network(network).is_some() && raft_id(state) != former;
    let elapsed = wait_until(
        "the node is a manager again",
        Duration::from_secs(20),
        || {
            cluster.nodes[2].handle.read(is_new_member).unwrap_or(false)
                && cluster.nodes[0].handle.managers().len() == 3
        },
    );
    println!("manager again after {elapsed:?}");
}

#[test(namespaces)]
fn killed_task_is_replaced() {
    let cluster = Cluster::with_workers(0);
    let service = cluster.create_service(published_service(1));
    cluster.wait_for_tasks(0, service, 1);
    cluster.kill_tasks(0);
    let has_failed = |state: &State| {
        state
            .tasks_of(service)
            .any(|task| task.status.state == TaskState::Failed)
    };
    let detected = wait_until("the failure is known", TIMEOUT, || {
        cluster.read(0, has_failed)
    });
    let replaced = cluster.wait_for_tasks(0, service, 1);
    println!("detected after {detected:?}, replaced {replaced:?} later (restart delay 5 s)");
    wait_for_answer(
        &cluster.client,
        SocketAddr::new(cluster.nodes[0].addr, 8080),
    );
}

#[test(slow, namespaces)]
fn exit_while_the_daemon_was_down_is_reported() {
    let mut cluster = Cluster::with_workers(0);
    let flags = tempfile::tempdir().unwrap();
    let flag = flags.path().join("exit");
    let script = format!(
        "until [ -e {} ]; do sleep 0.05; done; exit 3",
        flag.display()
    );
    let mut spec = script_service("once", json!({"Args": ["-c", script], "User": "root"}));
    spec["TaskTemplate"]["RestartPolicy"] = json!({"Condition": "none"});
    let service = cluster.create_service(spec);
    cluster.wait_for_tasks(0, service, 1);
    cluster.crash_daemon(0);
    fs::write(&flag, "").unwrap();
    sleep(Duration::from_millis(1500));
    cluster.restart_daemon(0);
    let error = |state: &State| {
        let task = state.tasks_of(service).next()?;
        task.has_ended().then(|| task.status.err.clone())
    };
    wait_until("the exit is known", TIMEOUT, || {
        cluster.read(0, error).is_some()
    });
    assert_eq!(cluster.read(0, error).unwrap(), "task: non-zero exit (3)");
}

#[test(slow, namespaces)]
fn the_leader_stays_ready_while_its_daemon_restarts() {
    let mut cluster = Cluster::with_managers();
    cluster.stop_daemon(0);
    sleep(Duration::from_secs(6)); // twice the time after which the tasks of a crashed node are replaced
    assert!(cluster.read(1, all_nodes_are_ready));
}

#[test(slow, namespaces)]
fn a_node_finds_managers_that_replaced_all_known_ones() {
    let mut cluster = Cluster::with_workers(2);
    cluster.stop_daemon(2);
    set_role(&cluster, 1, NodeRole::Manager);
    wait_until("the worker is a manager", TIMEOUT, || {
        cluster.nodes[1].handle.local_status().is_manager
    });
    set_role(&cluster, 0, NodeRole::Worker);
    wait_until("the leader is a worker", 2 * TIMEOUT, || {
        !cluster.nodes[0].handle.local_status().is_manager
    });
    let assignment = cluster.nodes[2].dir.path().join("assignment.json");
    let manager = format!("{}:2377", cluster.nodes[1].addr);
    cluster.restart_daemon(2);
    wait_until("the node knows the new manager", 2 * TIMEOUT, || {
        fs::read_to_string(&assignment).is_ok_and(|text| text.contains(&manager))
    });
}

#[test(slow, namespaces)]
fn requests_wait_for_a_promotion_and_a_demotion() {
    let cluster = Cluster::with_workers(1);
    let node = cluster.nodes[1].handle.clone();
    let state = cluster.nodes[0].handle.clone();
    let id = node.local_status().node_id.unwrap();

    set_role(&cluster, 1, NodeRole::Manager);
    let promoted = node.clone();
    let read = cluster.run(1, async move {
        wait_for_desired_role(&promoted, NodeRole::Manager).await;
        promoted.read_barrier().await
    });
    assert_eq!(read, Ok(()));

    wait_until("the managers list the node", TIMEOUT, || {
        state.managers().contains_key(&id)
    });
    set_role(&cluster, 1, NodeRole::Worker);
    let left = cluster.run(1, async move {
        wait_for_desired_role(&node, NodeRole::Worker).await;
        node.leave(false).await
    });
    assert_eq!(left, Ok(()));
}

/// Returns as soon as the node has learnt of the role, which is before it runs in it.
async fn wait_for_desired_role(node: &swarm_node::unstable::RawNode, role: NodeRole) {
    let is_informed = async {
        while node.assignment().is_none_or(|new| new.desired_role != role) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(scaled(TIMEOUT), is_informed)
        .await
        .unwrap();
}

#[test(slow, namespaces)]
fn worker_is_promoted_and_leader_is_demoted() {
    let mut cluster = Cluster::with_workers(2);
    let service = cluster.create_service(published_service(3));
    cluster.wait_for_tasks(0, service, 3);
    let shims = || -> Vec<Vec<i32>> { (0..3).map(|node| cluster.shims(node)).collect() };
    let before = shims();
    for node in [1, 2] {
        set_role(&cluster, node, NodeRole::Manager);
        let elapsed = wait_until("the worker is a manager", TIMEOUT, || {
            cluster.nodes[node].handle.local_status().is_manager
                && cluster.nodes[0].handle.managers().len() == node + 1
        });
        println!("promoted after {elapsed:?}");
    }
    let [control, mut raft] =
        [Hello::Control, Hello::Raft].map(|hello| open_connection(&cluster, 0, 1, hello));
    set_role(&cluster, 0, NodeRole::Worker);
    let elapsed = wait_until("the leader is a worker", Duration::from_secs(20), || {
        !cluster.nodes[0].handle.local_status().is_manager
            && cluster.nodes[1].handle.managers().len() == 2
    });
    println!("the leader was demoted after {elapsed:?}");
    let other_manager = cluster.nodes[2].handle.local_status().node_id.unwrap();
    let reply = cluster.run(1, async move {
        let mut control = control;
        control
            .send(&json!({"leave_raft": {"node": other_manager}}))
            .await
            .unwrap();
        control.recv::<serde_json::Value>(TIMEOUT).await
    });
    assert!(
        reply.is_err(),
        "a former manager has no rights in an open connection: {reply:?}"
    );
    let closed = cluster.run(1, async move {
        raft.send(&"any message").await.unwrap();
        tokio::time::timeout(TIMEOUT, raft.recv::<serde_json::Value>(2 * TIMEOUT)).await
    });
    assert!(
        matches!(closed, Ok(Err(_))),
        "its Raft connection is closed: {closed:?}"
    );
    assert_eq!(cluster.nodes[1].handle.managers().len(), 2);
    cluster.wait_for_tasks(1, service, 3);
    assert_eq!(shims(), before, "the same processes");
    wait_until("all nodes are ready", TIMEOUT, || {
        cluster.read(2, all_nodes_are_ready)
    });
    for node in &cluster.nodes {
        wait_for_answer(&cluster.client, SocketAddr::new(node.addr, 8080));
    }

    let assignment = cluster.nodes[0].dir.path().join("assignment.json");
    cluster.stop_daemon(0);
    fs::remove_file(&assignment).unwrap();
    cluster.restart_daemon(0);
    wait_until(
        "the first node finds the other managers without it",
        TIMEOUT,
        || assignment.exists(),
    );
}

/// Connects to another manager with the certificate of a node, as for a request to the leader.
fn open_connection(cluster: &Cluster, node: usize, to: usize, hello: Hello) -> Connection {
    let identity = store::load(&cluster.nodes[node].dir.path().join("certificates"))
        .unwrap()
        .unwrap();
    let addr = SocketAddr::new(cluster.nodes[to].addr, 2377);
    cluster.run(1, async move {
        let config = tls::client_config(&identity).unwrap();
        let mut connection = Connection::dial(addr, config, tls::SERVER_NAME, TIMEOUT)
            .await
            .unwrap();
        connection.send(&hello).await.unwrap();
        connection
    })
}

/// Changes the role of a node through the first manager.
pub fn set_role(cluster: &Cluster, node: usize, role: NodeRole) {
    let id = cluster.nodes[node].handle.local_status().node_id.unwrap();
    let (version, spec) = cluster.read(0, |state| {
        let node = state.node(id).unwrap();
        (
            node.meta.version,
            NodeSpec {
                role,
                ..node.spec.clone()
            },
        )
    });
    cluster
        .propose(0, Operation::UpdateNode { id, version, spec })
        .unwrap();
}

#[test(slow, namespaces, programs("nft"))]
fn leave_removes_everything_and_a_new_swarm_can_be_created() {
    let mut cluster = Cluster::with_workers(2);
    let service = cluster.create_service(published_service(3));
    cluster.wait_for_tasks(0, service, 3);
    let id = cluster.nodes[1].handle.local_status().node_id.unwrap();
    for node in [1, 2, 0] {
        cluster.leave(node);
        assert_eq!(cluster.links(node), ["eth1", "lo"], "links of node {node}");
        assert_eq!(
            cluster.output(node, "nft list tables"),
            "",
            "rules of node {node}"
        );
        assert!(cluster.shims(node).is_empty(), "tasks of node {node}");
        if node == 1 {
            let is_down = |state: &State| state.node(id).unwrap().evicts_tasks();
            let elapsed = wait_until("the manager knows it", TIMEOUT, || cluster.read(0, is_down));
            println!("the manager knows it after {elapsed:?}");
        }
    }
    cluster.init();
    cluster.join(1, false);
    let service = cluster.create_service(published_service(1));
    cluster.wait_for_tasks(0, service, 1);
    cluster.power_off(1);
}
