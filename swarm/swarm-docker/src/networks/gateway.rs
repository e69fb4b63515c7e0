//! `docker network create --subnet … docker_gwbridge`, before the node is in a swarm.

use std::net::Ipv4Addr;

use axum::http::StatusCode;
use ipnet::Ipv4Net;
use swarm_state::spec::NetworkSpec;

use super::lookup::{GATEWAY_BRIDGE, gateway_options};
use crate::app::AppState;
use crate::error::{ApiError, truncated};

/// Stores the network of the gateway bridge and returns its ID.
pub(super) async fn create(app: &AppState, spec: &NetworkSpec) -> Result<String, ApiError> {
    if app.node.gateway_network().is_some() {
        return Err(ApiError::new(
            StatusCode::CONFLICT,
            format!("network with name {GATEWAY_BRIDGE} already exists"),
        ));
    }
    let fixed = gateway_options();
    if let Some((name, _)) = spec
        .options
        .iter()
        .find(|(name, value)| fixed.get(*name) != Some(value))
    {
        let name = truncated(name);
        return Err(ApiError::bad_request(format!(
            "the option {name} of {GATEWAY_BRIDGE} cannot be changed; leave it out"
        )));
    }
    let address = address(spec).ok_or_else(|| {
        ApiError::bad_request(format!(
            "{GATEWAY_BRIDGE} needs one IPv4 --subnet, and can have a --gateway in it; leave out all other flags"
        ))
    })?;
    app.node.set_gateway_network(Some(address)).await?;
    Ok(app.local_id(GATEWAY_BRIDGE))
}

/// The bridge's address with its network; `None` if the specification asks for anything else.
fn address(spec: &NetworkSpec) -> Option<Ipv4Net> {
    let [config] = spec.subnets() else {
        return None;
    };
    let is_plain = !(spec.internal || spec.ingress || spec.enable_ipv6 == Some(true))
        && spec.labels.is_empty()
        && config.ip_range.is_empty()
        && config.auxiliary_addresses.is_empty();
    let subnet: Ipv4Net = config.subnet.parse().ok()?;
    let gateway: Ipv4Addr = if config.gateway.is_empty() {
        subnet.hosts().next()?
    } else {
        config.gateway.parse().ok()?
    };
    Ipv4Net::new(gateway, subnet.prefix_len())
        .ok()
        .filter(|_| is_plain && subnet.contains(&gateway))
}
