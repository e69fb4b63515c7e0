//! Networks and their containers.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use overlay_core::MacAddr;
use overlay_ipam::Subnet;
use serde::Serialize;
use swarm_node::GatewayEndpoint;
use swarm_state::object::{Network, NetworkAttachment};
use swarm_state::spec::{IpamConfig, Labels};
use swarm_state::{AssignedNetwork, NodeId, State, Timestamp};

use super::ipam::NetworkStatusView;
use super::node_attachment::node_attachment;
use super::or_empty;
use super::verbose::NetworkServiceView;
use crate::app::sha256_hex;

/// A network.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct NetworkView {
    pub name: String,
    pub id: String,
    pub created: Timestamp,
    pub scope: &'static str,
    pub driver: String,
    #[serde(rename = "EnableIPv6")]
    pub enable_ipv6: bool,
    #[serde(rename = "IPAM")]
    pub ipam: IpamView,
    pub internal: bool,
    pub attachable: bool,
    pub ingress: bool,
    pub config_from: ConfigFromView,
    pub config_only: bool,
    /// This node's endpoints; `None` in lists.
    pub containers: Option<BTreeMap<String, ContainerView>>,
    pub options: Labels,
    pub labels: Labels,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub peers: Vec<PeerView>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub services: Option<BTreeMap<String, NetworkServiceView>>,
    /// `None` in lists, and on workers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<NetworkStatusView>,
}

/// Address configuration of a network.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct IpamView {
    pub driver: String,
    pub options: Option<Labels>,
    pub config: Vec<SubnetView>,
}

/// A subnet.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct SubnetView {
    pub subnet: IpNet,
    #[serde(rename = "IPRange", skip_serializing_if = "Option::is_none")]
    pub ip_range: Option<IpNet>,
    pub gateway: IpAddr,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub auxiliary_addresses: BTreeMap<String, IpAddr>,
}

/// The configuration-only network that another network uses. Always empty: there are none.
#[derive(Clone, Copy, Debug, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct ConfigFromView {
    pub network: &'static str,
}

/// An endpoint on this node.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct ContainerView {
    pub name: String,
    #[serde(rename = "EndpointID")]
    pub endpoint_id: String,
    pub mac_address: MacAddr,
    #[serde(rename = "IPv4Address", serialize_with = "or_empty")]
    pub ipv4_address: Option<IpNet>,
    #[serde(rename = "IPv6Address", serialize_with = "or_empty")]
    pub ipv6_address: Option<IpNet>,
}

/// A node of the network.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct PeerView {
    pub name: String,
    #[serde(rename = "IP")]
    pub ip: IpAddr,
}

impl NetworkView {
    /// A network of the swarm, from a manager's state.
    pub fn new(network: &Network) -> Self {
        let spec = &network.spec;
        Self {
            name: spec.name.clone(),
            id: network.id.to_string(),
            created: network.meta.created_at,
            scope: "swarm",
            driver: spec.driver.clone(),
            enable_ipv6: has_v6(&network.subnets),
            ipam: IpamView {
                config: subnets(network),
                ..IpamView::default_driver()
            },
            internal: spec.internal,
            attachable: spec.attachable,
            ingress: spec.ingress,
            config_from: ConfigFromView::default(),
            config_only: false,
            containers: None,
            options: network.driver_options(),
            labels: spec.labels.clone(),
            peers: Vec::new(),
            services: None,
            status: None,
        }
    }

    /// A network of the swarm, from a worker's assignment.
    pub fn assigned(network: &AssignedNetwork) -> Self {
        Self {
            name: network.name.clone(),
            id: network.id.to_string(),
            created: Timestamp::default(),
            scope: "swarm",
            driver: "overlay".to_owned(),
            enable_ipv6: has_v6(&network.subnets),
            ipam: IpamView {
                config: network.subnets.iter().map(allocated).collect(),
                ..IpamView::default_driver()
            },
            internal: network.internal,
            attachable: network.attachable,
            ingress: network.ingress,
            config_from: ConfigFromView::default(),
            config_only: false,
            containers: None,
            options: network.options.clone(),
            labels: Labels::new(),
            peers: Vec::new(),
            services: None,
            status: None,
        }
    }

    /// A network that exists on this node only.
    pub fn local(name: &str, driver: &str, id: String, created: Timestamp) -> Self {
        Self {
            name: name.to_owned(),
            id,
            created,
            scope: "local",
            driver: driver.to_owned(),
            enable_ipv6: false,
            ipam: IpamView::default_driver(),
            internal: false,
            attachable: false,
            ingress: false,
            config_from: ConfigFromView::default(),
            config_only: false,
            containers: Some(BTreeMap::new()),
            options: Labels::new(),
            labels: Labels::new(),
            peers: Vec::new(),
            services: None,
            status: None,
        }
    }

    /// Adds the endpoints on a node.
    #[must_use]
    pub fn with_containers(
        mut self,
        state: &State,
        network: &Network,
        node: Option<NodeId>,
    ) -> Self {
        self.containers = node.map(|node| containers(state, network, node));
        self
    }

    /// Adds the tasks on the gateway bridge, by their IDs.
    #[must_use]
    pub fn with_gateway_endpoints(mut self, endpoints: Vec<GatewayEndpoint>) -> Self {
        let containers = self.containers.get_or_insert_default();

        for endpoint in endpoints {
            let Some(&IpAddr::V4(ipv4)) = endpoint.addresses.first() else {
                continue;
            };
            let view = ContainerView {
                endpoint_id: sha256_hex(&[endpoint.name.as_bytes(), self.id.as_bytes()]),
                mac_address: MacAddr::from_ipv4(ipv4),
                ipv4_address: Some(IpAddr::V4(ipv4).into()),
                ipv6_address: endpoint.addresses.get(1).copied().map(IpNet::from),
                name: endpoint.name,
            };
            containers.insert(endpoint.task.to_string(), view);
        }
        self
    }
}

impl IpamView {
    fn default_driver() -> Self {
        Self {
            driver: "default".to_owned(),
            ..Self::default()
        }
    }
}

impl ContainerView {
    fn new(name: String, network: &Network, attachment: &NetworkAttachment) -> Self {
        let ipv4 = attachment.addresses.iter().find(|net| net.addr().is_ipv4());
        let ipv6 = attachment.addresses.iter().find(|net| net.addr().is_ipv6());
        let endpoint_id = sha256_hex(&[name.as_bytes(), network.id.as_str().as_bytes()]);

        Self {
            endpoint_id,
            mac_address: attachment.mac,
            ipv4_address: ipv4.copied(),
            ipv6_address: ipv6.copied(),
            name,
        }
    }
}

/// Returns the subnets of a network as the user has requested them, with allocated values where the
/// request has none.
pub(super) fn subnets(network: &Network) -> Vec<SubnetView> {
    let mut requests = network.spec.subnets().iter();
    let views = network.subnets.iter().map(|subnet| match requests.next() {
        Some(request) => requested(request, subnet),
        None => allocated(subnet),
    });
    views.collect()
}

/// The managers have refused invalid requests, so a value that does not parse is an empty one.
fn requested(request: &IpamConfig, subnet: &Subnet) -> SubnetView {
    // A request such as `0.0.0.0/20` only sets the prefix length.
    let net = request.subnet.parse::<IpNet>().ok();
    let fixed_net = net.filter(|net| !net.network().is_unspecified());

    let auxiliary_addresses = request
        .auxiliary_addresses
        .iter()
        .filter_map(|(name, addr)| Some((name.clone(), addr.parse().ok()?)))
        .collect();

    SubnetView {
        subnet: fixed_net.unwrap_or(subnet.net),
        ip_range: request.ip_range.parse().ok(),
        gateway: request.gateway.parse().unwrap_or(subnet.gateway),
        auxiliary_addresses,
    }
}

fn allocated(subnet: &Subnet) -> SubnetView {
    SubnetView {
        subnet: subnet.net,
        ip_range: subnet.range,
        gateway: subnet.gateway,
        auxiliary_addresses: BTreeMap::new(),
    }
}

fn has_v6(subnets: &[Subnet]) -> bool {
    subnets.iter().any(|subnet| subnet.net.addr().is_ipv6())
}

/// Returns the endpoints on a node by container ID: tasks and the node's own endpoint. Also the
/// attachments of all nodes.
fn containers(state: &State, network: &Network, node: NodeId) -> BTreeMap<String, ContainerView> {
    let mut all = BTreeMap::new();
    for task in state.tasks_on(node).filter(|task| !task.has_ended()) {
        if let Some(attachment) = task.attachment(network.id)
            && let Some(container) = &task.status.container
        {
            let view = ContainerView::new(task.container_name(), network, attachment);
            all.insert(container.id.clone(), view);
        }
    }

    // No other command lists the attachments of other nodes, so they are all shown here.
    for attachment in state.attachments_in(network.id) {
        let Some(addresses) = attachment.in_network(network.id) else {
            continue;
        };

        // Owners are unique only on their node.
        let key = if attachment.node_id == node {
            attachment.owner.clone()
        } else {
            attachment.id.to_string()
        };
        all.insert(
            key,
            ContainerView::new(attachment.name.clone(), network, addresses),
        );
    }

    // The node's own endpoint has the names of Docker's load balancer sandbox.
    if let Some(attachment) = node_attachment(state, network, node) {
        let name = &network.spec.name;
        let key = if network.is_ingress() {
            "ingress-sbox".to_owned()
        } else {
            format!("lb-{name}")
        };
        all.insert(
            key,
            ContainerView::new(format!("{name}-endpoint"), network, &attachment),
        );
    }

    all
}
