//! Services whose members are attachments.

use std::net::IpAddr;

use overlay_dataplane::{AccessPolicy, ServicePolicy};
use serde::{Deserialize, Serialize};
use swarm_state::{
    State, object,
    spec::{FixedAddresses, LbPolicy, NetworkTarget, PortConfig, ServiceSpec, set_access},
};

use super::{Id, Protocol};

/// The argument of [`Node::ensure_service`](crate::Node::ensure_service).
///
/// ```
/// use swarm_node::{AccessPolicy, ServiceOptions};
///
/// let web = ServiceOptions::new("web", "app").publish_tcp(8080, 80);
/// let db = ServiceOptions::new("db", "app")
///     .virtual_ip("10.0.1.50".parse()?)
///     .access(AccessPolicy::default().allow_from("web:5432/tcp".parse()?));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
#[non_exhaustive]
pub struct ServiceOptions {
    /// Its DNS name, unique in the swarm: at most 63 letters, digits, `-` and `_`.
    pub name: String,
    /// Name or id of the attachable network in which it has its VIP and its members.
    pub network: String,
    /// Ports that are open on every node.
    #[serde(default)]
    pub ports: Vec<ServicePort>,

    /// Who may connect to its members, and where they may connect. With `None`, an existing service
    /// keeps its policy, so that a caller who does not know about one cannot remove it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access: Option<AccessPolicy>,

    /// How connections are distributed among its members. With `None`, an existing service keeps that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub balancing: Option<ServicePolicy>,

    /// Its VIPs, at most one of each IP version. The others are allocated.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub virtual_ips: Vec<IpAddr>,
}

/// A port that is open on every node. The members see the client's address.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
#[non_exhaustive]
pub struct ServicePort {
    /// The transport protocol.
    #[serde(default)]
    pub protocol: Protocol,
    /// The port on the nodes. With 0, the swarm selects one from 30000.
    pub published_port: u16,
    /// The port in the members.
    pub target_port: u16,
}

/// A service that accepts attachments. It can be passed wherever the name of one is expected.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "PascalCase")]
#[non_exhaustive]
pub struct Service {
    /// Its id.
    pub id: Id,
    /// Its name.
    pub name: String,
    /// The names of its networks.
    pub networks: Vec<String>,
    /// Its VIPs in these networks.
    pub virtual_ips: Vec<IpAddr>,
    /// Its published ports, with the numbers that the swarm has selected.
    pub ports: Vec<ServicePort>,
    /// The attachments on all nodes that have joined it, whether or not they are ready.
    pub members: Vec<Member>,

    /// Its access policy.
    #[serde(default, skip_serializing_if = "is_default")]
    pub access: AccessPolicy,

    /// How connections are distributed among its members.
    #[serde(default, skip_serializing_if = "is_default")]
    pub balancing: ServicePolicy,
}

/// A workload in a service.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "PascalCase")]
#[non_exhaustive]
pub struct Member {
    /// The name of the service.
    pub service: String,
    /// The id of the attachment or task.
    pub id: Id,
    /// Its DNS name.
    pub name: String,
    /// The id of its node.
    pub node: Id,
    /// Why it receives no connections of the service, such as "its node is down"; `None` if it does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<String>,
}

impl ServiceOptions {
    /// A service with a name and a VIP in this network.
    pub fn new(name: impl Into<String>, network: impl AsRef<str>) -> Self {
        Self {
            name: name.into(),
            network: network.as_ref().to_owned(),
            ports: Vec::new(),
            access: None,
            balancing: None,
            virtual_ips: Vec::new(),
        }
    }

    /// Opens a TCP port on every node.
    #[must_use]
    pub fn publish_tcp(self, published_port: u16, target_port: u16) -> Self {
        self.publish(Protocol::Tcp, published_port, target_port)
    }

    /// Opens a UDP port on every node.
    #[must_use]
    pub fn publish_udp(self, published_port: u16, target_port: u16) -> Self {
        self.publish(Protocol::Udp, published_port, target_port)
    }

    /// Sets its [policy](field@Self::access).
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

    fn publish(mut self, protocol: Protocol, published_port: u16, target_port: u16) -> Self {
        self.ports.push(ServicePort {
            protocol,
            published_port,
            target_port,
        });
        self
    }

    pub(crate) fn to_spec(&self) -> ServiceSpec {
        let mut spec = ServiceSpec::without_tasks(&self.name);
        spec.task_template.networks.push(NetworkTarget {
            target: self.network.clone(),
            ..NetworkTarget::default()
        });
        self.apply_to(&mut spec);
        spec
    }

    pub(crate) fn apply_to(&self, spec: &mut ServiceSpec) {
        let ports = self.ports.iter().map(|port| PortConfig {
            protocol: Some(port.protocol.to_spec()),
            published_port: port.published_port,
            target_port: port.target_port,
            ..PortConfig::default()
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

    /// Whether the service needs no change.
    pub(crate) fn are_met_by(&self, service: &Service) -> bool {
        self.has_ports_of(service)
            && self.access.as_ref().is_none_or(|it| *it == service.access)
            && self.balancing.is_none_or(|it| it == service.balancing)
            && self
                .virtual_ips
                .iter()
                .all(|it| service.virtual_ips.contains(it))
    }

    /// Whether the service has exactly these ports.
    fn has_ports_of(&self, service: &Service) -> bool {
        // Each existing port may fulfil only one wish, and a wish for a certain number has priority.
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
    fn fulfils(self, wanted: Self) -> bool {
        self.protocol == wanted.protocol
            && self.target_port == wanted.target_port
            && [0, self.published_port].contains(&wanted.published_port)
    }
}

impl Service {
    pub(crate) fn new(state: &State, service: &object::Service) -> Self {
        let targets = service.spec.task_networks().iter();
        let networks = targets.filter_map(|it| state.network(it.target.parse().ok()?));

        // The VIP in the ingress network is only reserved.
        let ingress = state.ingress().map(|ingress| ingress.id);
        let vips = service
            .endpoint
            .virtual_ips
            .iter()
            .filter(|vip| Some(vip.network) != ingress);

        let ports = service.endpoint.ports.iter().map(|port| ServicePort {
            protocol: Protocol::from_spec(port.protocol()),
            published_port: port.published_port,
            target_port: port.target_port,
        });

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
            networks: networks.map(|it| it.spec.name.clone()).collect(),
            virtual_ips: vips.map(|vip| vip.addr.addr()).collect(),
            ports: ports.collect(),
            members: members.collect(),
            access: service.spec.access(),
            balancing: LbPolicy::of_service(&service.spec)
                .unwrap_or_default()
                .into(),
        }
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
