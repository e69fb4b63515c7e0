//! Imports networks, configs, secrets and services.

use swarm_api::{ConfigView, NetworkView, SecretView, ServiceView};
use swarm_state::spec::{NetworkSpec, ServiceSpec};

use super::pass::{Comparison, Pass};
use super::{docker_placement, translate};
use crate::api::ApiError;
use crate::migrate::difference::difference;
use crate::migrate::error::MigrateError;
use crate::migrate::portable::{self, is_ipv6};
use crate::migrate::snapshot::{Service, Spec};
use crate::migrate::swarm::{MANAGER_POLLS, MAX_POLLS, Swarm, found, pause};

pub(super) async fn import_networks(pass: &mut Pass<'_>) -> Result<(), MigrateError> {
    let Pass {
        swarm, snapshot, ..
    } = *pass;
    let (ingress, others): (Vec<_>, Vec<_>) =
        snapshot.networks.iter().partition(|spec| spec.ingress);

    // This comes first, because the ingress network of a new swarm may occupy another network's subnet.
    let wanted = ingress
        .first()
        .map(|spec| translate::network(spec, swarm.is_docker));
    let object = wanted
        .as_ref()
        .map_or("network/ingress".to_owned(), |spec| {
            Spec::Network(spec).object()
        });
    let replace = async || {
        if let Some(current) = find_ingress(swarm).await? {
            remove_network(swarm, &current.id).await?;
        }
        match &wanted {
            Some(spec) => create_network(swarm, spec).await,
            None => Ok(()),
        }
    };
    pass.ensure(
        &object,
        async || compare_ingress(swarm, wanted.as_ref()).await,
        replace,
    )
    .await?;

    for spec in others {
        let spec = translate::network(spec, swarm.is_docker);
        import(pass, Spec::Network(&spec)).await?;
    }
    Ok(())
}

pub(super) async fn import_files(pass: &mut Pass<'_>) -> Result<(), MigrateError> {
    let snapshot = pass.snapshot;
    for spec in &snapshot.configs {
        import(pass, Spec::Config(spec)).await?;
    }
    for spec in &snapshot.secrets {
        import(pass, Spec::Secret(spec)).await?;
    }
    Ok(())
}

pub(super) async fn import_services(pass: &mut Pass<'_>) -> Result<(), MigrateError> {
    let Pass {
        swarm, snapshot, ..
    } = *pass;

    // Other services must not take fixed addresses, or the resources on the only host that suits a replica.
    let mut services: Vec<&Service> = snapshot.services.iter().collect();
    services.sort_by_key(|service| {
        let has_fixed_addresses = service
            .spec
            .labels
            .keys()
            .any(|key| key == "virtual-ip" || key == "task-addresses");
        (
            !has_fixed_addresses,
            !service.is_tied_to_host(),
            service.name(),
        )
    });

    for service in services {
        if pass.skips(&service.object()) {
            continue;
        }
        let spec = translate::service(service, snapshot, swarm.is_docker, &mut pass.report);
        if swarm.is_docker && docker_placement::is_needed(service) {
            import_in_steps(pass, service, &spec).await?;
        } else {
            import(pass, Spec::Service(&spec)).await?;
        }
    }
    Ok(())
}

async fn import(pass: &mut Pass<'_>, spec: Spec<'_>) -> Result<(), MigrateError> {
    let swarm = pass.swarm;
    pass.ensure(
        &spec.object(),
        async || compare(swarm, spec).await,
        async || create(swarm, spec).await,
    )
    .await
}

async fn import_in_steps(
    pass: &mut Pass<'_>,
    service: &Service,
    spec: &ServiceSpec,
) -> Result<(), MigrateError> {
    let swarm = pass.swarm;
    let check = async || match find_service(swarm, service.name()).await? {
        Some(current) if !docker_placement::is_unfinished(&current) => {
            compare(swarm, Spec::Service(spec)).await
        }
        Some(_) | None => {
            let obstacle = docker_placement::obstacle(swarm, service).await?;
            Ok(obstacle.map_or(Comparison::Missing, Comparison::Waiting))
        }
    };
    let place = async || {
        if find_service(swarm, service.name()).await?.is_none() {
            create_service(swarm, docker_placement::initial_spec(spec)).await?;
        }
        Ok(docker_placement::place(swarm, service, spec).await?)
    };
    pass.ensure(&service.object(), check, place).await
}

/// Every swarm starts with an ingress network, which counts as missing until it is customised or used.
async fn compare_ingress(
    swarm: &Swarm,
    wanted: Option<&NetworkSpec>,
) -> Result<Comparison, MigrateError> {
    let Some(current) = find_ingress(swarm).await? else {
        return Ok(wanted.map_or(Comparison::Same, |_| Comparison::Missing));
    };
    let current = portable::network(current);
    let Some(field) = difference(&current, &wanted) else {
        return Ok(Comparison::Same);
    };

    let services = swarm.services(&[]).await?;
    let is_pristine = current.name == "ingress"
        && current.options.is_empty()
        && current.labels.is_empty()
        && services
            .iter()
            .all(|service| service.endpoint.ports.is_empty());
    Ok(if is_pristine {
        Comparison::Missing
    } else {
        Comparison::Different(field)
    })
}

/// Docker's nodes tear a network down in the background, and reject tasks in its subnet until then.
async fn remove_network(swarm: &Swarm, id: &str) -> Result<(), ApiError> {
    let path = format!("/networks/{id}");
    found(swarm.client.delete(&path).await)?;

    for engine in swarm.engines.values() {
        for _ in 0..MAX_POLLS {
            if engine.get(&path).await.is_err() {
                break;
            }
            pause().await;
        }
    }
    Ok(())
}

async fn compare(swarm: &Swarm, wanted: Spec<'_>) -> Result<Comparison, MigrateError> {
    let field = match wanted {
        Spec::Network(wanted) => {
            let Some(current) = find_network(swarm, &wanted.name).await? else {
                return Ok(Comparison::Missing);
            };
            let mut current = portable::network(current);

            // The new swarm chooses a subnet for any IP version in which the old one had none.
            if let Some(ipam) = &mut current.ipam {
                let old = wanted.subnets();
                ipam.config
                    .retain(|new| old.iter().any(|old| is_ipv6(old) == is_ipv6(new)));
            }
            difference(&current, wanted)
        }
        Spec::Config(wanted) => {
            let Some(current) = find_config(swarm, &wanted.name).await? else {
                return Ok(Comparison::Missing);
            };
            difference(&current.spec, wanted)
        }
        Spec::Secret(wanted) => {
            let Some(mut current) = find_secret(swarm, &wanted.name).await? else {
                return Ok(Comparison::Missing);
            };
            if swarm.secret_has(&current, &wanted.data).await? {
                current.spec.data.clone_from(&wanted.data);
            }
            difference(&current.spec, wanted)
        }
        Spec::Service(wanted) => {
            let Some(current) = find_service(swarm, &wanted.name).await? else {
                return Ok(Comparison::Missing);
            };
            difference(&portable::service(swarm, &current).await?, wanted)
        }
    };
    Ok(field.map_or(Comparison::Same, Comparison::Different))
}

async fn create(swarm: &Swarm, spec: Spec<'_>) -> Result<(), MigrateError> {
    match spec {
        Spec::Network(spec) => create_network(swarm, spec).await?,
        Spec::Config(spec) => drop(swarm.client.post("/configs/create", spec).await?),
        Spec::Secret(spec) => drop(swarm.client.post("/secrets/create", spec).await?),
        Spec::Service(spec) => create_service(swarm, spec.clone()).await?,
    }
    Ok(())
}

async fn create_network(swarm: &Swarm, spec: &NetworkSpec) -> Result<(), MigrateError> {
    swarm.client.post("/networks/create", spec).await?;

    // Docker allocates a network in the background, and reports no driver until then.
    for _ in 0..MANAGER_POLLS {
        match find_network(swarm, &spec.name).await? {
            Some(network) if !network.driver.is_empty() => break,
            Some(_) | None => pause().await,
        }
    }
    Ok(())
}

async fn create_service(swarm: &Swarm, mut spec: ServiceSpec) -> Result<(), MigrateError> {
    let missing = |kind: &str, name: &str| MigrateError::MissingDependency {
        object: format!("{kind}/{name}"),
    };
    if let Some(container) = &mut spec.task_template.container_spec {
        for secret in &mut container.secrets {
            let name = &secret.secret_name;
            let found = find_secret(swarm, name).await?;
            secret.secret_id = found.ok_or_else(|| missing("secret", name))?.id;
        }
        for config in &mut container.configs {
            let name = &config.config_name;
            let found = find_config(swarm, name).await?;
            config.config_id = found.ok_or_else(|| missing("config", name))?.id;
        }
    }

    swarm.client.post("/services/create", &spec).await?;
    Ok(())
}

/// Looks for the exact name, whereas `inspect` would also accept the prefix of an ID.
async fn find_service(swarm: &Swarm, name: &str) -> Result<Option<ServiceView>, ApiError> {
    let all = swarm.services(&[("name", name)]).await?;
    Ok(all.into_iter().find(|service| service.spec.name == name))
}

async fn find_secret(swarm: &Swarm, name: &str) -> Result<Option<SecretView>, ApiError> {
    let all = swarm.secrets(&[("name", name)]).await?;
    Ok(all.into_iter().find(|secret| secret.spec.name == name))
}

async fn find_config(swarm: &Swarm, name: &str) -> Result<Option<ConfigView>, ApiError> {
    let all = swarm.configs(&[("name", name)]).await?;
    Ok(all.into_iter().find(|config| config.spec.name == name))
}

async fn find_network(swarm: &Swarm, name: &str) -> Result<Option<NetworkView>, ApiError> {
    let all = swarm.networks().await?;
    Ok(all.into_iter().find(|network| network.name == name))
}

async fn find_ingress(swarm: &Swarm) -> Result<Option<NetworkView>, ApiError> {
    let all = swarm.networks().await?;
    Ok(all.into_iter().find(|network| network.ingress))
}
