//! Nodes that only want the network.

use serde_json::json;
use swarm_state::{ServiceId, object::TaskState};
use test_harness::wait_until;

use crate::{
    cluster::{Cluster, TIMEOUT},
    specs::script_service,
};

#[test(namespaces)]
fn neither_a_manager_nor_a_worker_gets_tasks_without_a_runtime() {
    let mut cluster = Cluster::new(3);
    for node in [0, 1] {
        restart_without_runtime(&mut cluster, node);
    }
    cluster.init();
    cluster.join(1, false);

    let replicated = sleeper(
        &cluster,
        "replicated",
        json!({"Replicated": {"Replicas": 2}}),
    );
    let global = sleeper(&cluster, "global", json!({"Global": {}}));
    wait_until("the tasks are pending", TIMEOUT, || {
        errors(&cluster, replicated, TaskState::Pending)
            == ["no suitable node (no task runtime on 2 nodes)"; 2]
    });

    cluster.join(2, false);
    cluster.wait_for_tasks(0, replicated, 2);
    cluster.wait_for_tasks(0, global, 1);
    assert_eq!(cluster.read(0, |state| state.tasks().values().count()), 3);
    assert_eq!(cluster.shims(2).len(), 3);
}

#[test(slow, namespaces)]
fn a_task_that_is_assigned_all_the_same_is_rejected() {
    let mut cluster = Cluster::with_workers(1);
    let service = sleeper(&cluster, "global", json!({"Global": {}}));
    cluster.wait_for_tasks(0, service, 2);

    cluster.stop_daemon(1);
    cluster.kill_tasks(1);
    cluster.nodes[1].runs_tasks = false;
    cluster.restart_daemon(1);

    wait_until("the task is rejected", TIMEOUT, || {
        errors(&cluster, service, TaskState::Rejected)
            == ["this node runs no tasks, because it has no runtime"]
    });
    assert_eq!(cluster.running(0, service), 1);
}

fn restart_without_runtime(cluster: &mut Cluster, node: usize) {
    cluster.stop_daemon(node);
    cluster.nodes[node].runs_tasks = false;
    cluster.restart_daemon(node);
}

fn sleeper(cluster: &Cluster, name: &str, mode: serde_json::Value) -> ServiceId {
    let mut spec = script_service(name, json!({"Args": ["-c", "exec sleep 600"]}));
    spec["Mode"] = mode;
    cluster.create_service(spec)
}

/// The errors of the service's tasks in one state.
fn errors(cluster: &Cluster, service: ServiceId, wanted: TaskState) -> Vec<String> {
    cluster.read(0, |state| {
        let tasks = state
            .tasks_of(service)
            .filter(|task| task.status.state == wanted);
        tasks.map(|task| task.status.err.clone()).collect()
    })
}
