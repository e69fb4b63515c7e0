//! Configures the subnet of `docker_gwbridge` and lists the workloads connected to it.

use std::net::IpAddr;

use ipnet::{IpNet, Ipv4Net};
use overlay_dataplane::{dns, host};
use swarm_diagnosis::wording::wording;
use swarm_io::{Publisher, blocking, files};
use swarm_state::{RequestError, RequestErrorKind, TaskId};

use super::{Membership, RawNode, Subject};
use crate::{
    config::NodeConfig,
    errors::{cannot, invalid_argument},
};

/// The interface of a local task on `docker_gwbridge`.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct GatewayEndpoint {
    /// The task or attachment.
    pub task: TaskId,
    /// The name of its container, such as `web.1.<task id>`.
    pub name: String,
    /// The interface's IPv4 address, followed by an IPv6 address if ports are published over IPv6.
    pub addresses: Vec<IpAddr>,
}

/// The operator's choice for the gateway bridge, as it is saved in the data directory.
#[derive(Debug)]
pub(super) struct GatewayChoice(Publisher<Option<Ipv4Net>>);

impl GatewayChoice {
    pub(super) async fn load(config: &NodeConfig) -> Self {
        let reading = config.clone();
        let saved = files::with(&config.data_dir, move |_| reading.configured_gateway()).await;
        Self(Publisher::new(saved))
    }
}

impl RawNode {
    /// The tasks and attachments of this node that have an interface on `docker_gwbridge`.
    #[must_use]
    pub fn gateway_endpoints(&self) -> Vec<GatewayEndpoint> {
        let Some(node) = self.active() else {
            return Vec::new();
        };
        let Some(assignment) = node.worker.assignment() else {
            return Vec::new();
        };
        let report = node.worker.network().report();

        let mut endpoints = Vec::new();
        for (workload, addresses) in &report.gateway_addresses {
            let Ok(task) = workload.as_str().parse() else {
                continue;
            };

            let task_name = assignment
                .task(task)
                .map(|assigned| assigned.task.container_name());
            let attachment_name = assignment
                .attachment(task)
                .map(|attachment| attachment.name.clone());
            if let Some(name) = task_name.or(attachment_name) {
                endpoints.push(GatewayEndpoint {
                    task,
                    name,
                    addresses: addresses.clone(),
                });
            }
        }
        endpoints
    }

    /// Returns the address and prefix of `docker_gwbridge`, or `None` if the node is not in a swarm and none
    /// has been [set](Self::set_gateway_network).
    #[must_use]
    pub fn gateway_network(&self) -> Option<Ipv4Net> {
        if let Some(node) = self.active() {
            return Some(node.worker.data_plane().gateway_network());
        }
        self.inner.gateway.0.get()
    }

    /// Sets the address and prefix of `docker_gwbridge`, such as `10.11.0.1/16`, for every swarm this data
    /// directory is used with from now on. `None` restores automatic selection.
    ///
    /// # Errors
    /// The node is in a swarm, the network is not usable for tasks, or the data directory cannot be
    /// written.
    pub async fn set_gateway_network(&self, address: Option<Ipv4Net>) -> Result<(), RequestError> {
        self.in_turn(Subject::Membership, async move |node| {
            let _transition = node.begin_transition().await?;
            node.save_gateway_network(address).await
        })
        .await
    }

    async fn save_gateway_network(&self, address: Option<Ipv4Net>) -> Result<(), RequestError> {
        if !matches!(
            self.membership(),
            Membership::Inactive | Membership::Removed
        ) {
            let text = wording().gateway_in_use();
            return Err(RequestError::new(RequestErrorKind::PermissionDenied, text));
        }

        let path = self.inner.config.gateway_file();
        let saved = match address {
            Some(address) => {
                check_address(address)?;
                blocking(move || check_is_unused(address)).await?;
                files::replace(&path, address.to_string().into(), 0o600).await
            }
            None => files::remove(&path).await,
        };
        saved.map_err(cannot("save the gateway bridge's address"))?;

        self.inner.gateway.0.set(address);
        Ok(())
    }
}

fn check_address(address: Ipv4Net) -> Result<(), RequestError> {
    let ends = [address.network(), address.broadcast()];
    let has_usable_size = (8..=30).contains(&address.prefix_len());
    let is_host_address = !ends.contains(&address.addr());
    let is_private = host::is_private(address.into());
    if has_usable_size && is_host_address && is_private {
        return Ok(());
    }

    Err(invalid_argument(format!(
        "docker_gwbridge cannot have the address {address}: use a host address in a private \
         subnet of the size /8 to /30"
    )))
}

/// Rejects overlaps with directly attached networks. An explicit choice may overlap one that is merely routed.
fn check_is_unused(address: Ipv4Net) -> Result<(), RequestError> {
    let dns_servers = dns::host_servers().map_err(cannot("read the host's DNS servers"))?;
    let in_use = host::networks_in_use(&dns_servers).map_err(cannot("read the host's routes"))?;
    let subnet = IpNet::V4(address.trunc());

    for used in in_use.attached {
        if used.contains(&subnet) || subnet.contains(&used) {
            return Err(invalid_argument(format!(
                "docker_gwbridge cannot have the subnet {subnet}, because this host uses {used}; \
                 use another one"
            )));
        }
    }
    Ok(())
}
