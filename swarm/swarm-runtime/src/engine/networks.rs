//! This node's instances of the swarm's bridge, macvlan and ipvlan networks.
//!
//! An instance is an ordinary network of the engine with the same name. It is created on first use, and
//! lasts as long as the swarm's network.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::{Map, Value, json};
use swarm_io::engine::{Client, EngineError};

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
        let Some(id) = present.instance_of(shared) else {
            return Err(engine_error(CREATE)(format!(
                "this node already has a local network named {name}; remove one of the two"
            )));
        };

        let is_same = *id == network.id;
        if is_same && config.is_none_or(|config| present.label(CONFIG_LABEL) == Some(&config.id)) {
            return Ok(());
        }

        // A new configuration has to wait until no container uses the old one.
        match remove(client, present).await {
            Err(_) if is_same => return Ok(()),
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

/// Removes the containers of removed tasks, and then the instances of all networks except `ids`.
pub(super) async fn retain(
    shared: &Shared,
    client: &Client,
    ids: &[String],
) -> Result<(), EngineError> {
    let _one_at_a_time = shared.networks.lock().await;
    let mut stale = list(client).await?;
    stale.retain(|listed| {
        listed
            .instance_of(shared)
            .is_some_and(|id| !ids.contains(id))
    });

    // Tasks that have just ended may still be connected. If one remains, the engine will say so.
    let _ = sweep::sweep(shared, client).await;

    let mut result = Ok(());
    for network in &stale {
        result = result.and(remove(client, network).await);
    }
    result
}

fn create_request(shared: &Shared, network: &NetworkDefinition, config: Option<&Listed>) -> Value {
    let mut spec = network.spec.clone();
    spec.scope.clear();
    spec.extra = Map::from_iter([("CheckDuplicate".to_owned(), true.into())]);
    spec.labels.insert(NODE_LABEL.to_owned(), shared.node());
    spec.labels
        .insert(NETWORK_LABEL.to_owned(), network.id.clone());
    let Some(config) = config else {
        return json!(spec);
    };

    // We copy the configuration, because dockerd allows no labels on a network with `ConfigFrom`.
    spec.labels
        .insert(CONFIG_LABEL.to_owned(), config.id.clone());
    let mut body = json!(spec);
    for field in ["IPAM", "Options", "EnableIPv4", "EnableIPv6"] {
        if let (Some(body), Some(value)) = (body.as_object_mut(), config.settings.get(field)) {
            body.insert(field.to_owned(), value.clone());
        }
    }
    body
}

async fn list(client: &Client) -> Result<Vec<Listed>, EngineError> {
    client.get("/networks").parse().await
}

async fn remove(client: &Client, network: &Listed) -> Result<(), EngineError> {
    let request = client.delete(&format!("/networks/{}", network.id));
    request.send().await.map(drop)
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Listed {
    id: String,
    name: String,
    #[serde(default)]
    config_only: bool,
    labels: Option<BTreeMap<String, String>>,
    #[serde(flatten)]
    settings: Map<String, Value>,
}

impl Listed {
    /// The id of the swarm's network, if this node has created this one.
    fn instance_of(&self, shared: &Shared) -> Option<&String> {
        let id = self.label(NETWORK_LABEL)?;
        (*self.label(NODE_LABEL)? == shared.node()).then_some(id)
    }

    fn label(&self, key: &str) -> Option<&String> {
        self.labels.as_ref()?.get(key)
    }
}

/// The label with the network's id in the swarm.
const NETWORK_LABEL: &str = "com.docker.swarm.overlay.network";
/// The label with the id of the configuration-only network that was copied.
const CONFIG_LABEL: &str = "com.docker.swarm.overlay.config";

const CREATE: &str = "create the network";
