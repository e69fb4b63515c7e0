//! `docker_gwbridge`: the operator's choice of its network, and the tasks on it.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::{IpNet, Ipv4Net};
use overlay_linux::link::Netlink;
use swarm_state::{RequestError, RequestErrorKind, TaskId};

use super::{
    Membership, Node,
    errors::{internal, invalid_argument},
};
use crate::durable_file;

/// The shared address space of RFC 6598, which operators use when the private networks are taken.
const SHARED: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(100, 64, 0, 0), 10);

/// The interface of a local task on `docker_gwbridge`.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct GatewayEndpoint {
    /// The task.
    pub task: TaskId,
    /// The name of its container, such as `web.1.<task id>`.
    pub name: String,
    /// Its IPv4 address, followed by an IPv6 one while ports are published over IPv6.
    pub addresses: Vec<IpAddr>,
}

impl Node {
    /// The tasks of this node that have an interface on `docker_gwbridge`.
    #[must_use]
    pub fn gateway_endpoints(&self) -> Vec<GatewayEndpoint> {
        let Some(node) = self.active() else {
            return Vec::new();
        };
        let Some(assignment) = node.worker.cluster.assignment() else {
            return Vec::new();
        };
        let report = node.worker.network.data_plane.reports().borrow().clone();

        let mut endpoints = Vec::new();
        for (workload, addresses) in &report.gateway_addresses {
            if let Ok(task) = workload.as_str().parse()
                && let Some(assigned) = assignment.task(task)
            {
                endpoints.push(GatewayEndpoint {
                    task,
                    name: assigned.task.container_name(),
                    addresses: addresses.clone(),
                });
            }
        }
        endpoints
    }

    /// The network of the bridge `docker_gwbridge`, with the bridge's own address. `None` if the
    /// node is in no swarm and no network was [set](Self::set_gateway_network).
    #[must_use]
    pub fn gateway_network(&self) -> Option<Ipv4Net> {
        if let Some(node) = self.active() {
            return Some(node.worker.network.data_plane.gateway_network());
        }
        self.inner.config.configured_gateway()
    }

    /// Sets the address and network of `docker_gwbridge`, such as `10.11.0.1/16`, for all later
    /// swarms of this data directory. With `None` the node selects a free network again.
    ///
    /// # Errors
    /// The node is in a swarm, the network is not usable for tasks, or the data directory cannot be
    /// written.
    pub async fn set_gateway_network(&self, address: Option<Ipv4Net>) -> Result<(), RequestError> {
        let _transition = self.begin_transition().await?;
        if !matches!(self.membership(), Membership::Inactive) {
            let text = "docker_gwbridge cannot be changed while the node is in a swarm; \
                use \"docker swarm leave\" first";
            return Err(RequestError::new(RequestErrorKind::PermissionDenied, text));
        }

        let path = self.inner.config.gateway_file();
        let Some(address) = address else {
            return durable_file::remove(&path).map_err(internal);
        };

        check_address(address)?;
        check_no_route_overlaps(address)?;
        durable_file::replace(&path, address.to_string().as_bytes(), 0o600).map_err(internal)
    }
}

fn check_address(address: Ipv4Net) -> Result<(), RequestError> {
    let ends = [address.network(), address.broadcast()];
    let has_usable_size = (8..=30).contains(&address.prefix_len());
    let is_host_address = !ends.contains(&address.addr());
    let is_private = ends
        .iter()
        .all(|end| end.is_private() || SHARED.contains(end));
    if has_usable_size && is_host_address && is_private {
        return Ok(());
    }

    Err(invalid_argument(format!(
        "docker_gwbridge cannot have the address {address}: use a host address in a private \
         subnet of the size /8 to /30"
    )))
}

fn check_no_route_overlaps(address: Ipv4Net) -> Result<(), RequestError> {
    let netlink = Netlink::open().map_err(internal)?;
    let subnet = IpNet::V4(address.trunc());

    for route in netlink.routes().map_err(internal)? {
        // A very short prefix, such as that of a default route through a tunnel, is no subnet.
        let is_attached_subnet = route.via.is_none() && route.dest.prefix_len() >= 8;
        let overlaps = route.dest.contains(&subnet) || subnet.contains(&route.dest);
        if is_attached_subnet && overlaps {
            return Err(invalid_argument(format!(
                "docker_gwbridge cannot have the subnet {subnet}, because this host has the \
                 {route}; use another one"
            )));
        }
    }
    Ok(())
}
