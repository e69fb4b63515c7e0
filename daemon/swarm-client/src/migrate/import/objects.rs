//! Imports networks, configs, secrets and services.

use serde_json::Value;

use super::pass::{Comparison, Pass};
use super::{docker_placement, translate};
use crate::api::{ApiError, items, text};
use crate::migrate::error::MigrateError;
use crate::migrate::json::{at, difference, entries, items_mut, set};
use crate::migrate::portable::{self, FILE_REFERENCES};
use crate::migrate::snapshot::{Kind, Service};
use crate::migrate::swarm::{MANAGER_POLLS, MAX_POLLS, Swarm, found, pause};

pub(super) async fn import_networks(pass: &mut Pass<'_>) -> Result<(), MigrateError> {
    let Pass {
        swarm, snapshot, ..
    } = *pass;
    let (ingress, others): (Vec<&Value>, Vec<&Value>) =
        snapshot.networks.iter().partition(|spec| is_ingress(spec));

    // This comes first, because the ingress network of a new swarm may occupy another network's subnet.
    let wanted = ingress
        .first()
        .map(|spec| translate::network(spec, swarm.is_docker));
    let object = wanted
        .as_ref()
        .map_or("network/ingress".to_owned(), |spec| {
            Kind::Network.object(spec)
        });
    let replace = async || {
        if let Some(current) = swarm.networks().await?.into_iter().find(is_ingress) {
            remove_network(swarm, text(&current, "/Id")).await?;
        }
        match &wanted {
            Some(spec) => create(swarm, Kind::Network, spec).await,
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
        import(
            pass,
            Kind::Network,
            &translate::network(spec, swarm.is_docker),
        )
        .await?;
    }
    Ok(())
}

pub(super) async fn import_files(pass: &mut Pass<'_>) -> Result<(), MigrateError> {
    let snapshot = pass.snapshot;
    for spec in &snapshot.configs {
        import(pass, Kind::Config, spec).await?;
    }
    for spec in &snapshot.secrets {
        import(pass, Kind::Secret, spec).await?;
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
        let has_fixed_addresses = entries(&service.spec, "/Labels")
            .any(|(key, _)| key == "virtual-ip" || key == "task-addresses");
        (
            !has_fixed_addresses,
            !service.has_local_data(),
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
            import(pass, Kind::Service, &spec).await?;
        }
    }
    Ok(())
}

async fn import(pass: &mut Pass<'_>, kind: Kind, spec: &Value) -> Result<(), MigrateError> {
    let swarm = pass.swarm;
    pass.ensure(
        &kind.object(spec),
        async || compare(swarm, kind, spec).await,
        async || create(swarm, kind, spec).await,
    )
    .await
}

async fn import_in_steps(
    pass: &mut Pass<'_>,
    service: &Service,
    spec: &Value,
) -> Result<(), MigrateError> {
    let swarm = pass.swarm;
    let check = async || match find(swarm, Kind::Service, service.name()).await? {
        Some(current) if !docker_placement::is_unfinished(&current) => {
            compare(swarm, Kind::Service, spec).await
        }
        Some(_) | None => {
            let obstacle = docker_placement::obstacle(swarm, service).await?;
            Ok(obstacle.map_or(Comparison::Missing, Comparison::Waiting))
        }
    };
    let place = async || {
        if find(swarm, Kind::Service, service.name()).await?.is_none() {
            create(swarm, Kind::Service, &docker_placement::initial_spec(spec)).await?;
        }
        Ok(docker_placement::place(swarm, service, spec).await?)
    };
    pass.ensure(&service.object(), check, place).await
}

/// Every swarm starts with an ingress network, which counts as missing until it is customised or used.
async fn compare_ingress(
    swarm: &Swarm,
    wanted: Option<&Value>,
) -> Result<Comparison, MigrateError> {
    let Some(current) = swarm.networks().await?.into_iter().find(is_ingress) else {
        return Ok(wanted.map_or(Comparison::Same, |_| Comparison::Missing));
    };
    let current = portable::network(&current);
    let Some(field) = difference(&current, wanted.unwrap_or(&Value::Null)) else {
        return Ok(Comparison::Same);
    };

    let services = swarm.list("/services", &[]).await?;
    let is_pristine = text(&current, "/Name") == "ingress"
        && entries(&current, "/Options")
            .chain(entries(&current, "/Labels"))
            .next()
            .is_none()
        && services
            .iter()
            .all(|service| items(service, "/Endpoint/Ports").is_empty());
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

async fn compare(swarm: &Swarm, kind: Kind, wanted: &Value) -> Result<Comparison, MigrateError> {
    let Some(object) = find(swarm, kind, text(wanted, "/Name")).await? else {
        return Ok(Comparison::Missing);
    };

    let mut current = portable::spec(swarm, kind, &object).await?;
    let data = text(wanted, "/Data");
    if kind == Kind::Secret && swarm.secret_has(&object, data).await? {
        set(&mut current, "/Data", data);
    }

    // The new swarm chooses a subnet for any IP version in which the old one had none.
    if let Some(Value::Array(subnets)) = current.pointer_mut("/IPAM/Config") {
        let is_ipv6 = |subnet: &Value| text(subnet, "/Subnet").contains(':');
        let old = items(wanted, "/IPAM/Config");
        subnets.retain(|subnet| old.iter().any(|old| is_ipv6(old) == is_ipv6(subnet)));
    }
    Ok(difference(&current, wanted).map_or(Comparison::Same, Comparison::Different))
}

async fn create(swarm: &Swarm, kind: Kind, spec: &Value) -> Result<(), MigrateError> {
    let mut spec = spec.clone();
    for references in FILE_REFERENCES {
        for reference in items_mut(&mut spec, references.list) {
            let name = text(reference, references.name);
            let Some(file) = find(swarm, references.kind, name).await? else {
                let object = format!("{}/{name}", references.kind.word());
                return Err(MigrateError::MissingDependency { object });
            };
            set(reference, references.id, text(&file, "/ID"));
        }
    }
    swarm
        .client
        .post(&format!("/{}s/create", kind.word()), &spec)
        .await?;

    // Docker allocates a network in the background, and reports no driver until then.
    if kind == Kind::Network {
        for _ in 0..MANAGER_POLLS {
            match find(swarm, kind, text(&spec, "/Name")).await? {
                Some(network) if !text(&network, "/Driver").is_empty() => break,
                Some(_) | None => pause().await,
            }
        }
    }
    Ok(())
}

/// Looks for the exact name, whereas `inspect` would also accept the prefix of an ID.
async fn find(swarm: &Swarm, kind: Kind, name: &str) -> Result<Option<Value>, ApiError> {
    let (candidates, pointer) = if kind == Kind::Network {
        (swarm.networks().await?, "/Name")
    } else {
        let path = format!("/{}s", kind.word());
        (swarm.list(&path, &[("name", name)]).await?, "/Spec/Name")
    };
    Ok(candidates
        .into_iter()
        .find(|object| text(object, pointer) == name))
}

fn is_ingress(network: &Value) -> bool {
    at(network, "/Ingress") == true
}
