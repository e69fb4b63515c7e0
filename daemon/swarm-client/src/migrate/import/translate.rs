//! Adapts specifications to the new swarm, and reports what that means for the user.
//!
//! Our managers understand the `migrated.*` labels, and keep them when a stack is deployed. Docker
//! gets the nearest thing that constraints and replica counts can express.

use swarm_node::unstable::shell;
use swarm_state::spec::migrated::{FINISHED, MIGRATED, NODE_IDS, NODES, PORTS};
use swarm_state::spec::{EndpointSpec, NetworkSpec, PortConfig, PublishMode, ServiceSpec};

use super::docker_placement;
use crate::migrate::report::{Report, Status};
use crate::migrate::snapshot::{Service, Snapshot};
use crate::migrate::subnets::MOVED_LABEL;

pub(super) fn network(spec: &NetworkSpec, for_docker: bool) -> NetworkSpec {
    let mut spec = spec.clone();
    spec.labels.remove(MOVED_LABEL);
    if for_docker {
        spec.options.remove("plane");
    }
    spec
}

pub(super) fn service(
    service: &Service,
    snapshot: &Snapshot,
    for_docker: bool,
    report: &mut Report,
) -> ServiceSpec {
    let mut spec = service.spec.clone();
    let ports = fix_ports(&mut spec, &service.ports);
    let node_ids = replace_node_ids(&mut spec, &service.object(), snapshot, report);

    // An earlier migration's ports and IDs may still be in the stack file, so those labels stay.
    spec.labels.remove(NODES);
    spec.labels.remove(FINISHED);
    add_label(&mut spec, PORTS, &ports);
    add_label(&mut spec, NODE_IDS, &node_ids);

    keep_with_data(&mut spec, service, for_docker, report);
    keep_finished(&mut spec, service, for_docker, report);
    spec
}

/// Requests the ports that the old swarm had assigned, and returns them as `TARGET/PROTOCOL=PORT`.
fn fix_ports(spec: &mut ServiceSpec, published: &[PortConfig]) -> Vec<String> {
    let Some(EndpointSpec {
        ports: requested, ..
    }) = &mut spec.endpoint_spec
    else {
        return Vec::new();
    };

    // Docker reorders the ports, and a target can be published more than once.
    let mut fixed = Vec::new();
    for assigned in published {
        let protocol = assigned.protocol();
        let number = assigned.published_port;
        if requested
            .iter()
            .any(|port| port.protocol() == protocol && port.published_port == number)
        {
            continue;
        }

        let open = requested.iter_mut().find(|port| {
            port.published_port == 0
                && port.mode() == PublishMode::Ingress
                && port.protocol() == protocol
                && port.target_port == assigned.target_port
        });
        if let Some(port) = open {
            port.published_port = number;
            fixed.push(format!("{}/{protocol}={number}", port.target_port));
        }
    }
    fixed
}

/// Uses host names, because a node that has not joined has no ID yet. Returns `ID=HOST` for each.
fn replace_node_ids(
    spec: &mut ServiceSpec,
    object: &str,
    snapshot: &Snapshot,
    report: &mut Report,
) -> Vec<String> {
    let mut replaced = Vec::new();
    let placement = spec.task_template.placement.iter_mut();
    for constraint in placement.flat_map(|placement| &mut placement.constraints) {
        let compact = constraint.replace(' ', "").to_ascii_lowercase();
        let comparison = compact.strip_prefix("node.id");
        let Some((operator, id)) = comparison.and_then(|rest| rest.split_at_checked(2)) else {
            continue;
        };
        let Some(host) = snapshot.host_of(id) else {
            let detail = format!(
                "its constraint {compact} names a node that neither swarm has; replace or remove it"
            );
            report.add(Status::Differs, object, detail);
            continue;
        };

        *constraint = format!("node.hostname{operator}{host}");
        replaced.push(format!("{id}={host}"));

        let detail = format!(
            "its constraint {compact} becomes {constraint}, which is weaker: {NAMES_ARE_CLAIMED}; \
             use the new node.id or node.labels for that"
        );
        report.add(Status::Differs, object, detail);
    }
    replaced
}

fn keep_with_data(
    spec: &mut ServiceSpec,
    service: &Service,
    for_docker: bool,
    report: &mut Report,
) {
    let Some(constraint) = data_constraint(service) else {
        return;
    };
    let places: Vec<String> = service
        .pinned()
        .map(|replica| format!("{}={}", replica.slot, replica.host))
        .collect();

    let (means, option) = if for_docker {
        add_constraint(spec, &constraint);
        (
            "a constraint, which belongs in your stack file too",
            shell!("--constraint-rm {constraint}", constraint),
        )
    } else {
        add_label(spec, NODES, &places);
        (
            "a label that survives `stack deploy`, but not `stack rm`",
            shell!("--label-rm migrated.nodes"),
        )
    };

    let detail = format!(
        "replica {}, by {means}; it does not fail over until you run `{}`; {NAMES_ARE_CLAIMED}",
        places.join(", ").replace('=', " on "),
        shell!(
            "docker service update {option} {name}",
            option,
            name = service.name()
        )
    );
    report.add(Status::Placed, &service.object(), detail);
}

/// What keeps a service on the hosts with its data in Docker.
fn data_constraint(service: &Service) -> Option<String> {
    let first = service.pinned().next()?;
    Some(if docker_placement::is_needed(service) {
        format!(
            "node.labels.{}==true",
            docker_placement::data_label(service)
        )
    } else {
        format!("node.hostname=={}", first.host)
    })
}

/// Docker's next deployment drops every constraint that is not in the stack file.
pub(in crate::migrate) fn stack_file_step(snapshot: &Snapshot) -> Option<String> {
    let mut lines = String::new();
    for service in snapshot.unskipped_services() {
        if let Some(constraint) = data_constraint(service) {
            lines += &format!("\n{}: {constraint}", service.name());
            if docker_placement::is_needed(service) {
                lines +=
                    " (an update or a drain can still move a replica to the host of another one)";
            }
        }
    }
    (!lines.is_empty()).then(|| format!(
        "Before you deploy again, append these to deploy.placement.constraints in your stack files or your platform, \
         or the services can start without their data:{lines}"
    ))
}

fn keep_finished(spec: &mut ServiceSpec, service: &Service, for_docker: bool, report: &mut Report) {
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
        add_label(spec, FINISHED, &finished);
        format!(
            "you change the service, or run `{}`",
            shell!(
                "docker service update --force {name}",
                name = service.name()
            )
        )
    } else if let Some(count) = spec.mode.scale_mut() {
        let remaining = count.unwrap_or(0).saturating_sub(finished.len() as u64);
        *count = Some(remaining);
        format!("you deploy it again, or scale it up from {remaining}")
    } else {
        for host in &finished {
            add_constraint(spec, &format!("node.hostname!={host}"));
        }
        "you deploy it again, or remove the constraints that exclude their hosts".to_owned()
    };

    let detail = format!("its finished tasks do not run again until {condition}");
    report.add(Status::Differs, &service.object(), detail);
}

fn add_label(spec: &mut ServiceSpec, name: &str, entries: &[String]) {
    if !entries.is_empty() {
        spec.labels.insert(name.to_owned(), entries.join(","));
        spec.labels
            .entry(MIGRATED.to_owned())
            .or_insert_with(|| "true".to_owned());
    }
}

fn add_constraint(spec: &mut ServiceSpec, constraint: &str) {
    let placement = spec.task_template.placement.get_or_insert_default();
    let constraints = &mut placement.constraints;
    if constraints.iter().all(|other| other != constraint) {
        constraints.push(constraint.into());
    }
}

const NAMES_ARE_CLAIMED: &str =
    "a node chooses its own host name, so this does not confine secrets";

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;
    use crate::migrate::snapshot::Replica;

    #[test]
    fn every_weakened_constraint_is_named() {
        let node = json!({"id": "a1", "host": "one", "addr": "", "is_ready": true, "spec": {}});
        let snapshot = Snapshot {
            nodes: vec![from_value(node).unwrap()],
            ..Snapshot::default()
        };
        let constraints = [
            "node.id == a1",
            "node.role==manager",
            "Node.ID!=a1",
            "node.id!=b2",
        ];
        let task = json!({
            "Placement": {"Constraints": constraints},
            "ContainerSpec": {"Mounts": [{"Type": "volume", "Source": "db"}]},
        });
        let old = Service {
            spec: from_value(json!({"TaskTemplate": task})).unwrap(),
            ports: Vec::new(),
            replicas: vec![Replica {
                slot: 1,
                host: "one".to_owned(),
                ..Replica::default()
            }],
        };

        let mut report = Report::default();
        service(&old, &snapshot, false, &mut report);

        let expected = [
            "node.id==a1 becomes node.hostname==one, which is weaker",
            "node.id!=a1 becomes node.hostname!=one, which is weaker",
            "node.id!=b2 names a node that neither swarm has",
            NAMES_ARE_CLAIMED,
        ];
        assert_eq!(report.objects.len(), expected.len());
        for (entry, text) in report.objects.iter().zip(expected) {
            assert!(entry.detail.contains(text), "{}", entry.detail);
        }
    }

    #[test]
    fn assigned_ports_are_matched_in_any_order() {
        let port = |published: u16, protocol: &str| json!({"TargetPort": 53, "PublishedPort": published, "Protocol": protocol});
        let spec =
            json!({"EndpointSpec": {"Ports": [port(0, "udp"), port(0, ""), port(53, "tcp")]}});
        let mut spec = from_value(spec).unwrap();
        let published = [port(53, "tcp"), port(30_004, "tcp"), port(30_004, "udp")]
            .map(|port| from_value(port).unwrap());

        assert_eq!(
            fix_ports(&mut spec, &published),
            ["53/tcp=30004", "53/udp=30004"]
        );
        assert_eq!(json!(spec.endpoint().ports[1]), port(30_004, "tcp"));
    }

    #[test]
    fn only_a_replica_whose_content_is_on_its_host_is_pinned() {
        for (mount, expected) in [
            (json!({"Source": "/var/run/docker.sock"}), None),
            (json!({"Source": "/etc/localtime", "ReadOnly": true}), None),
            (json!({"Type": "volume", "Source": "db"}), Some("1=a")),
        ] {
            let spec = json!({"TaskTemplate": {"ContainerSpec": {"Mounts": [mount]}}});
            let replica = Replica {
                slot: 1,
                host: "a".to_owned(),
                ..Replica::default()
            };
            let old = Service {
                spec: from_value(spec).unwrap(),
                ports: Vec::new(),
                replicas: vec![replica],
            };

            let new = service(&old, &Snapshot::default(), false, &mut Report::default());
            assert_eq!(
                new.labels.get(NODES).map(String::as_str),
                expected,
                "{mount}"
            );
        }
    }
}
