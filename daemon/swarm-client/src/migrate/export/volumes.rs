//! Compares the mounts of a service with the volumes that the hosts really have.

use std::collections::BTreeSet;

use swarm_api::{ContainerConfig, ContainerDetails, Image, Volume};
use swarm_state::spec::{Mount, MountKind, Placeholders, Storage};

use crate::api::{ApiError, Client, encode};
use crate::migrate::report::{Report, Status};
use crate::migrate::snapshot::{Node, Replica, Service, Snapshot};
use crate::migrate::swarm::{Swarm, found};

/// Finds the data of the replicas that have no task history, as when a service is scaled down.
pub(super) async fn locate(
    swarm: &Swarm,
    snapshot: &Snapshot,
    service: &mut Service,
    report: &mut Report,
) -> Result<(), ApiError> {
    if service.is_global() || !service.mounts().iter().any(has_local_data) {
        return Ok(());
    }

    let mut nodes = snapshot.current_nodes();
    nodes.retain(|node| node.may_run(service));
    let has_volume_per_slot = service.mounts().iter().any(|mount| {
        mount.kind() == Some(MountKind::Volume) && mount.source.contains(".Task.Slot")
    });
    let is_located = service.pinned().next().is_some();
    if is_located && (!has_volume_per_slot || service.runs_once()) {
        return Ok(());
    }

    let first = u64::from(!service.is_job());
    let last = if has_volume_per_slot { MAX_SLOT } else { first };

    for slot in first..=last {
        if service.pinned().any(|replica| replica.slot == slot) {
            continue;
        }

        // The first replica has presumably run somewhere. For the others, only a volume of their own shows that.
        let mut hosts = Vec::new();
        for node in &nodes {
            let is_candidate = if slot == first && !is_located {
                may_have_data(swarm, service, slot, node).await?
            } else {
                has_own_volume(swarm, service, slot, node).await?
            };
            if is_candidate {
                hosts.push(node.host.as_str());
            }
        }

        match hosts.as_slice() {
            [] => {}
            // The new swarm starts the lowest pinned slots, so one from a gap would displace a replica that runs.
            _ if service.pinned().any(|replica| replica.slot > slot) => {
                let detail = format!(
                    "replica {slot} has left a volume on {}, but may start elsewhere when you scale up",
                    hosts.join(" and ")
                );
                report.add(Status::Differs, &service.object(), detail);
            }
            [host] => {
                service.replicas.retain(|replica| replica.slot != slot);
                service.replicas.push(Replica {
                    slot,
                    host: (*host).to_owned(),
                    ..Replica::default()
                });
            }
            _ => {
                let detail = format!(
                    "replica {slot} is not running, and its data may be on {}; \
                     give it a constraint for the right host, or reach them all with --node",
                    hosts.join(" or ")
                );
                report.add(Status::Lost, &format!("data/{}", service.name()), detail);
                break;
            }
        }
    }
    service.replicas.sort_by_key(|replica| replica.slot);
    Ok(())
}

/// A host is only ruled out if it lacks all the named volumes. The API does not show its directories.
async fn may_have_data(
    swarm: &Swarm,
    service: &Service,
    slot: u64,
    node: &Node,
) -> Result<bool, ApiError> {
    let mut volumes = named_volumes(service, slot, node);
    volumes.retain(has_local_data);
    let Some(engine) = swarm.engines.get(&node.host) else {
        return Ok(true);
    };

    for mount in &volumes {
        if inspect(engine, mount).await?.is_some() {
            return Ok(true);
        }
    }
    Ok(volumes.is_empty())
}

async fn has_own_volume(
    swarm: &Swarm,
    service: &Service,
    slot: u64,
    node: &Node,
) -> Result<bool, ApiError> {
    let Some(engine) = swarm.engines.get(&node.host) else {
        return Ok(false);
    };

    let of_next_slot = named_volumes(service, slot + 1, node);
    for mount in named_volumes(service, slot, node) {
        if has_local_data(&mount)
            && !of_next_slot.contains(&mount)
            && inspect(engine, &mount).await?.is_some()
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Reports the volumes that the new tasks would lose or refuse.
pub(super) async fn check(
    swarm: &Swarm,
    snapshot: &Snapshot,
    service: &Service,
    report: &mut Report,
) -> Result<(), ApiError> {
    check_anonymous_volumes(swarm, service, report).await?;
    if !swarm.is_docker {
        return Ok(());
    }

    for node in snapshot.current_nodes() {
        let Some(engine) = swarm.engines.get(&node.host) else {
            continue;
        };
        if !node.may_run(service) {
            continue;
        }

        let slots: BTreeSet<u64> = service
            .replicas
            .iter()
            .filter(|replica| replica.host == node.host || !service.is_tied_to_host())
            .map(|replica| replica.slot)
            .collect();

        for mount in slots
            .into_iter()
            .flat_map(|slot| named_volumes(service, slot, node))
        {
            if let Some(options) = &mount.volume_options
                && let Some(volume) = inspect(engine, &mount).await?
                && !volume.suits(&options.driver_config)
            {
                let detail = format!(
                    "volume {} exists on {} with another driver or other options, which Docker ignores; \
                     give the service those of `docker volume inspect`",
                    volume.name, node.host
                );
                report.add(Status::Refused, &service.object(), detail);
            }
        }
    }
    Ok(())
}

fn has_local_data(mount: &Mount) -> bool {
    let storage = Storage::of(mount);
    storage.holds_data() && storage.is_tied_to_host()
}

/// The volumes that a replica would mount on this node, with their templates expanded.
fn named_volumes(service: &Service, slot: u64, node: &Node) -> Vec<Mount> {
    let mut container = service
        .spec
        .task_template
        .container_spec
        .clone()
        .unwrap_or_default();
    let values = Placeholders {
        service_name: service.name(),
        service_labels: Some(&service.spec.labels),
        node_id: &node.id,
        node_hostname: &node.host,
        task_slot: &slot.to_string(),
        ..Placeholders::default()
    };
    if values.expand(&mut container).is_err() {
        return Vec::new();
    }

    container
        .mounts
        .retain(|mount| mount.kind() == Some(MountKind::Volume) && !mount.source.is_empty());
    container.mounts
}

async fn inspect(engine: &Client, mount: &Mount) -> Result<Option<Volume>, ApiError> {
    found(
        engine
            .get_as(&format!("/volumes/{}", encode(&mount.source)))
            .await,
    )
}

/// Reports volumes without a name, which belong to a single task and so cannot be carried over.
async fn check_anonymous_volumes(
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

/// How far to look for volumes that are named after slots, whose numbers can have gaps.
const MAX_SLOT: u64 = 64;
