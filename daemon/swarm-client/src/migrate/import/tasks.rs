//! Waits until the replicas that ran in the old swarm run again, on the right hosts.

use std::time::Duration;

use swarm_api::{ServiceView, TaskView};
use swarm_state::object::TaskState;

use crate::api::ApiError;
use crate::migrate::report::{Report, Status};
use crate::migrate::snapshot::{Node, Replica, Service, Snapshot};
use crate::migrate::swarm::{MANAGER_POLLS, Swarm, pause};
use crate::{clock, out};

/// Returns the services that still fall short when there is no point in waiting any longer.
pub(super) async fn wait(
    swarm: &Swarm,
    snapshot: &Snapshot,
    timeout: Duration,
) -> Result<Report, ApiError> {
    let deadline = clock::now() + timeout;
    let mut announced = Vec::new();
    loop {
        let nodes = swarm.nodes().await?;
        let services = swarm.services(&[]).await?;
        let tasks = swarm.tasks(&[]).await?;

        let mut report = Report::default();
        let mut starting = Vec::new();
        for service in &snapshot.services {
            let current = services
                .iter()
                .find(|current| current.spec.name == service.name());
            let Some(current) = current.filter(|_| !snapshot.skipped.contains(&service.object()))
            else {
                continue;
            };
            let tasks: Vec<&TaskView> = tasks
                .iter()
                .filter(|task| task.service_id == current.id)
                .collect();

            let absent = absent_replicas(service, &tasks, &nodes, swarm.is_docker);
            if !absent.is_empty() {
                report.add(
                    Status::Waiting,
                    &service.object(),
                    describe(&absent, &tasks),
                );
            }
            if absent
                .iter()
                .any(|replica| can_start_on(&nodes, &replica.host))
            {
                starting.push(service.name());
            }
        }

        if starting.is_empty() || clock::now() >= deadline {
            return Ok(report);
        }
        if starting != announced {
            out::stderr_line(format_args!("waiting for {}", starting.join(", ")));
            announced = starting;
        }
        pause().await;
    }
}

/// Waits until each task of the service has a node, or the reason why it has none.
pub(super) async fn wait_for_scheduler(
    swarm: &Swarm,
    service: &ServiceView,
) -> Result<(), ApiError> {
    let expected = service.spec.replicas().unwrap_or(1);
    let is_decided =
        |task: &TaskView| task.status.state >= TaskState::Assigned || !task.status.err.is_empty();

    for _ in 0..MANAGER_POLLS {
        let tasks = swarm.tasks(&[("service", &service.id)]).await?;
        if tasks.len() as u64 >= expected && tasks.iter().all(is_decided) {
            break;
        }
        pause().await;
    }
    Ok(())
}

fn absent_replicas<'a>(
    service: &'a Service,
    tasks: &[&TaskView],
    nodes: &[Node],
    is_docker: bool,
) -> Vec<&'a Replica> {
    let mut unclaimed = tasks.to_vec();
    unclaimed.retain(|task| {
        let state = task.status.state;
        state == TaskState::Running || (state == TaskState::Complete && service.runs_once())
    });

    // Docker cannot reproduce gaps between slot numbers.
    let needs_host = service.is_global() || service.is_tied_to_host();
    let needs_slot = needs_host && !is_docker;

    // Where any task will do, blame a shortfall on the hosts that are not there.
    let mut expected: Vec<&Replica> = service
        .replicas
        .iter()
        .filter(|replica| replica.is_running)
        .collect();
    expected.sort_by_key(|replica| !can_start_on(nodes, &replica.host));
    expected.retain(|replica| {
        let position = unclaimed.iter().position(|task| {
            let is_on_host = nodes
                .iter()
                .any(|node| node.host == replica.host && node.id == task.node_id);
            (!needs_host || is_on_host) && (!needs_slot || task.slot == replica.slot)
        });
        position
            .map(|position| unclaimed.swap_remove(position))
            .is_none()
    });
    expected
}

fn can_start_on(nodes: &[Node], host: &str) -> bool {
    nodes
        .iter()
        .any(|node| node.host == host && node.is_active())
}

fn describe(absent: &[&Replica], tasks: &[&TaskView]) -> String {
    let hosts: Vec<&str> = absent.iter().map(|replica| replica.host.as_str()).collect();
    let reason = tasks
        .iter()
        .map(|task| task.status.err.as_str())
        .find(|error| !error.is_empty())
        .unwrap_or("see `docker service ps`");
    format!(
        "what ran on {} is not running yet: {reason}",
        hosts.join(", ")
    )
}
