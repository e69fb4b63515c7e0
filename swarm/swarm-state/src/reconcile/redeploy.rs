//! Lets a stack file that was written for a former swarm be deployed over a migrated service.

use std::collections::BTreeSet;

use crate::spec::migrated::{FINISHED, MIGRATED, NODE_IDS, NODES, PORTS};
use crate::spec::{PublishMode, ServiceSpec};

/// Repeats in `next` what a migration has changed in the `current` specification. Call it before
/// proposing an update.
pub fn keep_migrated(current: &ServiceSpec, next: &mut ServiceSpec) {
    let labels = [NODES, FINISHED, PORTS, NODE_IDS];
    if !labels.iter().any(|key| current.labels.contains_key(*key)) {
        return;
    }

    // A client that edits the current specification sends the marker back, so it has removed any
    // missing label on purpose. One that deploys a file knows none of them.
    if !next.labels.contains_key(MIGRATED) {
        for key in labels.into_iter().chain([MIGRATED]) {
            if let Some(value) = current.labels.get(key) {
                next.labels
                    .entry(key.to_owned())
                    .or_insert_with(|| value.clone());
            }
        }
        keep_ports(current, next);
    }

    // Platforms store node IDs, and add them to the current specification in each deployment.
    replace_node_ids(current, next);

    if current.replicas() != next.replicas()
        || current.task_template.normalized() != next.task_template.normalized()
    {
        next.labels.remove(FINISHED);
    }
}

fn keep_ports(current: &ServiceSpec, next: &mut ServiceSpec) {
    let Some(endpoint) = &mut next.endpoint_spec else {
        return;
    };

    for (target, number) in current.label_pairs(PORTS) {
        let unassigned = endpoint.ports.iter_mut().find(|port| {
            port.published_port == 0
                && port.mode() == PublishMode::Ingress
                && format!("{}/{}", port.target_port, port.protocol()) == target
        });
        if let (Some(port), Ok(number)) = (unassigned, number.parse()) {
            port.published_port = number;
        }
    }
}

fn replace_node_ids(current: &ServiceSpec, next: &mut ServiceSpec) {
    let Some(placement) = &mut next.task_template.placement else {
        return;
    };

    for constraint in &mut placement.constraints {
        let compact = constraint.replace(' ', "").to_ascii_lowercase();
        for (id, host) in current.label_pairs(NODE_IDS) {
            let operator = compact
                .strip_prefix("node.id")
                .and_then(|rest| rest.strip_suffix(id));
            if let Some(operator @ ("==" | "!=")) = operator {
                *constraint = format!("node.hostname{operator}{host}");
            }
        }
    }

    let mut seen = BTreeSet::new();
    placement
        .constraints
        .retain(|constraint| seen.insert(constraint.clone()));
}
