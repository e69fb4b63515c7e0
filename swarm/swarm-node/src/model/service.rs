//! Services whose members are attachments.

use std::net::IpAddr;

use overlay_dataplane::{AccessPolicy, Protocol, ServicePolicy};
use serde::{Deserialize, Serialize};
use swarm_state::spec::{
    FixedAddresses, LbPolicy, NetworkTarget, PortConfig, ServiceSpec, set_access,
};
use swarm_state::{AssignedService, Assignment, State, object};

use super::{Id, Network, host_port::default_protocol};

/// Options for [`Node::ensure_service`](crate::Node::ensure_service).
///
/// ```
/// use swarm_node::{AccessPolicy, ServiceOptions};
///
/// let web = ServiceOptions::new("web", "app").publish_tcp(8080, 80);
/// let cache = ServiceOptions::new("cache", "app").network("internal");
/// let db = ServiceOptions::new("db", "app")
///     .virtual_ip("10.0.1.50".parse()?)
///     .access(AccessPolicy::default().allow_from("web:5432/tcp".parse()?));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
#[non_exhaustive]
pub struct ServiceOptions {
    /// The service's DNS name, which must be unique in the swarm: at most 63 letters, digits, `-` and `_`.
    pub name: String,
    /// The names or ids of the service's networks, in any order. There must be at least one. The service has
    /// its name and a VIP in each, and they cannot be changed once it exists.
    pub networks: Vec<String>,
    /// Ports to publish on every node.
    #[serde(default)]
    pub ports: Vec<ServicePort>,

    /// Controls who may connect to the members, and where they may connect to. `None` leaves an existing
    /// service's policy unchanged, so a caller that is unaware of policies cannot remove one by accident.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access: Option<AccessPolicy>,

    /// The load-balancing policy. `None` leaves an existing service's policy unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub balancing: Option<ServicePolicy>,

    /// Static VIPs, at most one per network and IP version. Any that are missing are allocated automatically.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub virtual_ips: Vec<IpAddr>,
}

/// A port that is published on every node. Members see the client's original address.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
#[non_exhaustive]
pub struct ServicePort {
    /// The transport protocol.
    #[serde(default = "default_protocol")]
    pub protocol: Protocol,
    /// The port on the nodes, or 0 to have the swarm pick one, starting at 30000.
    pub published_port: u16,
    /// The port that the members listen on.
    pub target_port: u16,
}

/// A service that accepts attachments. Options take it in place of its name.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "PascalCase")]
#[non_exhaustive]
pub struct Service {
    /// The service's id.
    pub id: Id,
    /// The service's name.
    pub name: String,
    /// The names of the networks that the service is in.
    pub networks: Vec<String>,
    /// The service's VIPs, in the order of those networks. A network with IPv4 and IPv6 has two.
    pub virtual_ips: Vec<IpAddr>,
    /// The published ports, with automatically assigned numbers filled in.
    pub ports: Vec<ServicePort>,
    /// The service's attachments on all nodes, whether or not they are ready.
    pub members: Vec<Member>,

    /// The access policy in effect.
    #[serde(default, skip_serializing_if = "is_default")]
    pub access: AccessPolicy,

    /// The load-balancing policy in effect.
    #[serde(default, skip_serializing_if = "is_default")]
    pub balancing: ServicePolicy,
}

/// A workload in a service. A workload that has joined it in two networks is two members with different ids, and
/// the [`Workload`](super::Workload) with the same id names the network of each.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "PascalCase")]
#[non_exhaustive]
pub struct Member {
    /// The name of the service.
    pub service: String,
    /// The id of the attachment or task.
    pub id: Id,
    /// The workload's DNS name.
    pub name: String,
    /// The node that the workload runs on.
    pub node: Id,
    /// The reason the member is out of rotation, such as "its node is down". `None` if it receives connections.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<String>,
}

impl ServiceOptions {
    /// Creates options for a service with a VIP in `network`.
    pub fn new(name: impl Into<String>, network: impl AsRef<str>) -> Self {
        Self {
            name: name.into(),
            networks: vec![network.as_ref().to_owned()],
            ports: Vec::new(),
            access: None,
            balancing: None,
            virtual_ips: Vec::new(),
        }
    }

    /// Adds a network, in which the service gets another VIP.
    ///
    /// Each VIP leads to the members in its own network. A namespace that should serve in both is therefore
    /// attached to both, each time as a [member](crate::AttachOptions::member_of).
    ///
    /// ```no_run
    /// # use swarm_node::{AttachOptions, Error, Node, ServiceOptions};
    /// # async fn example(node: Node) -> Result<(), Error> {
    /// let options = ServiceOptions::new("cache", "app").network("internal");
    /// let cache = node.ensure_service(options).await?;
    ///
    /// for network in &cache.networks {
    ///     let options = AttachOptions::namespace("cache-1", "/run/netns/cache-1", network);
    ///     node.attach(options.member_of(&cache).follow_sockets()).await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn network(mut self, network: impl AsRef<str>) -> Self {
        self.networks.push(network.as_ref().to_owned());
        self
    }

    /// Publishes a TCP port on every node.
    #[must_use]
    pub fn publish_tcp(self, published_port: u16, target_port: u16) -> Self {
        self.publish(Protocol::Tcp, published_port, target_port)
    }

    /// Publishes a UDP port on every node.
    #[must_use]
    pub fn publish_udp(self, published_port: u16, target_port: u16) -> Self {
        self.publish(Protocol::Udp, published_port, target_port)
    }

    /// Sets the [access policy](field@Self::access).
    #[must_use]
    pub fn access(mut self, policy: AccessPolicy) -> Self {
        self.access = Some(policy);
        self
    }

    /// Sets how connections are distributed, such as [`ServicePolicy::PreferLocal`].
    #[must_use]
    pub const fn balancing(mut self, policy: ServicePolicy) -> Self {
        self.balancing = Some(policy);
        self
    }

    /// Requests a VIP.
    #[must_use]
    pub fn virtual_ip(mut self, address: IpAddr) -> Self {
        self.virtual_ips.push(address);
        self
    }

    /// Publishes a port of any protocol on every node.
    #[must_use]
    pub fn publish(mut self, protocol: Protocol, published_port: u16, target_port: u16) -> Self {
        self.ports.push(ServicePort {
            protocol,
            published_port,
            target_port,
        });
        self
    }

    pub(crate) fn to_spec(&self) -> ServiceSpec {
        let mut spec = ServiceSpec::without_tasks(&self.name);
        let networks = self.networks.iter().cloned().map(NetworkTarget::new);
        spec.task_template.networks = networks.collect();
        self.apply_to(&mut spec);
        spec
    }

    pub(crate) fn apply_to(&self, spec: &mut ServiceSpec) {
        let ports = self.ports.iter().map(|port| {
            let mut port_config = PortConfig::default();
            port_config.protocol = Some(port.protocol.into());
            port_config.published_port = port.published_port;
            port_config.target_port = port.target_port;
            port_config
        });
        spec.endpoint_spec.get_or_insert_default().ports = ports.collect();

        if let Some(policy) = &self.access {
            set_access(&mut spec.labels, policy);
        }
        if let Some(policy) = self.balancing {
            spec.labels.insert(
                LbPolicy::LABEL.to_owned(),
                LbPolicy::from(policy).to_string(),
            );
        }
        if !self.virtual_ips.is_empty() {
            let addresses: Vec<String> = self.virtual_ips.iter().map(ToString::to_string).collect();
            spec.labels.insert(
                FixedAddresses::VIRTUAL_IP_LABEL.to_owned(),
                addresses.join(","),
            );
        }
    }

    /// Whether the service needs no change, apart from its [networks](Service::has_networks).
    pub(crate) fn are_met_by(&self, service: &Service) -> bool {
        self.has_ports_of(service)
            && self
                .access
                .as_ref()
                .is_none_or(|access| *access == service.access)
            && self
                .balancing
                .is_none_or(|balancing| balancing == service.balancing)
            && self
                .virtual_ips
                .iter()
                .all(|ip| service.virtual_ips.contains(ip))
    }

    /// Whether the service has exactly these ports.
    fn has_ports_of(&self, service: &Service) -> bool {
        // Each existing port can satisfy only one request. Match explicit port numbers first, so that a
        // request for "any port" doesn't take one of theirs.
        let mut wanted = self.ports.clone();
        wanted.sort_by_key(|port| port.published_port == 0);

        let mut unmatched = service.ports.clone();
        for wanted in wanted {
            let Some(index) = unmatched.iter().position(|port| port.fulfils(wanted)) else {
                return false;
            };
            unmatched.swap_remove(index);
        }
        unmatched.is_empty()
    }
}

impl ServicePort {
    fn new(port: &PortConfig) -> Self {
        Self {
            protocol: port.protocol().into(),
            published_port: port.published_port,
            target_port: port.target_port,
        }
    }

    fn fulfils(self, wanted: Self) -> bool {
        self.protocol == wanted.protocol
            && self.target_port == wanted.target_port
            && [0, self.published_port].contains(&wanted.published_port)
    }
}

impl Service {
    pub(crate) fn new(state: &State, service: &object::Service) -> Self {
        let networks = service
            .spec
            .task_networks()
            .iter()
            .filter_map(|network| state.network(network.target.parse().ok()?));

        // The ingress VIP is allocated but never used, so leave it out.
        let ingress = state.ingress().map(|ingress| ingress.id);
        let vips = service
            .endpoint
            .virtual_ips
            .iter()
            .filter(|vip| Some(vip.network) != ingress);

        let ports = service.endpoint.ports.iter().map(ServicePort::new);

        let members = state.members_of(service).map(|attachment| Member {
            service: service.spec.name.clone(),
            id: Id(attachment.id.into()),
            name: attachment.name.clone(),
            node: Id(attachment.node_id.into()),
            obstacle: state.member_obstacle(attachment).map(str::to_owned),
        });

        Self {
            id: Id(service.id.into()),
            name: service.spec.name.clone(),
            networks: networks.map(|network| network.spec.name.clone()).collect(),
            virtual_ips: vips.map(|vip| vip.addr.addr()).collect(),
            ports: ports.collect(),
            members: members.collect(),
            access: service.spec.access(),
            balancing: LbPolicy::of_service(&service.spec)
                .unwrap_or_default()
                .into(),
        }
    }

    /// Whether the service is in the networks with these names, and in no others.
    pub(crate) fn has_networks(&self, names: &[String]) -> bool {
        let mut own = self.networks.clone();
        let mut wanted = names.to_vec();
        own.sort();
        wanted.sort();
        own == wanted
    }

    /// Describes a service of an assignment, without its members.
    ///
    /// The assignment has all of the service's VIPs, but names only the node's own networks, so the names come
    /// from `known`. Returns `None` if one of the networks is missing there.
    pub(crate) fn of_assigned(
        assignment: &Assignment,
        service: &AssignedService,
        known: &[Network],
    ) -> Option<Self> {
        let ingress = assignment.networks.iter().find(|network| network.ingress);
        let ingress = ingress.map(|ingress| ingress.id);
        let vips = service
            .virtual_ips
            .iter()
            .filter(|vip| Some(vip.network) != ingress);

        // A service that uses DNS round robin has no VIPs, and shows its networks only by its aliases.
        let ids = vips.clone().map(|vip| vip.network);
        let mut networks = Vec::new();
        for id in ids.chain(service.aliases.keys().copied()) {
            let network = known.iter().find(|network| network.id == Id(id.into()))?;
            if !networks.contains(&network.name) {
                networks.push(network.name.clone());
            }
        }

        Some(Self {
            id: Id(service.id.into()),
            name: service.name.clone(),
            networks,
            virtual_ips: vips.map(|vip| vip.addr.addr()).collect(),
            ports: service.ports.iter().map(ServicePort::new).collect(),
            members: Vec::new(),
            access: service.access.clone(),
            balancing: service.lb_policy.into(),
        })
    }
}

impl AsRef<str> for Service {
    fn as_ref(&self) -> &str {
        &self.name
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
