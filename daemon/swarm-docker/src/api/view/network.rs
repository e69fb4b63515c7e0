//! Networks and their containers.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use overlay_core::MacAddr;
use overlay_ipam::Subnet;
use serde::Serialize;
use swarm_node::unstable::GatewayEndpoint;
use swarm_state::object::{AttachmentGrant, EngineNetwork, Network, NetworkAttachment, Task};
use swarm_state::spec::{IpamConfig, Labels};
use swarm_state::{AssignedNetwork, Assignment, NetworkId, NodeId, State, Timestamp};

use super::ipam::NetworkStatusView;
use super::node_attachment::node_attachment;
use super::or_empty;
use super::verbose::NetworkServiceView;
use crate::api::app::sha256_hex;

/// A network.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct NetworkView {
    pub name: String,
    pub id: String,
    pub created: Timestamp,
    pub scope: &'static str,
    pub driver: String,
    #[serde(rename = "EnableIPv4")]
    pub enable_ipv4: bool,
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
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gateway: Option<IpAddr>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub auxiliary_addresses: BTreeMap<String, IpAddr>,
}

/// The configuration-only network that a network is based on.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct ConfigFromView {
    pub network: String,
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

/// A node that takes part in the network.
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
            enable_ipv4: has_v4(&network.subnets),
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
            created: network.created_at,
            scope: "swarm",
            driver: "overlay".to_owned(),
            enable_ipv4: has_v4(&network.subnets),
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
            labels: network.labels.clone(),
            peers: Vec::new(),
            services: None,
            status: None,
        }
    }

    /// A network of the swarm that the nodes' engines provide.
    pub fn of_engine(network: &EngineNetwork) -> Self {
        let EngineNetwork { id, meta, spec } = network;
        let config = spec
            .subnets()
            .iter()
            .filter_map(|request| Some(as_requested(request, request.subnet.parse().ok()?)))
            .collect();

        Self {
            scope: "swarm",
            enable_ipv4: spec.enable_ipv4.unwrap_or(true),
            enable_ipv6: spec.enable_ipv6.unwrap_or(false),
            ipam: IpamView {
                config,
                ..IpamView::default_driver()
            },
            internal: spec.internal,
            attachable: spec.attachable,
            config_from: ConfigFromView {
                network: spec.config_from().unwrap_or_default().to_owned(),
            },
            options: spec.options.clone(),
            labels: spec.labels.clone(),
            ..Self::local(&spec.name, &spec.driver, id.to_string(), meta.created_at)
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
            enable_ipv4: true,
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

    /// Adds the endpoints on a node, from a manager's state.
    #[must_use]
    pub fn with_containers(
        mut self,
        state: &State,
        network: &Network,
        node: Option<NodeId>,
    ) -> Self {
        let Some(node) = node.and_then(|id| state.node(id)) else {
            return self;
        };

        self.add_tasks(network.id, state.tasks_on(node.id));
        self.add_attachments(network.id, node.id, state.attachments_in(network.id));
        self.add_node(network.id, &node.attachments);
        self
    }

    /// Adds the endpoints on a node, from its assignment.
    #[must_use]
    pub fn with_assigned_containers(mut self, assignment: &Assignment, network: NetworkId) -> Self {
        let attachments = assignment
            .attachments
            .iter()
            .map(|attachment| &**attachment)
            .filter(|attachment| attachment.is_active());
        self.add_tasks(
            network,
            assignment.tasks.iter().map(|assigned| &assigned.task),
        );
        self.add_attachments(network, assignment.node, attachments);
        self.add_node(network, &assignment.addresses);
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

    fn add_tasks<'a>(&mut self, network: NetworkId, tasks: impl Iterator<Item = &'a Task>) {
        let containers = self.containers.get_or_insert_default();
        for task in tasks {
            if let Some(attachment) = task.attachment(network)
                && let Some(container) = &task.status.container
            {
                let view = ContainerView::new(task.container_name(), attachment);
                containers.insert(container.id.clone(), view);
            }
        }
    }

    /// Adds the attachments of all nodes. Unlike tasks, remote ones are included because no other command
    /// lists them.
    fn add_attachments<'a>(
        &mut self,
        network: NetworkId,
        node: NodeId,
        attachments: impl Iterator<Item = &'a AttachmentGrant>,
    ) {
        let containers = self.containers.get_or_insert_default();
        for attachment in attachments {
            let Some(addresses) = attachment.in_network(network) else {
                continue;
            };

            // Owners are unique only on their node.
            let key = if attachment.node_id == node {
                attachment.owner.clone()
            } else {
                attachment.id.to_string()
            };
            containers.insert(key, ContainerView::new(attachment.name.clone(), addresses));
        }
    }

    /// Adds the node's own endpoint, under the names that Docker gives its load balancer sandbox.
    fn add_node(&mut self, network: NetworkId, addresses: &BTreeMap<NetworkId, Vec<IpNet>>) {
        let Some(attachment) = node_attachment(addresses, network) else {
            return;
        };

        let key = if self.ingress {
            "ingress-sbox".to_owned()
        } else {
            format!("lb-{}", self.name)
        };
        let view = ContainerView::new(format!("{}-endpoint", self.name), &attachment);
        self.containers.get_or_insert_default().insert(key, view);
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
    fn new(name: String, attachment: &NetworkAttachment) -> Self {
        let ipv4 = attachment.addresses.iter().find(|net| net.addr().is_ipv4());
        let ipv6 = attachment.addresses.iter().find(|net| net.addr().is_ipv6());
        let network = attachment.network_id;
        let endpoint_id = sha256_hex(&[name.as_bytes(), network.as_str().as_bytes()]);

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

/// Merges a requested subnet with its allocation. The request has been validated, so only empty fields fail
/// to parse.
fn requested(request: &IpamConfig, subnet: &Subnet) -> SubnetView {
    // A request such as `0.0.0.0/20` only sets the prefix length.
    let net = request.subnet.parse::<IpNet>().ok();
    let fixed_net = net.filter(|net| !net.network().is_unspecified());

    let mut view = as_requested(request, fixed_net.unwrap_or(subnet.net));
    view.gateway.get_or_insert(subnet.gateway);
    view
}

fn as_requested(request: &IpamConfig, subnet: IpNet) -> SubnetView {
    let auxiliary_addresses = request
        .auxiliary_addresses
        .iter()
        .filter_map(|(name, addr)| Some((name.clone(), addr.parse().ok()?)))
        .collect();

    SubnetView {
        subnet,
        ip_range: request.ip_range.parse().ok(),
        gateway: request.gateway.parse().ok(),
        auxiliary_addresses,
    }
}

fn allocated(subnet: &Subnet) -> SubnetView {
    SubnetView {
        subnet: subnet.net,
        ip_range: subnet.range,
        gateway: Some(subnet.gateway),
        auxiliary_addresses: BTreeMap::new(),
    }
}

fn has_v4(subnets: &[Subnet]) -> bool {
    subnets.iter().any(|subnet| subnet.net.addr().is_ipv4())
}

fn has_v6(subnets: &[Subnet]) -> bool {
    subnets.iter().any(|subnet| subnet.net.addr().is_ipv6())
}
