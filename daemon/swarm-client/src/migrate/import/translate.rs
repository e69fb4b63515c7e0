//! Adapts specifications to the new swarm, and reports what that means for the user.
//!
//! Our managers understand the `migrated.*` labels, and keep them when a stack is deployed. Docker
//! gets the nearest thing that constraints and replica counts can express.

use serde_json::Value;

use super::docker_placement;
use crate::api::{items, number, text};
use crate::migrate::json::{items_mut, object_mut, set};
use crate::migrate::portable::{CONSTRAINTS, REPLICAS};
use crate::migrate::report::{Report, Status};
use crate::migrate::snapshot::{Service, Snapshot};

pub(super) fn network(spec: &Value, for_docker: bool) -> Value {
    let mut spec = spec.clone();
    if for_docker && let Some(Value::Object(options)) = spec.get_mut("Options") {
        options.remove("plane");
    }
    spec
}

pub(super) fn service(
    service: &Service,
    snapshot: &Snapshot,
    for_docker: bool,
    report: &mut Report,
) -> Value {
    let mut spec = service.spec.clone();
    let ports = fix_ports(&mut spec, &service.ports);
    let node_ids = replace_node_ids(&mut spec, snapshot);
    if !node_ids.is_empty() {
        report.add(
            Status::Differs,
            &service.object(),
            "its node.id constraints become node.hostname constraints",
        );
    }

    // An earlier migration's ports and IDs may still be in the stack file, so those labels stay.
    let labels = object_mut(&mut spec, "/Labels");
    labels.remove("migrated.nodes");
    labels.remove("migrated.finished");
    add_label(&mut spec, "ports", &ports);
    add_label(&mut spec, "node-ids", &node_ids);

    keep_with_data(&mut spec, service, for_docker, report);
    keep_finished(&mut spec, service, for_docker, report);
    spec
}

/// Requests the ports that the old swarm had assigned, and returns them as `TARGET/PROTOCOL=PORT`.
fn fix_ports(spec: &mut Value, published: &[Value]) -> Vec<String> {
    let requested = items_mut(spec, "/EndpointSpec/Ports");
    let key = |port: &Value, pointer: &str| match text(port, "/Protocol") {
        "" => format!("{}/tcp", number(port, pointer)),
        protocol => format!("{}/{protocol}", number(port, pointer)),
    };

    // Docker reorders the ports, and a target can be published more than once.
    let mut fixed = Vec::new();
    for assigned in published {
        if requested
            .iter()
            .any(|port| key(port, PUBLISHED) == key(assigned, PUBLISHED))
        {
            continue;
        }

        let target = key(assigned, "/TargetPort");
        let open = requested.iter_mut().find(|port| {
            number(port, PUBLISHED) == 0
                && text(port, "/PublishMode") != "host"
                && key(port, "/TargetPort") == target
        });
        if let Some(port) = open {
            set(port, PUBLISHED, number(assigned, PUBLISHED));
            fixed.push(format!("{target}={}", number(assigned, PUBLISHED)));
        }
    }
    fixed
}

/// Uses host names, because a node that has not joined has no ID yet. Returns `ID=HOST` for each.
fn replace_node_ids(spec: &mut Value, snapshot: &Snapshot) -> Vec<String> {
    let mut replaced = Vec::new();
    for constraint in items_mut(spec, CONSTRAINTS) {
        let compact = text(constraint, "").replace(' ', "").to_ascii_lowercase();
        if let Some(rest) = compact.strip_prefix("node.id")
            && let Some((operator, id)) = rest.split_at_checked(2)
            && let Some(host) = snapshot.host_of(id)
        {
            *constraint = format!("node.hostname{operator}{host}").into();
            replaced.push(format!("{id}={host}"));
        }
    }
    replaced
}

fn keep_with_data(spec: &mut Value, service: &Service, for_docker: bool, report: &mut Report) {
    let Some(first) = service.pinned().next() else {
        return;
    };
    let places: Vec<String> = service
        .pinned()
        .map(|replica| format!("{}={}", replica.slot, replica.host))
        .collect();

    let (means, option) = if for_docker {
        let constraint = if docker_placement::is_needed(service) {
            format!(
                "node.labels.{}==true",
                docker_placement::data_label(service)
            )
        } else {
            format!("node.hostname=={}", first.host)
        };
        add_constraint(spec, &constraint);
        (
            "a constraint, which belongs in your stack file too",
            format!("--constraint-rm {constraint}"),
        )
    } else {
        add_label(spec, "nodes", &places);
        (
            "a label that survives `stack deploy`",
            "--label-rm migrated.nodes".to_owned(),
        )
    };

    let detail = format!(
        "replica {}, by {means}; lift it with `docker service update {option} {}`",
        places.join(", ").replace('=', " on "),
        service.name()
    );
    report.add(Status::Placed, &service.object(), detail);
}

fn keep_finished(spec: &mut Value, service: &Service, for_docker: bool, report: &mut Report) {
    let finished: Vec<String> = service
        .finished()
        .map(|replica| {
            if service.is_global() {
                replica.host.clone()
            } else {
                replica.slot.to_string()
            }
        })
        .collect();
    if finished.is_empty() {
        return;
    }

    let condition = if !for_docker {
        add_label(spec, "finished", &finished);
        format!(
            "you change the service, or run `docker service update --force {}`",
            service.name()
        )
    } else if service.is_global() {
        for host in &finished {
            add_constraint(spec, &format!("node.hostname!={host}"));
        }
        "you deploy it again, or remove the constraints that exclude their hosts".to_owned()
    } else {
        let pointer = if service.is_job() {
            "/Mode/ReplicatedJob/TotalCompletions"
        } else {
            REPLICAS
        };
        let remaining = number(spec, pointer).saturating_sub(finished.len() as u64);
        set(spec, pointer, remaining);
        format!("you deploy it again, or scale it up from {remaining}")
    };

    let detail = format!("its finished tasks do not run again until {condition}");
    report.add(Status::Differs, &service.object(), detail);
}

fn add_label(spec: &mut Value, name: &str, entries: &[String]) {
    if !entries.is_empty() {
        set(spec, &format!("/Labels/migrated.{name}"), entries.join(","));
        object_mut(spec, "/Labels")
            .entry("migrated")
            .or_insert("true".into());
    }
}

fn add_constraint(spec: &mut Value, constraint: &str) {
    let mut constraints = items(spec, CONSTRAINTS).to_vec();
    if constraints.iter().all(|other| other != constraint) {
        constraints.push(constraint.into());
        set(spec, CONSTRAINTS, constraints);
    }
}

const PUBLISHED: &str = "/PublishedPort";

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn assigned_ports_are_matched_in_any_order() {
        let port = |published: u16, protocol: &str| json!({"TargetPort": 53, "PublishedPort": published, "Protocol": protocol});
        let mut spec =
            json!({"EndpointSpec": {"Ports": [port(0, "udp"), port(0, ""), port(53, "tcp")]}});
        let published = [port(53, "tcp"), port(30_004, "tcp"), port(30_004, "udp")];

        assert_eq!(
            fix_ports(&mut spec, &published),
            ["53/tcp=30004", "53/udp=30004"]
        );
        assert_eq!(spec["EndpointSpec"]["Ports"][1], port(30_004, ""));
    }
}
