//! Imports configs, secrets and services.

use swarm_api::{ConfigView, SecretView, ServiceView};
use swarm_state::spec::{PublishMode, ResourceLimits, ServiceSpec};

use super::pass::{Comparison, Mode, Pass};
use super::{docker_placement, tasks, translate};
use crate::api::ApiError;
use crate::migrate::error::MigrateError;
use crate::migrate::portable;
use crate::migrate::snapshot::{Service, Spec};
use crate::migrate::swarm::Swarm;

pub(super) async fn import_files(pass: &mut Pass<'_>) -> Result<(), MigrateError> {
    let Pass {
        swarm, snapshot, ..
    } = *pass;
    for spec in &snapshot.configs {
        let compare = async || {
            let current = find_config(swarm, &spec.name).await?;
            Ok(current.map_or(Comparison::Missing, |current| {
                Comparison::of(&current.spec, spec)
            }))
        };
        let create = async || Ok(swarm.client.post("/configs/create", spec).await.map(drop)?);
        pass.ensure(&Spec::Config(spec).object(), compare, create)
            .await?;
    }

    for spec in &snapshot.secrets {
        let compare = async || {
            let Some(mut current) = find_secret(swarm, &spec.name).await? else {
                return Ok(Comparison::Missing);
            };
            if swarm.secret_has(&current, &spec.data).await? {
                current.spec.data.clone_from(&spec.data);
            }
            Ok(Comparison::of(&current.spec, spec))
        };
        let create = async || Ok(swarm.client.post("/secrets/create", spec).await.map(drop)?);
        pass.ensure(&Spec::Secret(spec).object(), compare, create)
            .await?;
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
            !service.is_global(),
            snapshot
                .current_nodes()
                .iter()
                .filter(|node| node.may_run(service))
                .count(),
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
            let compare = async || compare_service(swarm, &spec).await;
            let create = async || create_service(swarm, spec.clone()).await;
            pass.ensure(&service.object(), compare, create).await?;
        }

        // A scheduler places the tasks that are pending together in any order, so the order of creation is not enough.
        if pass.mode == Mode::Apply
            && competes_for_hosts(service)
            && let Some(current) = find_service(swarm, service.name()).await?
        {
            tasks::wait_for_scheduler(swarm, &current).await?;
        }
    }
    Ok(())
}

/// Whether the service needs a port or resources that another one could take first.
fn competes_for_hosts(service: &Service) -> bool {
    let is_running = service.replicas.iter().any(|replica| replica.is_running);
    let has_host_port = service
        .ports
        .iter()
        .any(|port| port.mode() == PublishMode::Host);
    let reserves = service.spec.task_template.reservations() != ResourceLimits::default();
    is_running && (has_host_port || reserves)
}

async fn import_in_steps(
    pass: &mut Pass<'_>,
    service: &Service,
    spec: &ServiceSpec,
) -> Result<(), MigrateError> {
    let swarm = pass.swarm;
    let check = async || match find_service(swarm, service.name()).await? {
        Some(current) if !docker_placement::is_unfinished(&current) => {
            compare_service(swarm, spec).await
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

async fn compare_service(swarm: &Swarm, wanted: &ServiceSpec) -> Result<Comparison, MigrateError> {
    let Some(current) = find_service(swarm, &wanted.name).await? else {
        return Ok(Comparison::Missing);
    };
    Ok(Comparison::of(
        &portable::service(swarm, &current).await?,
        wanted,
    ))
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
