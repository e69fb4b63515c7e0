//! Cluster-wide metrics, computed from a manager's state.

use std::collections::BTreeMap;
use std::fmt;

use swarm_state::State;
use swarm_state::object::TaskState;
use swarm_state::spec::{NodeRole, NodeState, ServiceMode};

use super::writer::Writer;
use crate::clock;

pub(super) fn write(out: &mut Writer<'_>, state: &State) -> fmt::Result {
    write_nodes(out, state)?;
    write_replicas(out, state)?;
    write_tasks(out, state)?;
    write_addresses(out, state)
}

fn write_nodes(out: &mut Writer<'_>, state: &State) -> fmt::Result {
    let mut samples = Vec::new();
    for &role in NodeRole::ALL {
        for &node_state in NodeState::ALL {
            let matching = state
                .nodes()
                .values()
                .filter(|node| node.role == role && node.status.state == node_state);
            let labels = [("role", role.as_str()), ("state", node_state.as_str())];
            samples.push((labels, matching.count()));
        }
    }
    out.gauges("swarm_nodes", "Nodes of the swarm.", samples)
}

fn write_replicas(out: &mut Writer<'_>, state: &State) -> fmt::Result {
    let mut desired = Vec::new();
    let mut running = Vec::new();
    for service in state.services().values() {
        let mode = match service.spec.mode {
            ServiceMode::Replicated(_) => "replicated",
            ServiceMode::Global(_) => "global",
            ServiceMode::ReplicatedJob(_) | ServiceMode::GlobalJob(_) => "job",
        };
        let labels = [("service", service.spec.name.as_str()), ("mode", mode)];

        let counts = state.replica_counts(service);
        desired.push((labels, counts.desired as f64));
        running.push((labels, counts.running));
    }

    out.gauges(
        "swarm_service_desired_replicas",
        "Replicas that a service should have, as in docker service ls.",
        desired,
    )?;
    out.gauges(
        "swarm_service_running_replicas",
        "Replicas of a service that run, as in docker service ls.",
        running,
    )
}

fn write_tasks(out: &mut Writer<'_>, state: &State) -> fmt::Result {
    let mut samples = Vec::new();
    for service in state.services().values() {
        // Always report `running`, even if it is zero. Omit the other states while they are empty, which they usually
        // are.
        let mut counts = BTreeMap::from([(TaskState::Running, 0_u32)]);
        for task in state.tasks_of(service.id) {
            *counts.entry(state.known_state(task)).or_default() += 1;
        }

        let name = service.spec.name.as_str();
        for (task_state, count) in counts {
            samples.push(([("service", name), ("state", task_state.as_str())], count));
        }
    }
    out.gauges(
        "swarm_service_tasks",
        "Tasks of a service, with the ended ones in its history.",
        samples,
    )
}

/// Writes address usage per network and IP version. Subnets are summed because allocation moves on
/// to the next subnet when one is full.
fn write_addresses(out: &mut Writer<'_>, state: &State) -> fmt::Result {
    let now = clock::now();

    // Use floats, since the size of an IPv6 subnet can overflow an integer sample.
    let mut used = BTreeMap::<_, f64>::new();
    let mut sizes = BTreeMap::<_, f64>::new();
    for network in state.networks().values() {
        for usage in state.network_usage_at(network.id, now) {
            let is_ipv4 = usage.subnet.addr().is_ipv4();
            let family = if is_ipv4 { "ipv4" } else { "ipv6" };
            let labels = [("network", network.spec.name.as_str()), ("family", family)];

            // Free addresses outside `--ip-range` are never given to tasks, so leave them out.
            let size = usage.unavailable().saturating_add(usage.available);
            *used.entry(labels).or_default() += usage.unavailable() as f64;
            *sizes.entry(labels).or_default() += size as f64;
        }
    }

    out.gauges(
        "swarm_network_used_addresses",
        "Addresses of a network that are assigned, reserved or in quarantine.",
        used,
    )?;
    out.gauges(
        "swarm_network_addresses",
        "Addresses of a network that are used or can be assigned automatically.",
        sizes,
    )
}
