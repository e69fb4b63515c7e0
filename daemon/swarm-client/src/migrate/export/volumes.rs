//! Compares the mounts of a service with the volumes that the hosts really have.

use std::collections::BTreeSet;

use swarm_api::{ContainerConfig, ContainerDetails, Image, Volume};
use swarm_state::spec::Storage;

use super::data_location::{self, Host, Location, named_volumes};
use crate::api::{ApiError, Client, encode};
use crate::migrate::report::{Report, Status};
use crate::migrate::snapshot::{Node, Replica, Service, Snapshot};
use crate::migrate::swarm::{Swarm, found};

/// Pins the replicas that have no task history to the hosts with their data, or reports why it cannot.
pub(super) async fn locate(
    swarm: &Swarm,
    snapshot: &Snapshot,
    service: &mut Service,
    report: &mut Report,
) -> Result<(), ApiError> {
    let mut hosts = Vec::new();
    for node in snapshot.current_nodes() {
        if node.may_run(service) {
            let volumes = existing_volumes(swarm, service, node).await?;
            hosts.push(Host { node, volumes });
        }
    }

    for (slot, location) in data_location::decide(service, &hosts) {
        match location {
            Location::Known(host) => pin(service, slot, host),
            Location::InGap(hosts) => report_gap(service, slot, &hosts, report),
            Location::Ambiguous(hosts) => report_ambiguity(service, slot, &hosts, report),
        }
    }
    Ok(())
}

/// Asks a node's engine which of the volumes in question it has. Returns `None` if it is out of reach.
async fn existing_volumes(
    swarm: &Swarm,
    service: &Service,
    node: &Node,
) -> Result<Option<BTreeSet<String>>, ApiError> {
    let Some(engine) = swarm.engines.get(&node.host) else {
        return Ok(None);
    };

    let mut existing = BTreeSet::new();
    for name in data_location::volumes_to_look_for(service, node) {
        if inspect(engine, &name).await?.is_some() {
            existing.insert(name);
        }
    }
    Ok(Some(existing))
}

fn pin(service: &mut Service, slot: u64, host: &str) {
    service.replicas.retain(|replica| replica.slot != slot);
    service.replicas.push(Replica {
        slot,
        host: host.to_owned(),
        ..Replica::default()
    });
    service.replicas.sort_by_key(|replica| replica.slot);
}

fn report_gap(service: &Service, slot: u64, hosts: &[&str], report: &mut Report) {
    let detail = format!(
        "replica {slot} has left a volume on {}, but may start elsewhere when you scale up",
        hosts.join(" and ")
    );
    report.add(Status::Differs, &service.object(), detail);
}

fn report_ambiguity(service: &Service, slot: u64, hosts: &[&str], report: &mut Report) {
    let detail = format!(
        "replica {slot} is not running, and its data may be on {}; \
         give it a constraint for the right host, or reach them all with --node",
        hosts.join(" or ")
    );
    report.add(Status::Lost, &format!("data/{}", service.name()), detail);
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
                && let Some(volume) = inspect(engine, &mount.source).await?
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

async fn inspect(engine: &Client, name: &str) -> Result<Option<Volume>, ApiError> {
    found(engine.get_as(&format!("/volumes/{}", encode(name))).await)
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
