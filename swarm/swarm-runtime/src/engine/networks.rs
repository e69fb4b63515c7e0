//! This node's instances of the swarm's bridge, macvlan and ipvlan networks.
//!
//! An instance is an ordinary network of the engine with the same name. It is created on first use, and
//! lasts as long as the swarm's network.

use swarm_api::NetworkView;
use swarm_io::engine::{Client, EngineError};
use swarm_state::spec::{ConfigFrom, NetworkSpec};

use super::{
    shared::{NODE_LABEL, Shared},
    sweep,
};
use crate::{
    launch::NetworkDefinition,
    task_runtime::{RuntimeError, engine_error},
};

/// Creates the instance unless it exists. The caller holds [`Shared::networks`].
pub(super) async fn create(
    shared: &Shared,
    client: &Client,
    network: &NetworkDefinition,
) -> Result<(), RuntimeError> {
    let name = &network.spec.name;
    let all = list(client).await.map_err(engine_error(CREATE))?;
    let source = network.spec.config_from();
    let config = all
        .iter()
        .find(|listed| listed.config_only && Some(listed.name.as_str()) == source);

    if let Some(present) = all.iter().find(|listed| listed.name == *name) {
        let Some(id) = instance_of(present, shared) else {
            return Err(engine_error(CREATE)(format!(
                "this node already has a local network named {name}; remove one of the two"
            )));
        };

        let is_same = *id == network.id;
        if is_same
            && config.is_none_or(|config| present.labels.get(CONFIG_LABEL) == Some(&config.id))
        {
            return Ok(());
        }

        // A new configuration has to wait until no container uses the old one.
        match remove(shared, client, present).await {
            Err(EngineError::Refused { .. }) if is_same => return Ok(()),
            removed => removed.map_err(engine_error("replace an earlier network"))?,
        }
    }

    if let (Some(source), None) = (source, config) {
        return Err(engine_error(CREATE)(format!(
            "{name} needs the configuration-only network {source}; create it on this node, or keep the service away with a constraint"
        )));
    }

    let body = create_request(shared, network, config);
    let created = client.post("/networks/create").json(&body).send().await;
    created.map(drop).map_err(engine_error(CREATE))
}

/// Removes the instances of all networks except `ids`.
pub(super) async fn retain(
    shared: &Shared,
    client: &Client,
    ids: &[String],
) -> Result<(), EngineError> {
    let mut stale = list(client).await?;
    stale.retain(|listed| instance_of(listed, shared).is_some_and(|id| !ids.contains(id)));

    let mut result = Ok(());
    for network in &stale {
        // Tasks that have just ended may still be connected. If one remains, the engine will say so.
        let _ = sweep::wait_for(shared, |container| {
            container
                .network_settings
                .networks
                .contains_key(&network.name)
        })
        .await;

        // A new network with the same name may have replaced it in the meantime.
        let _one_at_a_time = shared.networks.lock().await;
        if list(client)
            .await?
            .iter()
            .all(|listed| listed.id != network.id)
        {
            continue;
        }
        result = result.and(remove(shared, client, network).await);
    }
    result
}

fn create_request(
    shared: &Shared,
    network: &NetworkDefinition,
    config: Option<&NetworkView>,
) -> NetworkSpec {
    let mut spec = network.spec.clone();
    spec.scope.clear();
    spec.config_from = ConfigFrom::default();
    spec.check_duplicate = true;
    spec.labels.insert(NODE_LABEL.to_owned(), shared.node());
    spec.labels
        .insert(NETWORK_LABEL.to_owned(), network.id.clone());
    let Some(config) = config else {
        return spec;
    };

    // We copy the configuration, because dockerd allows no labels on a network with `ConfigFrom`.
    spec.labels
        .insert(CONFIG_LABEL.to_owned(), config.id.clone());
    spec.ipam = Some(config.ipam.clone());
    spec.options = config.options.clone();
    spec.enable_ipv4 = config.enable_ipv4.or(spec.enable_ipv4);
    spec.enable_ipv6 = Some(config.enable_ipv6);
    spec
}

async fn list(client: &Client) -> Result<Vec<NetworkView>, EngineError> {
    client.get("/networks").parse().await
}

async fn remove(
    shared: &Shared,
    client: &Client,
    network: &NetworkView,
) -> Result<(), EngineError> {
    // Given an id, Podman removes the network even if containers are running in it.
    let is_podman = shared.engine().is_some_and(|engine| engine.is_podman());
    let term = if is_podman {
        &network.name
    } else {
        &network.id
    };

    let request = client.delete(&format!("/networks/{term}"));
    request.send().await.map(drop)
}

/// The id of the swarm's network, if this node has created this one.
fn instance_of<'a>(network: &'a NetworkView, shared: &Shared) -> Option<&'a String> {
    let id = network.labels.get(NETWORK_LABEL)?;
    (*network.labels.get(NODE_LABEL)? == shared.node()).then_some(id)
}

/// The label with the network's id in the swarm.
const NETWORK_LABEL: &str = "com.docker.swarm.overlay.network";
/// The label with the id of the configuration-only network that was copied.
const CONFIG_LABEL: &str = "com.docker.swarm.overlay.config";

const CREATE: &str = "create the network";
