//! Turns what a swarm reports into specifications without IDs, which another swarm can accept.

use serde_json::{Value, json};

use super::json::{at, items_mut, object_mut, pick, set};
use super::snapshot::Kind;
use super::swarm::Swarm;
use crate::api::{ApiError, encode, items, text};

pub(super) async fn spec(swarm: &Swarm, kind: Kind, object: &Value) -> Result<Value, ApiError> {
    match kind {
        Kind::Network => Ok(network(object)),
        Kind::Config | Kind::Secret => Ok(at(object, "/Spec").clone()),
        Kind::Service => service(swarm, object).await,
    }
}

pub(super) fn network(network: &Value) -> Value {
    let mut keys = vec![
        "Name",
        "Driver",
        "Scope",
        "Attachable",
        "Internal",
        "Labels",
    ];

    // A configuration-only network stays in each engine, and supplies the rest.
    if !text(network, "/ConfigFrom/Network").is_empty() {
        keys.push("ConfigFrom");
        return pick(network, &keys);
    }
    keys.extend(["EnableIPv6", "IPAM", "Ingress", "Options"]);
    let mut spec = pick(network, &keys);

    // Some versions of Docker report `EnableIPv4: false` for all swarm networks, so go by the subnets.
    let subnets = items(network, "/IPAM/Config");
    let is_ipv6 = |subnet: &Value| text(subnet, "/Subnet").contains(':');
    if subnets.iter().any(is_ipv6) {
        set(&mut spec, "/EnableIPv6", true);
        if subnets.iter().all(is_ipv6) {
            set(&mut spec, "/EnableIPv4", false);
        }
    }

    // The new swarm may already use these VNIs.
    object_mut(&mut spec, "/Options").remove("com.docker.network.driver.overlay.vxlanid_list");
    spec
}

async fn service(swarm: &Swarm, service: &Value) -> Result<Value, ApiError> {
    let mut spec = at(service, "/Spec").clone();
    if let Some(deprecated) = object_mut(&mut spec, "").remove("Networks")
        && items(&spec, NETWORKS).is_empty()
    {
        set(&mut spec, NETWORKS, deprecated);
    }

    // Docker does not list the IDs that `host` and `bridge` have in a swarm, so ask for each network.
    for attachment in items_mut(&mut spec, NETWORKS) {
        let path = format!("/networks/{}", encode(text(attachment, "/Target")));
        let network = swarm.client.get(&path).await?;
        set(attachment, "/Target", text(&network, "/Name"));
    }
    for references in FILE_REFERENCES {
        for reference in items_mut(&mut spec, references.list) {
            set(reference, references.id, "");
        }
    }

    // Only Docker fills in these defaults.
    if let Some(job) = spec.pointer_mut("/Mode/ReplicatedJob") {
        let job = object_mut(job, "");
        let concurrent = job.entry("MaxConcurrent").or_insert(json!(1)).clone();
        job.entry("TotalCompletions").or_insert(concurrent);
    }
    Ok(spec)
}

/// Where a service refers to secrets or configs, as JSON pointers.
pub(super) struct References {
    pub(super) kind: Kind,
    pub(super) list: &'static str,
    pub(super) id: &'static str,
    pub(super) name: &'static str,
}

pub(super) const FILE_REFERENCES: [References; 2] = [
    References {
        kind: Kind::Secret,
        list: SECRETS,
        id: "/SecretID",
        name: "/SecretName",
    },
    References {
        kind: Kind::Config,
        list: CONFIGS,
        id: "/ConfigID",
        name: "/ConfigName",
    },
];
pub(super) const SECRETS: &str = "/TaskTemplate/ContainerSpec/Secrets";
pub(super) const CONFIGS: &str = "/TaskTemplate/ContainerSpec/Configs";
pub(super) const IMAGE: &str = "/TaskTemplate/ContainerSpec/Image";
pub(super) const CONSTRAINTS: &str = "/TaskTemplate/Placement/Constraints";
pub(super) const REPLICAS: &str = "/Mode/Replicated/Replicas";
const NETWORKS: &str = "/TaskTemplate/Networks";
