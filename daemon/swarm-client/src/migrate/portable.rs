//! Turns what a swarm reports into specifications without IDs, which another swarm can accept.

use swarm_api::{EndpointSettings, NetworkView, ServiceView, move_networks_into_template};
use swarm_state::spec::{BuiltInImage, IpamConfig, NetworkSpec, ServiceSpec, VXLAN_ID_LIST};

use super::swarm::Swarm;
use crate::api::{ApiError, encode};

pub(super) fn network(network: NetworkView) -> NetworkSpec {
    let mut spec = NetworkSpec::default();
    spec.name = network.name;
    spec.driver = network.driver;
    spec.scope = network.scope;
    spec.attachable = network.attachable;
    spec.internal = network.internal;
    spec.labels = network.labels;
    spec.config_from = network.config_from;

    // A configuration-only network stays in each engine, and supplies the rest.
    if spec.config_from().is_some() {
        return spec;
    }

    // Some versions of Docker report `EnableIPv4: false` for all swarm networks, so go by the subnets.
    let subnets = &network.ipam.config;
    let has_ipv6 = subnets.iter().any(is_ipv6);
    spec.enable_ipv6 = Some(network.enable_ipv6 || has_ipv6);
    if has_ipv6 && subnets.iter().all(is_ipv6) {
        spec.enable_ipv4 = Some(false);
    }
    spec.ipam = Some(network.ipam);
    spec.ingress = network.ingress;

    // The new swarm may already use these VNIs.
    spec.options = network.options;
    spec.options.remove(VXLAN_ID_LIST);
    spec
}

pub(super) async fn service(swarm: &Swarm, service: &ServiceView) -> Result<ServiceSpec, ApiError> {
    let mut spec = service.spec.clone();
    move_networks_into_template(&mut spec);
    spec.mode.fill_defaults();

    // Docker does not list the IDs that `host` and `bridge` have in a swarm, so ask for each network.
    for attachment in &mut spec.task_template.networks {
        let path = format!("/networks/{}", encode(&attachment.target));
        attachment.target = swarm.client.get_as::<NetworkView>(&path).await?.name;
    }

    if let Some(container) = &mut spec.task_template.container_spec {
        // In a Docker swarm, `hello` is always the user's own image.
        if swarm.is_docker
            && let Some(name) = BuiltInImage::full_name_of_namesake(&container.image)
        {
            container.image = name;
        }

        for secret in &mut container.secrets {
            secret.secret_id.clear();
        }
        for config in &mut container.configs {
            config.config_id.clear();
        }
    }
    Ok(spec)
}

/// What a container has asked for in a network, without what it was given.
pub(super) fn endpoint(settings: &EndpointSettings) -> EndpointSettings {
    EndpointSettings {
        aliases: settings.aliases.clone(),
        links: settings.links.clone(),
        ipam_config: settings.ipam_config.clone(),
        ..EndpointSettings::default()
    }
}

pub(super) fn is_ipv6(config: &IpamConfig) -> bool {
    config.subnet.contains(':')
}
