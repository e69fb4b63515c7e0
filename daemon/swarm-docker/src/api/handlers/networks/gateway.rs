//! `docker network create --subnet … docker_gwbridge`, before the node is in a swarm.

use std::net::Ipv4Addr;

use axum::http::StatusCode;
use ipnet::Ipv4Net;
use swarm_state::spec::NetworkSpec;

use super::lookup::{GATEWAY_BRIDGE, gateway_options};
use crate::api::app::AppState;
use crate::api::error::{ApiError, truncated};

/// Stores the network of the gateway bridge and returns its ID.
pub(super) async fn create(app: &AppState, spec: &NetworkSpec) -> Result<String, ApiError> {
    if app.node.raw().gateway_network().is_some() {
        return Err(ApiError::new(
            StatusCode::CONFLICT,
            format!("network with name {GATEWAY_BRIDGE} already exists"),
        ));
    }

    // Clients may repeat Docker's default options, but cannot change them.
    let fixed = gateway_options();
    for (name, value) in &spec.options {
        if fixed.get(name) != Some(value) {
            return Err(ApiError::bad_request(format!(
                "the option {} of {GATEWAY_BRIDGE} cannot be changed; leave it out",
                truncated(name)
            )));
        }
    }

    let address = address(spec).ok_or_else(|| {
        ApiError::bad_request(format!(
            "{GATEWAY_BRIDGE} needs one IPv4 --subnet, and can have a --gateway in it; leave out all other flags"
        ))
    })?;
    app.node.raw().set_gateway_network(Some(address)).await?;
    Ok(app.local_id(GATEWAY_BRIDGE))
}

/// The bridge's address with its network; `None` if the specification asks for anything else.
fn address(spec: &NetworkSpec) -> Option<Ipv4Net> {
    let [config] = spec.subnets() else {
        return None;
    };
    let has_flags = spec.internal || spec.ingress || spec.enable_ipv6 == Some(true);
    let limits_addresses = !config.ip_range.is_empty() || !config.auxiliary_addresses.is_empty();
    if has_flags || limits_addresses || !spec.labels.is_empty() {
        return None;
    }

    let subnet: Ipv4Net = config.subnet.parse().ok()?;
    let gateway: Ipv4Addr = if config.gateway.is_empty() {
        subnet.hosts().next()?
    } else {
        config.gateway.parse().ok()?
    };
    if !subnet.contains(&gateway) {
        return None;
    }
    Ipv4Net::new(gateway, subnet.prefix_len()).ok()
}
