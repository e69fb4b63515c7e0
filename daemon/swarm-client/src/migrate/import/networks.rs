//! Imports networks.

use swarm_api::NetworkView;
use swarm_state::spec::NetworkSpec;

use super::pass::{Comparison, Mode, Pass};
use super::translate;
use crate::api::ApiError;
use crate::migrate::error::MigrateError;
use crate::migrate::portable::{self, is_ipv6};
use crate::migrate::report::Status;
use crate::migrate::snapshot::{Snapshot, Spec};
use crate::migrate::subnets::{self, MOVED_LABEL};
use crate::migrate::swarm::{MANAGER_POLLS, MAX_POLLS, Swarm, found, pause};

pub(super) async fn import(pass: &mut Pass<'_>) -> Result<(), MigrateError> {
    let Pass {
        swarm, snapshot, ..
    } = *pass;
    let (ingress, others): (Vec<_>, Vec<_>) = snapshot
        .networks
        .iter()
        .map(|spec| translate::network(spec, swarm.is_docker))
        .partition(|spec| spec.ingress);

    // This comes first, because the ingress network of a new swarm may occupy another network's subnet.
    let wanted = ingress.first();
    let object = wanted.map_or("network/ingress".to_owned(), |spec| {
        Spec::Network(spec).object()
    });
    let replace = async || Ok(replace_ingress(swarm, snapshot, wanted).await?);
    pass.ensure(
        &object,
        async || compare_ingress(swarm, wanted).await,
        replace,
    )
    .await?;

    for spec in &others {
        let check = async || {
            let current = find(swarm, |network| network.name == spec.name).await?;
            Ok(current.map_or(Comparison::Missing, |current| {
                compare(portable::network(current), spec)
            }))
        };
        let create = async || Ok(create(swarm, snapshot, spec).await?);
        pass.ensure(&Spec::Network(spec).object(), check, create)
            .await?;
    }

    for current in swarm.networks().await?.into_iter().map(portable::network) {
        if let Some(former) = current.labels.get(MOVED_LABEL)
            && pass.mode != Mode::Rehearse
        {
            let detail = format!(
                "has {} because {former} is taken, so all addresses in it are new",
                subnets::list(&current)
            );
            pass.report
                .add(Status::Differs, &Spec::Network(&current).object(), detail);

            for container in snapshot
                .containers
                .iter()
                .filter(|container| container.has_address_in(&current.name))
            {
                pass.report.steps.push(format!(
                    "Update any client that knows {} by its address in {former}.",
                    container.object()
                ));
            }
        }
    }
    Ok(())
}

fn compare(mut current: NetworkSpec, wanted: &NetworkSpec) -> Comparison {
    if current.labels.remove(MOVED_LABEL) == Some(subnets::list(wanted)) {
        current.ipam.clone_from(&wanted.ipam);
    }

    // The swarm encrypts its ingress network automatically once it has imported a service that needs that.
    if wanted.ingress && !wanted.options.contains_key("encrypted") {
        current.options.remove("encrypted");
    }

    // The new swarm chooses a subnet for any IP version in which the old one had none.
    if let Some(ipam) = &mut current.ipam {
        let old = wanted.subnets();
        ipam.config
            .retain(|new| old.iter().any(|old| is_ipv6(old) == is_ipv6(new)));
    }
    Comparison::of(&current, wanted)
}

/// A swarm cannot have two ingress networks, so the unused one comes back if its replacement is refused.
async fn replace_ingress(
    swarm: &Swarm,
    snapshot: &Snapshot,
    wanted: Option<&NetworkSpec>,
) -> Result<(), ApiError> {
    let former = find(swarm, |network| network.ingress).await?;
    if let Some(former) = &former {
        remove_network(swarm, &former.id).await?;
    }
    let Some(wanted) = wanted else {
        return Ok(());
    };

    let result = create(swarm, snapshot, wanted).await;
    if let (Err(ApiError::Refused { .. }), Some(former)) = (&result, former) {
        create_exactly(swarm, &portable::network(former)).await?;
    }
    result
}

/// Every swarm starts with an ingress network, which counts as missing until it is customised or used.
async fn compare_ingress(
    swarm: &Swarm,
    wanted: Option<&NetworkSpec>,
) -> Result<Comparison, MigrateError> {
    let Some(current) = find(swarm, |network| network.ingress).await? else {
        return Ok(wanted.map_or(Comparison::Same, |_| Comparison::Missing));
    };
    let current = portable::network(current);
    let comparison = wanted.map_or(
        Comparison::Different("its existence".to_owned()),
        |wanted| compare(current.clone(), wanted),
    );
    let Comparison::Different(field) = comparison else {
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

async fn create(swarm: &Swarm, snapshot: &Snapshot, spec: &NetworkSpec) -> Result<(), ApiError> {
    if !swarm.is_docker && spec.driver == "overlay" {
        for candidate in subnets::candidates(spec, snapshot) {
            match create_exactly(swarm, &candidate).await {
                Err(ApiError::Refused {
                    status: OVERLAP, ..
                }) => {}
                result => return result,
            }
        }
    }
    create_exactly(swarm, spec).await
}

async fn create_exactly(swarm: &Swarm, spec: &NetworkSpec) -> Result<(), ApiError> {
    swarm.client.post("/networks/create", spec).await?;

    // Docker allocates a network in the background, and reports no driver until then.
    for _ in 0..MANAGER_POLLS {
        match find(swarm, |network| network.name == spec.name).await? {
            Some(network) if !network.driver.is_empty() => break,
            Some(_) | None => pause().await,
        }
    }
    Ok(())
}

async fn find(
    swarm: &Swarm,
    is_wanted: impl Fn(&NetworkView) -> bool,
) -> Result<Option<NetworkView>, ApiError> {
    Ok(swarm.networks().await?.into_iter().find(is_wanted))
}

/// The status with which a subnet that is in use is refused.
const OVERLAP: u16 = 403;

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_ingress_network_may_have_become_encrypted() {
        for is_ingress in [true, false] {
            let spec = |options| -> NetworkSpec {
                let spec = json!({"Name": "net", "Ingress": is_ingress, "Options": options});
                serde_json::from_value(spec).unwrap()
            };
            let plain = spec(json!({}));
            let encrypted = spec(json!({"encrypted": "aes-128-gcm"}));

            let gained = compare(encrypted.clone(), &plain);
            assert_eq!(matches!(gained, Comparison::Same), is_ingress);
            assert!(matches!(
                compare(plain, &encrypted),
                Comparison::Different(_)
            ));
        }
    }
}
