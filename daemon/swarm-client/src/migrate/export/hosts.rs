//! Checks what the scratch daemon lacks: the engines, images and networks of the real hosts.

use ipnet::IpNet;
use swarm_api::{ContainerDetails, Image, NetworkView, NodeView, SystemInfo};
use swarm_state::spec::RestartCondition;

use super::data_paths::DataPaths;
use crate::api::{ApiError, Client};
use crate::migrate::report::{Report, Status};
use crate::migrate::snapshot::{Service, Snapshot, Spec};
use crate::migrate::swarm::{Swarm, found};
use crate::migrate::{portable, subnets};

/// A task keeps running when its image is untagged or rebuilt, but its successor needs the name.
pub(super) async fn check_images(
    swarm: &Swarm,
    snapshot: &Snapshot,
    report: &mut Report,
) -> Result<(), ApiError> {
    for service in snapshot.unskipped_services() {
        let name = service.spec.task_template.image();
        let object = &format!("image/{}", service.name());
        let lacking = hosts_without_image(swarm, snapshot, service).await?;
        if !lacking.is_empty() && !can_pull(&swarm.client, name).await {
            let detail = format!(
                "a task may be placed on {}, which cannot pull {name} without credentials; pull it there, or add a constraint",
                lacking.join(" or ")
            );

            // Unlimited restarts find a host that has the image in the end.
            let restarts = service.spec.task_template.restart_policy();
            let may_give_up =
                restarts.max_attempts().is_some() || restarts.condition() == RestartCondition::None;
            let is_needed = service.replicas.iter().any(|replica| replica.is_running);
            let status = if may_give_up && is_needed {
                Status::Lost
            } else {
                Status::Differs
            };
            report.add(status, object, detail);
        }

        for replica in service.replicas.iter().filter(|replica| replica.is_running) {
            let host = &replica.host;
            let Some(engine) = swarm.engines.get(host) else {
                continue;
            };
            let path = format!("/containers/{}/json", replica.container);
            let Some(running) = found(engine.get_as::<ContainerDetails>(&path).await)? else {
                continue;
            };

            match found(
                engine
                    .get_as::<Image>(&format!("/images/{name}/json"))
                    .await,
            )? {
                Some(image) if image.id != running.image => {
                    let detail = format!("{name} on {host} is no longer the image that runs there");
                    report.add(Status::Differs, object, detail);
                }
                None if !can_pull(engine, name).await => {
                    let detail = format!(
                        "{host} does not have {name}, and cannot pull it without credentials; pull or tag it there"
                    );
                    report.add(Status::Lost, object, detail);
                }
                Some(_) | None => {}
            }
        }
    }
    Ok(())
}

/// The hosts that could get a task of the service, and would have to pull its image.
async fn hosts_without_image<'a>(
    swarm: &Swarm,
    snapshot: &'a Snapshot,
    service: &Service,
) -> Result<Vec<&'a str>, ApiError> {
    let path = format!("/images/{}/json", service.spec.task_template.image());
    let can_move = service.pinned().next().is_none();

    let mut hosts = Vec::new();
    for node in snapshot.current_nodes() {
        if can_move
            && node.is_active()
            && node.may_run(service)
            && let Some(engine) = swarm.engines.get(&node.host)
            && found(engine.get(&path).await)?.is_none()
        {
            hosts.push(node.host.as_str());
        }
    }
    Ok(hosts)
}

async fn can_pull(engine: &Client, image: &str) -> bool {
    engine
        .get(&format!("/distribution/{image}/json"))
        .await
        .is_ok()
}

/// Names the engines that work for us, but would refuse `docker swarm init` or `join`.
pub(super) async fn check_for_docker(swarm: &Swarm, report: &mut Report) -> Result<(), ApiError> {
    for (host, engine) in &swarm.engines {
        let info: SystemInfo = engine.get_as("/info").await?;
        let object = &format!("node/{host}");
        if info
            .container_engine
            .is_none_or(|engine| !engine.name.eq_ignore_ascii_case("docker"))
        {
            report.add(
                Status::Refused,
                object,
                "does not run its tasks in Docker; install that first",
            );
        } else if info.has_live_restore {
            report.add(Status::Refused, object, "Docker's swarm mode rejects live-restore; remove it from daemon.json, and reload Docker");
        }
    }
    Ok(())
}

pub(super) async fn check_for_us(
    swarm: &Swarm,
    snapshot: &Snapshot,
    data_paths: &DataPaths,
    report: &mut Report,
) -> Result<(), ApiError> {
    check_engines(swarm, report).await?;

    let mut used = subnets::node_addresses(snapshot);
    used.extend(data_paths.all.iter().copied().map(IpNet::from));
    for engine in swarm.engines.values() {
        for network in engine.get_as::<Vec<NetworkView>>("/networks").await? {
            if network.driver == "bridge" {
                used.extend(subnets::of(&portable::network(network)));
            }
        }
    }
    check_subnets(snapshot, &used, report);

    for detail in [
        "the other interfaces and the DNS servers of the hosts; an overlay network that overlaps with one gets another subnet",
        "whether a node has a --listen-addr; if so, add it to its `swarm init` or `swarm join`",
        "whether the sources of bind mounts still exist; a running task does not notice when one is renamed",
        "which programs on the hosts use Docker's socket; they need /run/swarm-bin.sock to see the services",
    ] {
        report.add(Status::Unread, "swarm", detail);
    }
    Ok(())
}

async fn check_engines(swarm: &Swarm, report: &mut Report) -> Result<(), ApiError> {
    for node in swarm.client.get_as::<Vec<NodeView>>("/nodes").await? {
        let host = &node.description.hostname;
        let object = &format!("node/{host}");
        if node.description.platform.os == "windows" {
            report.add(Status::Refused, object, "Windows is not supported");
        }

        let Some(engine) = swarm.engines.get(host) else {
            continue;
        };
        let info: SystemInfo = engine.get_as("/info").await?;
        if let Some(reason) = info.incompatibility() {
            report.add(Status::Refused, object, reason);
        }
        if ["17.", "18.", "19."]
            .iter()
            .any(|year| info.server_version.starts_with(year))
        {
            report.add(
                Status::Refused,
                object,
                "upgrade its Docker to 20.10 or later",
            );
        }
        if !info.plugins.authorization.is_empty() {
            let detail = "its authorization plugins will not see the requests for services, secrets and other swarm objects, so a container that needs those must mount /run/swarm-bin.sock instead of docker.sock";
            report.add(Status::Differs, object, detail);
        }
    }
    Ok(())
}

fn check_subnets(snapshot: &Snapshot, used: &[IpNet], report: &mut Report) {
    for network in &snapshot.networks {
        if network.driver != "overlay" || !subnets::overlap(&subnets::of(network), used) {
            continue;
        }
        let name = &network.name;
        let detail = format!(
            "will get another subnet, because a host uses addresses in {}",
            subnets::list(network)
        );
        report.add(Status::Differs, &Spec::Network(network).object(), detail);

        for container in &snapshot.containers {
            if container.has_address_in(name) {
                let detail = format!(
                    "{} would get another address; skip this if its clients find it by name",
                    container.object()
                );
                report.add(Status::Lost, &format!("addresses/{name}"), detail);
            }
        }
    }
}
