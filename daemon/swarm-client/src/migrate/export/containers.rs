//! Reads what only each host's engine knows: standalone containers and anonymous volumes.

use std::collections::{BTreeMap, BTreeSet};

use swarm_api::{ContainerConfig, ContainerDetails, ContainerSummary, EndpointSettings, Image};
use swarm_state::object::TaskState;
use swarm_state::spec::Storage;

use super::rehearsal::is_own_label;
use crate::api::ApiError;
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
        let all: Vec<ContainerSummary> = engine.get_as("/containers/json?all=1").await?;
        for listed in all {
            let id = &listed.id;
            if listed
                .labels
                .get("com.docker.swarm.task.id")
                .is_some_and(|task| !task.is_empty())
            {
                continue;
            }
            let path = format!("/containers/{id}/json");
            let Some(details) = found(engine.get_as::<ContainerDetails>(&path).await)? else {
                continue;
            };

            let container = Container {
                id: id.to_owned(),
                name: details.name.trim_start_matches('/').to_owned(),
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
    for task in swarm.tasks(&[("runtime", "attachment")]).await? {
        let host = snapshot.host_of(&task.node_id);
        let (Some(host), TaskState::Running) = (host, task.status.state) else {
            continue;
        };

        let id = task.container_id();
        let container = containers
            .entry(id.to_owned())
            .or_insert_with(|| Container {
                id: id.to_owned(),
                name: format!("{id:.12}"),
                host: host.to_owned(),
                networks: BTreeMap::new(),
            });
        for attachment in &task.networks_attachments {
            let network = &attachment.network.spec.name;
            container
                .networks
                .insert(network.to_owned(), EndpointSettings::default());
        }
    }
    Ok(containers)
}

fn endpoints(
    details: &ContainerDetails,
    snapshot: &Snapshot,
) -> BTreeMap<String, EndpointSettings> {
    let mut endpoints = BTreeMap::new();
    for (name, settings) in &details.network_settings.networks {
        if snapshot
            .networks
            .iter()
            .any(|network| network.name == *name)
        {
            let endpoint = EndpointSettings {
                aliases: settings.aliases.clone(),
                links: settings.links.clone(),
                ipam_config: settings.ipam_config.clone(),
                ..EndpointSettings::default()
            };
            endpoints.insert(name.clone(), endpoint);
        }
    }
    endpoints
}

fn review(container: &Container, details: &ContainerDetails, is_docker: bool, report: &mut Report) {
    let object = &container.object();

    // A container that our daemon has created in an overlay network lives in a pause container's
    // namespace. The API hides that, except that the daemon then supplies the files in `/etc`.
    if !is_docker && details.hostname_path.ends_with("/etc/hostname") {
        let detail =
            "depends on our daemon for its network namespace; create it again in Docker's swarm";
        return report.add(Status::Refused, object, detail);
    }
    report.add(Status::Present, object, "");

    for key in details.config.labels.keys().filter(|key| is_own_label(key)) {
        report.add(
            Status::Differs,
            object,
            format!("Docker ignores its label {key}, and we apply it"),
        );
    }

    let has_random_port = details
        .host_config
        .port_bindings
        .values()
        .flatten()
        .flatten()
        .any(|binding| matches!(binding.host_port.as_str(), "" | "0"));
    if has_random_port || details.host_config.publish_all_ports {
        report.add(
            Status::Differs,
            object,
            "its random host ports will change, as in a restart",
        );
    }
    if details
        .mounts
        .iter()
        .any(|mount| mount.source.ends_with("/docker.sock"))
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

    let config = inspect_container_or_image(swarm, service).await?;
    if config.is_none() {
        let detail =
            "whether its image keeps data in an anonymous volume; reach its host with --node";
        report.add(Status::Unread, &service.object(), detail);
    }

    let mut paths: BTreeSet<&str> = config
        .iter()
        .flat_map(|config| config.volumes.keys())
        .map(|path| path.trim_end_matches('/'))
        .collect();
    for mount in service.mounts() {
        let path = mount.target.trim_end_matches('/');
        // A plugin cannot find a volume without a name again either.
        let is_volume = matches!(
            Storage::of(mount),
            Storage::AnonymousVolume | Storage::PluginVolume
        );
        if is_volume && mount.source.is_empty() {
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

/// Both list the image's volumes in the same place. Returns `None` if neither is within reach.
async fn inspect_container_or_image(
    swarm: &Swarm,
    service: &Service,
) -> Result<Option<ContainerConfig>, ApiError> {
    for replica in service.replicas.iter().filter(|replica| replica.is_running) {
        let path = format!("/containers/{}/json", replica.container);
        if let Some(engine) = swarm.engines.get(&replica.host)
            && let Some(details) = found(engine.get_as::<ContainerDetails>(&path).await)?
        {
            return Ok(Some(details.config));
        }
    }

    let path = format!("/images/{}/json", service.spec.task_template.image());
    let image = swarm.client.get_as::<Image>(&path).await;
    Ok(image.ok().map(|image| image.config))
}
