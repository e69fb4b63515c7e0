//! Derives from a service's task history where each replica has its data, and whether it has finished.

use std::collections::BTreeMap;

use swarm_api::{TaskView, VersionView};
use swarm_state::object::TaskState;

use crate::migrate::snapshot::{Replica, Service, Snapshot};

/// Returns the replicas in the order of their slots. `iteration` is the current run of a job.
pub(super) fn of(
    service: &Service,
    iteration: Option<&VersionView>,
    tasks: &[TaskView],
    snapshot: &Snapshot,
) -> Vec<Replica> {
    let mut tasks: Vec<&TaskView> = tasks
        .iter()
        .filter(|task| task.desired_state != TaskState::Remove)
        .collect();
    tasks.sort_by_key(|task| task.created_at);

    let mut replicas = remembered(service);
    let mut wanted_slots = Vec::new();
    for task in tasks {
        let slot = task.slot;
        let host = snapshot.host_of(&task.node_id).unwrap_or_default();
        let replica = entry(&mut replicas, service, slot, host);

        // A successor that is pending or was rejected has no data, and one that is still starting has none yet.
        let state = task.status.state;
        let container = task.container_id();
        let is_wanted = task.desired_state != TaskState::Shutdown;
        let has_run = matches!(state, TaskState::Running | TaskState::Complete)
            || (!container.is_empty() && state != TaskState::Ready);
        if has_run && !replica.is_running {
            host.clone_into(&mut replica.host);
            container.clone_into(&mut replica.container);
            replica.is_running = state == TaskState::Running && is_wanted;
        }

        let is_current_run = task.job_iteration.as_ref().map_or(0, |run| run.index)
            == iteration.map_or(0, |run| run.index);
        replica.is_finished = is_current_run
            && !replica.is_running
            && state == TaskState::Complete
            && service.runs_once();
        if is_wanted {
            wanted_slots.push(slot);
        }
    }

    // The history can have more slots than the service.
    let mut replicas: Vec<Replica> = replicas.into_values().collect();
    let count = usize::try_from(service.spec.replicas().unwrap_or(0)).unwrap_or(usize::MAX);
    if count > 0 {
        replicas.sort_by_key(|replica| !wanted_slots.contains(&replica.slot));
        replicas.truncate(count);
        replicas.sort_by_key(|replica| replica.slot);
    }
    replicas
}

/// What an earlier migration has recorded, for replicas that have not run since.
fn remembered(service: &Service) -> BTreeMap<(u64, &str), Replica> {
    let mut replicas = BTreeMap::new();
    for (slot, host) in service.spec.data_hosts() {
        host.clone_into(&mut entry(&mut replicas, service, slot, "").host);
    }
    for slot_or_host in service.spec.finished_before_migration() {
        let slot = slot_or_host.parse().unwrap_or(0);
        entry(&mut replicas, service, slot, slot_or_host).is_finished = true;
    }
    replicas
}

/// The replicas of a global service are identified by their hosts, and all others by their slots.
fn entry<'m, 'a>(
    replicas: &'m mut BTreeMap<(u64, &'a str), Replica>,
    service: &Service,
    slot: u64,
    host: &'a str,
) -> &'m mut Replica {
    let (slot, host) = if service.is_global() {
        (0, host)
    } else {
        (slot, "")
    };
    replicas.entry((slot, host)).or_insert_with(|| Replica {
        slot,
        host: host.to_owned(),
        ..Replica::default()
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};
    use swarm_state::spec::NodeSpec;

    use super::*;
    use crate::migrate::snapshot::Node;

    #[test]
    fn the_data_is_where_the_replica_last_ran() {
        for (condition, history, expected) in [
            ("any", [("shutdown", "a"), ("running", "b")], ("b", false)),
            ("any", [("running", "a"), ("pending", "")], ("a", false)),
            ("any", [("failed", "a"), ("rejected", "b")], ("a", false)),
            ("any", [("complete", "a"), ("ready", "b")], ("a", false)),
            ("any", [("failed", "a"), ("complete", "b")], ("b", false)),
            (
                "on-failure",
                [("failed", "a"), ("complete", "b")],
                ("b", true),
            ),
            ("none", [("complete", "a"), ("pending", "")], ("a", false)),
        ] {
            let spec = json!({"TaskTemplate": {"RestartPolicy": {"Condition": condition}}});
            let service = Service {
                spec: from_value(spec).unwrap(),
                ports: Vec::new(),
                replicas: Vec::new(),
            };
            let snapshot = Snapshot {
                nodes: ["a", "b"].map(node).into(),
                ..Snapshot::default()
            };
            let tasks = [
                task(history[1], "00.15Z", "running"),
                task(history[0], "00.1Z", "shutdown"),
            ]
            .map(|task| from_value(task).unwrap());

            let replica = &of(&service, None, &tasks, &snapshot)[0];
            assert_eq!(
                (replica.host.as_str(), replica.is_finished),
                expected,
                "{history:?}"
            );
        }
    }

    fn task((state, node): (&str, &str), created: &str, desired: &str) -> Value {
        let created = format!("2026-01-01T00:00:{created}");
        let container = (!matches!(state, "pending" | "rejected")).then_some("c");
        json!({
            "Slot": 1, "NodeID": node, "CreatedAt": created, "DesiredState": desired,
            "Status": {"State": state, "ContainerStatus": {"ContainerID": container}},
        })
    }

    fn node(name: &str) -> Node {
        Node {
            port: None,
            id: name.to_owned(),
            host: name.to_owned(),
            addr: String::new(),
            is_ready: true,
            spec: NodeSpec::default(),
        }
    }
}
