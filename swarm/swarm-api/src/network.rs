//! Networks and their containers.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use overlay_ipam::Subnet;
use swarm_state::object::{AttachmentGrant, EngineNetwork, Network, NetworkAttachment, Task};
use swarm_state::spec::{ConfigFrom, IpamConfig, IpamSpec, Labels};
use swarm_state::{AssignedNetwork, Assignment, NetworkId, NodeId, State, Timestamp, api_objects};

use crate::common::{or_empty, sha256_hex};
use crate::ipam::NetworkStatusView;
use crate::node_attachment::node_attachment;
use crate::verbose::NetworkServiceView;

api_objects! {
    /// A network of the swarm or of an engine.
    pub struct NetworkView {
        name: String = "Name" or Zero,
        id: String = "Id" or Zero,
        created: String = "Created" or Zero,
        scope: String = "Scope" or Zero,
        driver: String = "Driver" or Zero,
        /// Absent before API 1.47.
        enable_ipv4: Option<bool> = "EnableIPv4",
        enable_ipv6: bool = "EnableIPv6" or Zero,
        ipam: IpamSpec = "IPAM" or Zero,
        internal: bool = "Internal" or Zero,
        attachable: bool = "Attachable" or Zero,
        ingress: bool = "Ingress" or Zero,
        config_from: ConfigFrom = "ConfigFrom" or Zero,
        config_only: bool = "ConfigOnly" or Zero,
        /// This node's endpoints; `None` in lists.
        containers: Option<BTreeMap<String, ContainerView>> = "Containers" or Null,
        options: Labels = "Options" or Zero,
        labels: Labels = "Labels" or Zero,
        peers: Vec<PeerView> = "Peers",
        services: Option<BTreeMap<String, NetworkServiceView>> = "Services",
        /// `None` in lists, and on workers.
        status: Option<NetworkStatusView> = "Status",
    }

    /// An endpoint on this node.
    pub struct ContainerView {
        name: String = "Name" or Zero,
        endpoint_id: String = "EndpointID" or Zero,
        mac_address: String = "MacAddress" or Zero,
        ipv4_address: String = "IPv4Address" or Zero,
        ipv6_address: String = "IPv6Address" or Zero,
    }

    /// A node that takes part in the network.
    pub struct PeerView {
        name: String = "Name" or Zero,
        ip: String = "IP" or Zero,
    }

    /// The response to creating or changing a network.
    pub struct NetworkResponse {
        /// Only for a new network.
        id: String = "Id",
        /// Describes any correction made to the request, such as clearing host bits.
        warning: String = "Warning" or Zero,
    }

    /// The response to `POST /networks/prune`.
    pub struct NetworksPruned {
        networks_deleted: Vec<String> = "NetworksDeleted" or Null,
    }
}

impl NetworkView {
    /// A network of the swarm, from a manager's state.
    pub fn new(network: &Network) -> Self {
        let spec = &network.spec;
        Self {
            name: spec.name.clone(),
            id: network.id.to_string(),
            created: network.meta.created_date().to_string(),
            scope: "swarm".to_owned(),
            driver: spec.driver.clone(),
            enable_ipv4: Some(has_v4(&network.subnets)),
            enable_ipv6: has_v6(&network.subnets),
            ipam: default_ipam(subnets(network)),
            internal: spec.internal,
            attachable: spec.attachable,
            ingress: spec.ingress,
            options: network.driver_options(),
            labels: spec.labels.clone(),
            ..Self::default()
        }
    }

    /// A network of the swarm, from a worker's assignment.
    pub fn assigned(network: &AssignedNetwork) -> Self {
        Self {
            name: network.name.clone(),
            id: network.id.to_string(),
            created: network.created_at.to_string(),
            scope: "swarm".to_owned(),
            driver: "overlay".to_owned(),
            enable_ipv4: Some(has_v4(&network.subnets)),
            enable_ipv6: has_v6(&network.subnets),
            ipam: default_ipam(network.subnets.iter().map(allocated).collect()),
            internal: network.internal,
            attachable: network.attachable,
            ingress: network.ingress,
            options: network.options.clone(),
            labels: network.labels.clone(),
            ..Self::default()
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
            scope: "swarm".to_owned(),
            enable_ipv4: Some(spec.enable_ipv4.unwrap_or(true)),
            enable_ipv6: spec.enable_ipv6.unwrap_or(false),
            ipam: default_ipam(config),
            internal: spec.internal,
            attachable: spec.attachable,
            config_from: ConfigFrom {
                network: spec.config_from().unwrap_or_default().to_owned(),
                ..ConfigFrom::default()
            },
            options: spec.options.clone(),
            labels: spec.labels.clone(),
            ..Self::local(
                &spec.name,
                &spec.driver,
                id.to_string(),
                meta.created_date(),
            )
        }
    }

    /// A network that exists on this node only.
    pub fn local(name: &str, driver: &str, id: String, created: Timestamp) -> Self {
        Self {
            name: name.to_owned(),
            id,
            created: created.to_string(),
            scope: "local".to_owned(),
            driver: driver.to_owned(),
            enable_ipv4: Some(true),
            ipam: default_ipam(Vec::new()),
            containers: Some(BTreeMap::new()),
            ..Self::default()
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

fn default_ipam(config: Vec<IpamConfig>) -> IpamSpec {
    let mut ipam = IpamSpec::default();
    ipam.driver = "default".to_owned();
    ipam.config = config;
    ipam
}

impl ContainerView {
    fn new(name: String, attachment: &NetworkAttachment) -> Self {
        let ipv4 = attachment.addresses.iter().find(|net| net.addr().is_ipv4());
        let ipv6 = attachment.addresses.iter().find(|net| net.addr().is_ipv6());
        let network = attachment.network_id;
        let endpoint_id = sha256_hex(&[name.as_bytes(), network.as_str().as_bytes()]);

        Self {
            endpoint_id,
            mac_address: attachment.mac.to_string(),
            ipv4_address: or_empty(ipv4),
            ipv6_address: or_empty(ipv6),
            name,
            ..Self::default()
        }
    }
}

/// Returns the subnets of a network as the user has requested them, with allocated values where the
/// request has none.
pub(super) fn subnets(network: &Network) -> Vec<IpamConfig> {
    let mut requests = network.spec.subnets().iter();
    let views = network.subnets.iter().map(|subnet| match requests.next() {
        Some(request) => requested(request, subnet),
        None => allocated(subnet),
    });
    views.collect()
}

/// Merges a requested subnet with its allocation. The request has been validated, so only empty fields fail
/// to parse.
fn requested(request: &IpamConfig, subnet: &Subnet) -> IpamConfig {
    // A request such as `0.0.0.0/20` only sets the prefix length.
    let net = request.subnet.parse::<IpNet>().ok();
    let fixed_net = net.filter(|net| !net.network().is_unspecified());

    let mut view = as_requested(request, fixed_net.unwrap_or(subnet.net));
    if view.gateway.is_empty() {
        view.gateway = subnet.gateway.to_string();
    }
    view
}

/// Leaves out what is not an address, because Docker's Go client would fail on the whole response.
fn as_requested(request: &IpamConfig, subnet: IpNet) -> IpamConfig {
    let auxiliary_addresses = request
        .auxiliary_addresses
        .iter()
        .filter_map(|(name, addr)| Some((name.clone(), addr.parse::<IpAddr>().ok()?.to_string())))
        .collect();

    let mut ipam_config = IpamConfig::default();
    ipam_config.subnet = subnet.to_string();
    ipam_config.ip_range = or_empty(request.ip_range.parse::<IpNet>().ok());
    ipam_config.gateway = or_empty(request.gateway.parse::<IpAddr>().ok());
    ipam_config.auxiliary_addresses = auxiliary_addresses;
    ipam_config
}

fn allocated(subnet: &Subnet) -> IpamConfig {
    let mut ipam_config = IpamConfig::default();
    ipam_config.subnet = subnet.net.to_string();
    ipam_config.ip_range = or_empty(subnet.range);
    ipam_config.gateway = subnet.gateway.to_string();
    ipam_config
}

fn has_v4(subnets: &[Subnet]) -> bool {
    subnets.iter().any(|subnet| subnet.net.addr().is_ipv4())
}

pub(super) fn has_v6(subnets: &[Subnet]) -> bool {
    subnets.iter().any(|subnet| subnet.net.addr().is_ipv6())
}
