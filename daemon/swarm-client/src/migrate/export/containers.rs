//! Reads the standalone containers, of which the managers know little.

use std::collections::BTreeMap;

use swarm_api::{ContainerDetails, ContainerSummary, EndpointSettings, Image, task_of_container};
use swarm_state::object::TaskState;
use swarm_state::spec::{PublishMode, ServiceSpec, Storage};

use super::rehearsal::{is_socket_directory, selects_own_feature};
use crate::api::{ApiError, Client};
use crate::migrate::portable;
use crate::migrate::report::{Report, Status};
use crate::migrate::snapshot::{Container, Replacement, Snapshot};
use crate::migrate::swarm::{Swarm, found};

pub(super) fn is_task(container: &ContainerSummary) -> bool {
    container
        .names
        .iter()
        .any(|name| task_of_container(name, &container.labels).is_some())
}

/// The containers that use the swarm's networks or its API, and are not tasks.
pub(super) async fn standalone(
    swarm: &Swarm,
    snapshot: &Snapshot,
    report: &mut Report,
) -> Result<Vec<Container>, ApiError> {
    let mut attached = known_to_managers(swarm, snapshot).await?;
    let mut containers = Vec::new();
    for (host, engine) in &swarm.engines {
        let all: Vec<ContainerSummary> = engine.get_as("/containers/json?all=1").await?;
        let mut sidecars = Vec::new();
        for listed in all {
            let id = &listed.id;
            if is_task(&listed) {
                continue;
            }
            let path = format!("/containers/{id}/json");
            let Some(details) = found(engine.get_as::<ContainerDetails>(&path).await)? else {
                continue;
            };

            let mut container = Container {
                id: id.to_owned(),
                name: details.name.trim_start_matches('/').to_owned(),
                host: host.clone(),
                is_running: details.state.running,
                networks: endpoints(&details, snapshot),
                replacement: None,
            };
            if let Some(parent) = details.host_config.network_mode.strip_prefix("container:") {
                sidecars.push((container.object(), parent.to_owned()));
            }
            if swarm.is_docker {
                check_ports(&container, &details, snapshot, report);
            }
            container.networks.retain(|name, _| {
                snapshot
                    .networks
                    .iter()
                    .any(|network| network.name == *name)
            });
            if depends_on_daemon(&details, swarm.is_docker) {
                container.replacement = Some(replacement(engine, &details, snapshot).await?);
            }

            if !container.networks.is_empty() || container.replacement.is_some() {
                review(&container, &details, report);
                if swarm.is_docker {
                    review_for_us(&container, &details, snapshot, report);
                }
                attached.remove(id);
                containers.push(container);
            }
        }
        check_sidecars(&sidecars, host, &containers, report);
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
            let detail = "its volumes, images, engine settings and other containers are unchecked; reach it with --node";
            let status = if node.is_ready {
                Status::Lost
            } else {
                Status::Unread
            };
            report.add(status, &format!("checks/{}", node.host), detail);
        }
    }
    Ok(containers)
}

/// A container in another's network namespace would stay behind with the stopped original.
fn check_sidecars(
    sidecars: &[(String, String)],
    host: &str,
    containers: &[Container],
    report: &mut Report,
) {
    for (object, parent) in sidecars {
        let is_parent = |other: &&Container| {
            other.host == host && (other.name == *parent || other.id.starts_with(parent))
        };
        if let Some(parent) = containers.iter().find(is_parent)
            && parent.replacement.is_some()
        {
            let detail = format!(
                "shares the network of {}, which will be replaced; skip it, and create it again after the import",
                parent.name
            );
            report.add(Status::Lost, object, detail);
        }
    }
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
                is_running: true,
                ..Container::default()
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
        let mut endpoint = portable::endpoint(settings);

        // A LAN may know the container by its MAC address. One that Docker has derived from the IP address has to follow that.
        let is_macvlan = snapshot
            .networks
            .iter()
            .any(|network| network.name == *name && network.driver == "macvlan");
        if is_macvlan && !settings.mac_address.starts_with("02:42:") {
            endpoint.mac_address.clone_from(&settings.mac_address);
        }
        endpoints.insert(name.clone(), endpoint);
    }
    endpoints
}

fn depends_on_daemon(details: &ContainerDetails, is_docker: bool) -> bool {
    let has_socket = details
        .mounts
        .iter()
        .any(|mount| mount.source.ends_with("/docker.sock") || is_socket_directory(&mount.source));

    // A container that our daemon has created in an overlay network lives in a pause container's
    // namespace. The API hides that, except that the daemon then supplies the files in `/etc`.
    let has_pause_container = !is_docker && details.hostname_path.ends_with("/etc/hostname");

    // An installer that has exited, or an original that an earlier import has left, needs no socket.
    let will_run = details.state.running
        || !matches!(details.host_config.restart_policy.name.as_str(), "" | "no");
    has_pause_container || (has_socket && will_run)
}

async fn replacement(
    engine: &Client,
    details: &ContainerDetails,
    snapshot: &Snapshot,
) -> Result<Replacement, ApiError> {
    let mut request = details.config.clone();
    request.host_config = details.host_config.clone();
    if details.id.starts_with(&request.hostname) {
        request.hostname.clear();
    }

    // The tag may have moved to a newer image, and the ID of a network will change.
    let tagged: Option<Image> = found(
        engine
            .get_as(&format!("/images/{}/json", request.image))
            .await,
    )?;
    if tagged.is_none_or(|image| image.id != details.image) {
        request.image.clone_from(&details.image);
    }
    let settings = &mut request.host_config;
    for (name, endpoint) in &details.network_settings.networks {
        if endpoint.network_id == settings.network_mode {
            settings.network_mode.clone_from(name);
        }
    }

    // Anonymous volumes are handed over by their generated names.
    settings
        .mounts
        .retain(|mount| Storage::of(mount) != Storage::AnonymousVolume);
    for volume in details.mounts.iter().filter(|mount| mount.kind == "volume") {
        let is_named = settings
            .mounts
            .iter()
            .any(|mount| mount.source == volume.name)
            || settings
                .binds
                .iter()
                .any(|bind| bind.split(':').next() == Some(&volume.name));
        if !is_named {
            let access = if volume.is_writable { "rw" } else { "ro" };
            settings
                .binds
                .push(format!("{}:{}:{access}", volume.name, volume.destination));
        }
    }
    Ok(Replacement {
        request,
        networks: endpoints(details, snapshot),
    })
}

fn review(container: &Container, details: &ContainerDetails, report: &mut Report) {
    let object = &container.object();
    report.add(Status::Present, object, "");
    if container.replacement.is_some() && details.host_config.auto_remove {
        let detail = "depends on this swarm's daemon, and would be deleted when it stops; let it finish first";
        report.add(Status::Lost, object, detail);
    } else if container.replacement.is_some() {
        let detail = "depends on this swarm's daemon, so `import --recreate` replaces it; \
            files outside its volumes stay in the stopped original";
        report.add(Status::Differs, object, detail);
    }

    if container
        .networks
        .keys()
        .any(|network| container.has_address_in(network))
    {
        let detail = "each host takes one of the first free addresses of an overlay network; the import names any container that gets another address as a result";
        report.add(Status::Differs, "swarm", detail);
    }

    for key in details
        .config
        .labels
        .keys()
        .filter(|key| selects_own_feature(key))
    {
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
}

/// Names what Docker allows a container in an overlay network, and we do not.
fn review_for_us(
    container: &Container,
    details: &ContainerDetails,
    snapshot: &Snapshot,
    report: &mut Report,
) {
    let object = &container.object();
    let mut overlays = snapshot
        .networks
        .iter()
        .filter(|network| network.driver == "overlay")
        .filter_map(|network| details.network_settings.networks.get(&network.name))
        .peekable();
    if overlays.peek().is_none() {
        return;
    }

    let bindings = &details.host_config.port_bindings;
    for endpoint in overlays {
        for (is_used, option) in [
            (!endpoint.links.is_empty(), "--link"),
            (
                !endpoint.ipam_config.link_local_ips.is_empty(),
                "--link-local-ip",
            ),
            (!endpoint.driver_opts.is_empty(), "--driver-opt"),
            (endpoint.gw_priority != 0, "--gw-priority"),
            (
                bindings.keys().any(|port| port.ends_with("/sctp")),
                "an SCTP port",
            ),
        ] {
            if is_used {
                let detail = format!(
                    "{option} is not supported in overlay networks; create it again without that"
                );
                report.add(Status::Refused, object, detail);
            }
        }
    }

    for service in snapshot.unskipped_services() {
        let name = service.name();
        if let Some(own) = name_reserved_for(&service.spec, container, details) {
            let detail = format!(
                "its name or alias {own} is reserved for service {name}; change one of them"
            );
            report.add(Status::Refused, object, detail);
        }
    }
}

/// A name of the container that the service will keep for itself: its own in the networks that they share, and
/// those that include one of its networks everywhere.
fn name_reserved_for<'c>(
    service: &ServiceSpec,
    container: &'c Container,
    details: &'c ContainerDetails,
) -> Option<&'c String> {
    let targets = service.task_networks();
    let mut qualified = Vec::new();
    for network in targets {
        for short in network.aliases.iter().chain([&service.name]) {
            qualified.push(format!("{short}.{}", network.target));
        }
    }

    details
        .network_settings
        .networks
        .iter()
        .find_map(|(network, endpoint)| {
            let is_shared = targets.iter().any(|target| target.target == *network);
            let reserved = qualified.iter().chain(is_shared.then_some(&service.name));
            [&container.name, &details.config.hostname]
                .into_iter()
                .chain(&endpoint.aliases)
                .find(|own| {
                    reserved
                        .clone()
                        .any(|taken| own.eq_ignore_ascii_case(taken))
                })
        })
}

/// Docker's routing mesh takes a port from a container, whereas here the first one keeps it.
fn check_ports(
    container: &Container,
    details: &ContainerDetails,
    snapshot: &Snapshot,
    report: &mut Report,
) {
    let object = &container.object();
    let bindings = &details.host_config.port_bindings;
    for service in snapshot.unskipped_services() {
        let name = service.name();
        for port in &service.ports {
            let number = port.published_port.to_string();
            let is_taken = bindings
                .iter()
                .filter(|(target, _)| target.ends_with(port.protocol().as_str()))
                .flat_map(|(_, bindings)| bindings.iter().flatten())
                .any(|binding| binding.host_port == number);
            if is_taken && details.state.running && port.mode() == PublishMode::Ingress {
                let detail =
                    format!("service {name} also publishes its port {number}; change one of them");
                report.add(Status::Refused, object, detail);
            }
        }
    }
}
