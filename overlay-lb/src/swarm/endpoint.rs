use alloc::{string::String, vec::Vec};
use core::net::IpAddr;

use super::ServicePolicy;
use crate::Protocol;

/// A task's presence on one network.
///
/// ```
/// use overlay_lb::{Protocol, swarm::{Endpoint, NamedPort, Phase, PublishedPort}};
///
/// let mut web = Endpoint::new("t1", "node-1", Phase::Ready);
/// web.service_id = "s1".into();
/// web.service_name = "web".into();
/// web.container_name = "web.1.t1".into();
/// web.addresses = vec!["10.0.1.3".parse()?];
/// web.vips = vec!["10.0.1.2".parse()?];
/// web.ports = vec![PublishedPort::new(Protocol::Tcp, 8080, 80)];
/// web.named_ports = vec![NamedPort::new("http", Protocol::Tcp, 80)]; // _http._tcp.web
/// assert!(web.takes_new_flows());
/// # Ok::<(), std::net::AddrParseError>(())
/// ```
#[derive(Clone, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Endpoint {
    /// Id of the task, unique in the cluster.
    pub id: String,
    /// The id of the task's service, or empty for a standalone container.
    pub service_id: String,
    /// The name of the task's service, or empty for a standalone container.
    pub service_name: String,
    /// The stack that the service belongs to.
    pub stack: Option<String>,
    /// Name of the task: service, slot and id, as in `web.1.x7k…`.
    pub container_name: String,
    /// The node that runs the task.
    pub node: String,
    /// The task's addresses on this network.
    pub addresses: Vec<IpAddr>,
    /// The service's virtual IPs on this network; none if its name resolves to the tasks (`dnsrr`).
    pub vips: Vec<IpAddr>,
    /// Additional names for the service on this network.
    pub aliases: Vec<String>,
    /// Additional names for the task itself, such as its hostname. Services, aliases and task names
    /// take precedence over these.
    #[cfg_attr(feature = "serde", serde(default))]
    pub hostnames: Vec<String>,
    /// The service's ports that are published on every node.
    pub ports: Vec<PublishedPort>,
    /// The service's ports that can be looked up with SRV queries.
    pub named_ports: Vec<NamedPort>,
    /// How the service distributes flows. If its tasks disagree, the one with the lowest id wins.
    pub policy: ServicePolicy,
    /// Where the task is in its lifecycle.
    pub phase: Phase,
    /// Whether the service has been removed. Nothing will replace its draining tasks, so they stay
    /// behind its VIPs, and keep every name that no other endpoint has.
    #[cfg_attr(feature = "serde", serde(default))]
    pub is_service_removed: bool,
    /// Whether the task's node may have failed. The task then only serves the names, VIPs and ports
    /// for which no other task is ready.
    #[cfg_attr(feature = "serde", serde(default))]
    pub is_suspected: bool,
}

/// A port that is open on every node, and the port on which the task listens.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct PublishedPort {
    /// The transport protocol.
    pub protocol: Protocol,
    /// The port on the nodes.
    pub published: u16,
    /// The port of the task.
    pub target: u16,
}

/// Identifies a published port among those of a swarm.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct PortKey {
    /// The transport protocol.
    pub protocol: Protocol,
    /// The port on the nodes.
    pub port: u16,
}

/// A named port, for SRV records.
#[derive(Clone, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct NamedPort {
    /// The name, without the leading underscore.
    pub name: String,
    /// The transport protocol.
    pub protocol: Protocol,
    /// The port of the task.
    pub port: u16,
}

/// The lifecycle phases of a task, in order.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "snake_case"))]
pub enum Phase {
    /// The task is running but not yet known to be healthy.
    Starting,
    /// The task is in DNS, but VIPs and published ports do not send it traffic yet. Clustered
    /// applications often have to find their peers before they can serve.
    Discoverable,
    /// The task receives new flows.
    Ready,
    /// The task keeps its existing flows. It only receives new ones through published ports, and
    /// only while no task is ready. See [`Endpoint::is_service_removed`] for an exception.
    Draining,
    /// The task has exited.
    Gone,
}

impl Endpoint {
    /// Creates an endpoint with no names, addresses or ports.
    #[must_use]
    pub fn new(id: impl Into<String>, node: impl Into<String>, phase: Phase) -> Self {
        Self {
            id: id.into(),
            service_id: String::new(),
            service_name: String::new(),
            stack: None,
            container_name: String::new(),
            node: node.into(),
            addresses: Vec::new(),
            vips: Vec::new(),
            aliases: Vec::new(),
            hostnames: Vec::new(),
            ports: Vec::new(),
            named_ports: Vec::new(),
            policy: ServicePolicy::default(),
            phase,
            is_service_removed: false,
            is_suspected: false,
        }
    }

    /// Whether the task is draining, but is all that the clients of its removed service have left.
    pub(super) const fn is_last_resort(&self) -> bool {
        self.is_service_removed && matches!(self.phase, Phase::Draining)
    }

    /// Whether the task receives new flows.
    #[must_use]
    pub fn takes_new_flows(&self) -> bool {
        self.phase == Phase::Ready
    }

    /// Whether DNS answers with the task's own addresses.
    #[must_use]
    pub fn is_discoverable(&self) -> bool {
        matches!(self.phase, Phase::Discoverable | Phase::Ready) || self.is_last_resort()
    }
}

impl PublishedPort {
    /// Publishes the task's port `target` as `published` on every node.
    #[must_use]
    pub const fn new(protocol: Protocol, published: u16, target: u16) -> Self {
        Self {
            protocol,
            published,
            target,
        }
    }

    /// Its protocol and its port on the nodes.
    #[must_use]
    pub const fn key(&self) -> PortKey {
        PortKey::new(self.protocol, self.published)
    }
}

impl PortKey {
    /// Creates a key.
    #[must_use]
    pub const fn new(protocol: Protocol, port: u16) -> Self {
        Self { protocol, port }
    }
}

impl NamedPort {
    /// Creates a port that can be looked up as `_NAME._PROTOCOL.SERVICE`.
    #[must_use]
    pub fn new(name: impl Into<String>, protocol: Protocol, port: u16) -> Self {
        Self {
            name: name.into(),
            protocol,
            port,
        }
    }
}

/// Leaves out the suspected candidates, if a ready one remains.
pub(super) fn avoid_suspects<'v>(
    tasks: &[&'v Endpoint],
    is_candidate: impl Fn(&Endpoint) -> bool,
) -> Vec<&'v Endpoint> {
    let mut candidates = tasks.to_vec();
    candidates.retain(|task| is_candidate(task));

    if candidates
        .iter()
        .any(|task| task.takes_new_flows() && !task.is_suspected)
    {
        candidates.retain(|task| !task.is_suspected);
    }
    candidates
}
