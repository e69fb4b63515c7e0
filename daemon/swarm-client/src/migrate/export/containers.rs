//! Reads what only each host's engine knows: standalone containers and anonymous volumes.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::rehearsal::is_own_label;
use crate::api::{ApiError, items, text};
use crate::migrate::json::{at, entries, pick, set};
use crate::migrate::portable::IMAGE;
use crate::migrate::report::{Report, Status};
use crate::migrate::snapshot::{Container, Service, Snapshot};
use crate::migrate::swarm::{Swarm, found};

/// The containers in the swarm's networks that are not tasks.
pub(super) async fn standalone(
    swarm: &Swarm,
    snapshot: &Snapshot,
    report: &mut Report,
) -> Result<Vec<Container>, ApiError> {
    let mut attached = known_to_managers(swarm, snapshot).await?;
    let mut containers = Vec::new();
    for (host, engine) in &swarm.engines {
        for listed in items(&engine.get("/containers/json?all=1").await?, "") {
            let id = text(listed, "/Id");
            if !text(listed, "/Labels/com.docker.swarm.task.id").is_empty() {
                continue;
            }
            let Some(details) = found(engine.get(&format!("/containers/{id}/json")).await)? else {
                continue;
            };

            let container = Container {
                id: id.to_owned(),
                name: text(&details, "/Name").trim_start_matches('/').to_owned(),
                host: host.clone(),
                networks: endpoints(&details, snapshot),
            };
            if !container.networks.is_empty() {
                review(&container, &details, swarm.is_docker, report);
                attached.remove(id);
                containers.push(container);
            }
        }
    }

    for container in attached.into_values() {
        if swarm.engines.contains_key(&container.host) {
            let detail = "is attached to a network, but is not a container of the host's engine";
            report.add(Status::Lost, &container.object(), detail);
        } else {
            let detail = format!(
                "its aliases and any fixed address; reach {} with --node to keep them",
                container.host
            );
            report.add(Status::Unread, &container.object(), detail);
        }
        containers.push(container);
    }
    for node in snapshot.current_nodes() {
        if !swarm.engines.contains_key(&node.host) {
            let detail = "its stopped containers; reach it with --node to include them";
            report.add(Status::Unread, &format!("node/{}", node.host), detail);
        }
    }
    Ok(containers)
}

/// The managers know the IDs and networks of the running containers on all hosts.
async fn known_to_managers(
    swarm: &Swarm,
    snapshot: &Snapshot,
) -> Result<BTreeMap<String, Container>, ApiError> {
    let mut containers = BTreeMap::new();
    for task in swarm.list("/tasks", &[("runtime", "attachment")]).await? {
        let host = snapshot.host_of(text(&task, "/NodeID"));
        let (Some(host), "running") = (host, text(&task, "/Status/State")) else {
            continue;
        };

        let id = text(&task, "/Spec/NetworkAttachmentSpec/ContainerID");
        let container = containers
            .entry(id.to_owned())
            .or_insert_with(|| Container {
                id: id.to_owned(),
                name: format!("{id:.12}"),
                host: host.to_owned(),
                networks: BTreeMap::new(),
            });
        for attachment in items(&task, "/NetworksAttachments") {
            let network = text(attachment, "/Network/Spec/Name");
            container.networks.insert(network.to_owned(), json!({}));
        }
    }
    Ok(containers)
}

fn endpoints(details: &Value, snapshot: &Snapshot) -> BTreeMap<String, Value> {
    let mut endpoints = BTreeMap::new();
    for (name, settings) in entries(details, "/NetworkSettings/Networks") {
        if snapshot
            .networks
            .iter()
            .any(|network| text(network, "/Name") == name)
        {
            let mut endpoint = pick(settings, &["Aliases", "Links"]);
            if entries(settings, "/IPAMConfig").next().is_some() {
                set(
                    &mut endpoint,
                    "/IPAMConfig",
                    at(settings, "/IPAMConfig").clone(),
                );
            }
            endpoints.insert(name.clone(), endpoint);
        }
    }
    endpoints
}

fn review(container: &Container, details: &Value, is_docker: bool, report: &mut Report) {
    let object = &container.object();

    // A container that our daemon has created in an overlay network lives in a pause container's
    // namespace. The API hides that, except that the daemon then supplies the files in `/etc`.
    if !is_docker && text(details, "/HostnamePath").ends_with("/etc/hostname") {
        let detail =
            "depends on our daemon for its network namespace; create it again in Docker's swarm";
        return report.add(Status::Refused, object, detail);
    }
    report.add(Status::Present, object, "");

    for (key, _) in entries(details, "/Config/Labels").filter(|(key, _)| is_own_label(key)) {
        report.add(
            Status::Differs,
            object,
            format!("Docker ignores its label {key}, and we apply it"),
        );
    }

    let has_random_port = entries(details, "/HostConfig/PortBindings")
        .flat_map(|(_, bindings)| items(bindings, ""))
        .any(|binding| matches!(text(binding, "/HostPort"), "" | "0"));
    if has_random_port || at(details, "/HostConfig/PublishAllPorts") == true {
        report.add(
            Status::Differs,
            object,
            "its random host ports will change, as in a restart",
        );
    }
    if items(details, "/Mounts")
        .iter()
        .any(|mount| text(mount, "/Source").ends_with("/docker.sock"))
    {
        let detail = "mounts the old swarm's socket; create it again if it has to see the services";
        report.add(Status::Differs, object, detail);
    }
}

/// Reports volumes without a name, which belong to a single task and so cannot be carried over.
pub(super) async fn check_anonymous_volumes(
    swarm: &Swarm,
    service: &Service,
    report: &mut Report,
) -> Result<(), ApiError> {
    if service.is_job() || !service.replicas.iter().any(|replica| replica.is_running) {
        return Ok(());
    }

    let details = inspect_container_or_image(swarm, service).await?;
    if details.is_null() {
        let detail =
            "whether its image keeps data in an anonymous volume; reach its host with --node";
        report.add(Status::Unread, &service.object(), detail);
    }

    let mut paths: BTreeSet<&str> = entries(&details, "/Config/Volumes")
        .map(|(path, _)| path.trim_end_matches('/'))
        .collect();
    for mount in service.mounts() {
        let path = text(mount, "/Target").trim_end_matches('/');
        if text(mount, "/Type") == "volume" && text(mount, "/Source").is_empty() {
            paths.insert(path);
        } else {
            paths.remove(path);
        }
    }

    for path in paths {
        let detail = "is an anonymous volume, so the new task starts with an empty one; \
            copy its content to a named volume first, and then mount that";
        report.add(
            Status::Lost,
            &format!("volume/{}:{path}", service.name()),
            detail,
        );
    }
    Ok(())
}

/// Both list the image's volumes in the same place. Returns `Null` if neither is within reach.
async fn inspect_container_or_image(swarm: &Swarm, service: &Service) -> Result<Value, ApiError> {
    for replica in service.replicas.iter().filter(|replica| replica.is_running) {
        let path = format!("/containers/{}/json", replica.container);
        if let Some(engine) = swarm.engines.get(&replica.host)
            && let Some(details) = found(engine.get(&path).await)?
        {
            return Ok(details);
        }
    }

    let path = format!("/images/{}/json", text(&service.spec, IMAGE));
    Ok(swarm.client.get(&path).await.unwrap_or_default())
}
