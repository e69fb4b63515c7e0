//! Decides which standalone containers keep their addresses.
//!
//! With its first container in a network, a host takes the lowest free address for itself. Docker shows an allocated
//! address like a requested one, so another container often asks for just that.

use std::collections::BTreeSet;
use std::net::IpAddr;

use swarm_api::NetworkView;

use super::pass::Pass;
use crate::api::{ApiError, encode};
use crate::migrate::report::Status;
use crate::migrate::snapshot::Container;
use crate::migrate::swarm::{Swarm, found};

/// Claims the lowest addresses first, and all of them before any is allocated. A stopped container claims nothing.
pub(super) fn sort(containers: &mut [&Container]) {
    containers.sort_by_key(|container| {
        let lowest = container
            .networks
            .values()
            .flat_map(|endpoint| {
                [
                    &endpoint.ipam_config.ipv4_address,
                    &endpoint.ipam_config.ipv6_address,
                ]
            })
            .filter_map(|addr| addr.parse::<IpAddr>().ok())
            .min();
        (!container.is_running, lowest.is_none(), lowest)
    });
}

/// Returns the container without the overlay addresses that something else holds, and reports those.
pub(super) async fn without_taken(
    pass: &mut Pass<'_>,
    wanted: &Container,
) -> Result<Container, ApiError> {
    let mut container = wanted.clone();
    for (network, endpoint) in &mut container.networks {
        if !wanted.has_address_in(network) {
            continue;
        }

        let taken = held_by_others(pass.swarm, network, wanted).await?;
        let fixed = &mut endpoint.ipam_config;
        for addr in [&mut fixed.ipv4_address, &mut fixed.ipv6_address] {
            if taken.contains(addr) {
                let detail = format!(
                    "gets another address in {network}, because {addr} is taken; update any client that uses it"
                );
                pass.report.add(Status::Differs, &wanted.object(), detail);
                addr.clear();
            }
        }
        if let Some(replacement) = &mut container.replacement {
            replacement
                .networks
                .insert(network.clone(), endpoint.clone());
        }
    }
    Ok(container)
}

/// Each host lists only its own endpoints, and only a manager knows the VIPs.
async fn held_by_others(
    swarm: &Swarm,
    network: &str,
    container: &Container,
) -> Result<BTreeSet<String>, ApiError> {
    let path = format!("/networks/{}", encode(network));
    let mut held = Vec::new();
    for (host, engine) in &swarm.engines {
        let view: Option<NetworkView> = found(engine.get_as(&path).await)?;
        let Some(view) = view.filter(|view| view.driver == "overlay") else {
            continue;
        };
        for (id, endpoint) in view.containers.into_iter().flatten() {
            if id != container.id && (*host != container.host || endpoint.name != container.name) {
                held.extend([endpoint.ipv4_address, endpoint.ipv6_address]);
            }
        }
    }
    if swarm.is_manager {
        for service in swarm.services(&[]).await? {
            held.extend(service.endpoint.virtual_ips.into_iter().map(|vip| vip.addr));
        }
    }
    Ok(held
        .iter()
        .filter_map(|cidr| Some(cidr.split_once('/')?.0.to_owned()))
        .collect())
}
