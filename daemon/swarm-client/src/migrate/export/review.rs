//! Finds the ways in which a valid service could still lose its data, in either direction.

use swarm_api::ServiceView;
use swarm_node::unstable::shell;
use swarm_state::object::UpdateState;
use swarm_state::spec::{BuiltInImage, ImageReference};

use crate::migrate::report::{Report, Status};
use crate::migrate::snapshot::{Service, Snapshot};

pub(super) fn review(snapshot: &Snapshot, report: &mut Report) {
    for node in snapshot.current_nodes() {
        let object = format!("node/{}", node.host);

        // A node that is down at the same address is the same host, from before it rejoined.
        let has_namesake = snapshot.nodes.iter().any(|other| {
            other.id != node.id
                && other.host.eq_ignore_ascii_case(&node.host)
                && (other.is_ready || other.addr != node.addr)
        });
        if has_namesake {
            let detail = "several nodes have this host name, so their data cannot be told apart; rename or remove one";
            report.add(Status::Lost, &object, detail);
        } else {
            report.add(Status::Present, &object, "");
        }
    }

    // After the printed drain, another export would replace the file that can bring the services back.
    if snapshot.unskipped_services().next().is_some()
        && !snapshot.nodes.iter().any(|node| node.is_active())
    {
        let detail = "no node is active, so no task would start; activate them, or use the export from before the drain";
        report.add(Status::Lost, "availability", detail);
    }

    for service in snapshot.unskipped_services() {
        review_mounts(service, report);
        review_replicas(service, snapshot, report);
    }

    let private: Vec<&str> = snapshot
        .services
        .iter()
        .filter(|service| may_need_credentials(service.spec.task_template.image()))
        .map(Service::name)
        .collect();
    let candidates = if private.is_empty() {
        "a service".to_owned()
    } else {
        private.join(" or ")
    };
    let detail = format!(
        "the API never returns them; if {candidates} needs any, deploy it again with --with-registry-auth"
    );
    report.add(Status::Unread, "registry credentials", detail);
}

/// Images with a plain name are public, or were built on the host.
fn may_need_credentials(image: &str) -> bool {
    let name = ImageReference::parse(image).short_name();
    name.contains('/') && BuiltInImage::parse(image).is_none()
}

/// The new swarm gets only the newest specification, which may be the one that does not work.
pub(super) fn review_update(service: &ServiceView, report: &mut Report) {
    if !matches!(
        service.update_state(),
        None | Some(UpdateState::Completed | UpdateState::RollbackCompleted)
    ) {
        let name = &service.spec.name;
        let detail = format!(
            "has not completed, and only the newest version would start; finish it, or run `{}`",
            shell!("docker service rollback {name}", name)
        );
        report.add(Status::Lost, &format!("update/{name}"), detail);
    }
}

fn review_mounts(service: &Service, report: &mut Report) {
    for mount in service.mounts() {
        // The slot of a global task is the ID of its node.
        let source = [
            &mount.source,
            mount.driver_option("device").unwrap_or_default(),
        ]
        .concat();
        let has_id = [".Node.ID", ".Service.ID", ".Task.ID", ".Task.Name"]
            .iter()
            .any(|field| source.contains(field));
        if has_id || (service.is_global() && source.contains(".Task.Slot")) {
            let object = format!("volume/{}:{}", service.name(), mount.target);
            let detail = "is named after an ID that will change; copy its content to one that is \
                named after {{.Node.Hostname}} or {{.Service.Name}}, and then mount that";
            report.add(Status::Lost, &object, detail);
        }
    }
}

fn review_replicas(service: &Service, snapshot: &Snapshot, report: &mut Report) {
    let object = &service.object();
    if service.is_job() && service.replicas.iter().any(|replica| replica.is_running) {
        let detail = "would be interrupted and start again; wait until it has completed";
        report.add(Status::Lost, &format!("job/{}", service.name()), detail);
    }
    if service.runs_once()
        && service
            .replicas
            .iter()
            .any(|replica| !replica.is_finished && (service.is_job() || !replica.is_running))
    {
        report.add(
            Status::Differs,
            object,
            "its tasks that have not completed will start again",
        );
    }

    let nodes = snapshot.current_nodes();
    let can_move = !service.is_global()
        && !service.is_tied_to_host()
        && nodes
            .iter()
            .any(|node| node.is_active() && node.may_run(service));
    for node in nodes.iter().filter(|node| !node.is_active()) {
        let is_serving = node.is_ready
            && service
                .replicas
                .iter()
                .any(|replica| replica.is_running && replica.host == node.host);
        if is_serving && !can_move {
            let host = &node.host;
            let detail = format!(
                "runs on {host}, which accepts no new tasks; run `{}`",
                shell!("docker node update --availability active {host}", host)
            );
            report.add(Status::Lost, object, detail);
        } else if service.pinned().any(|replica| replica.host == node.host) {
            let detail = format!(
                "will wait until {}, which has its data, is up and active",
                node.host
            );
            report.add(Status::Differs, object, detail);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};
    use swarm_state::spec::NodeSpec;

    use super::*;
    use crate::migrate::snapshot::Node;

    #[test]
    fn volumes_named_after_ids_and_hosts_with_one_name_are_losses() {
        for (source, mode, former_addr, expected) in [
            ("v{{.Task.Slot}}", "Replicated", "a", None),
            (
                "v{{.Task.Slot}}",
                "Global",
                "a",
                Some("--skip volume/db:/data"),
            ),
            (
                "v{{ .Node.ID }}",
                "Replicated",
                "a",
                Some("--skip volume/db:/data"),
            ),
            ("v", "Replicated", "b", Some("--skip node/host")),
        ] {
            let spec = json!({
                "Name": "db",
                "Mode": {mode: {}},
                "TaskTemplate": {"ContainerSpec": {"Mounts": [{"Source": source, "Target": "/data"}]}},
            });
            let nodes = [("a", true), (former_addr, false)].map(|(addr, is_ready)| Node {
                id: is_ready.to_string(),
                host: "host".to_owned(),
                addr: addr.to_owned(),
                port: None,
                is_ready,
                spec: NodeSpec::default(),
            });
            let snapshot = Snapshot {
                nodes: nodes.into(),
                services: vec![Service {
                    spec: from_value(spec).unwrap(),
                    ports: Vec::new(),
                    replicas: Vec::new(),
                }],
                ..Snapshot::default()
            };

            let mut report = Report::default();
            review(&snapshot, &mut report);
            assert_eq!(report.skip_options(Status::Lost).as_deref(), expected);
        }
    }
}
