//! What to attach, and how.

use std::{net::IpAddr, path::PathBuf};

use overlay_core::MacAddr;
use overlay_dataplane::AccessPolicy;
use serde::{Deserialize, Serialize};
use swarm_state::{
    AttachRequest, RequestError, RequestErrorKind, TaskId,
    spec::{Labels, parse_access, set_access},
};

use super::Protocol;

/// The argument of [`Node::attach`](crate::Node::attach): one workload in one network.
///
/// ```
/// use swarm_node::{AttachOptions, HostPort};
///
/// let db = AttachOptions::namespace("db", "/run/netns/db", "app")
///     .alias("postgres")
///     .address("10.0.1.50".parse()?)
///     .host_port(HostPort::tcp(5432, 5432));
/// let vm = AttachOptions::tap("web-2", "tap0", "app").member_of("web");
/// # Ok::<(), std::net::AddrParseError>(())
/// ```
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
#[non_exhaustive]
pub struct AttachOptions {
    /// Its DNS name on all nodes: letters, digits, `-`, `_` and `.`. Several attachments may have
    /// the same name, but not that of a service which they do not join.
    pub name: String,
    /// What gets the interface.
    pub device: Device,
    /// The absolute path of the network namespace that contains the TAP device; `None` means the
    /// node's own. The device counts as gone when this path no longer leads to that namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tap_namespace: Option<PathBuf>,
    /// Name or id of an attachable network.
    pub network: String,
    /// Identifies the workload on this node, in at most 256 bytes; `None` means `name`. An owner
    /// has at most one attachment in each network, and gets its former addresses again if they are
    /// free.
    #[serde(default)]
    pub owner: Option<String>,
    /// The name of the interface in a namespace; `None` means the first free one of `eth0`, `eth1`,
    /// … The namespace also gets `gw0`, which leads to networks outside of the swarm.
    #[serde(default)]
    pub interface: Option<String>,
    /// Further DNS names; at most 64.
    #[serde(default)]
    pub aliases: Vec<String>,
    /// Whether an alias that belongs to a service is left out, with a warning in the log. Otherwise
    /// the call fails. Set it if the aliases include names that a runtime has made up.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub aliases_are_optional: bool,
    /// Requested addresses, at most one of each IP version. The others are allocated.
    #[serde(default)]
    pub addresses: Vec<IpAddr>,
    /// The requested MAC address; `None` means 02:42 and the IPv4 address.
    #[serde(default)]
    pub mac: Option<MacAddr>,
    /// Name or id of the service that it joins. The service must be in the network and accept
    /// attachments, as those of [`Node::ensure_service`](crate::Node::ensure_service) do.
    #[serde(default)]
    pub service: Option<String>,
    /// Ports that are open on this node only. Attachments of one namespace may have the same ones,
    /// which then stay open until the last of them is detached.
    #[serde(default)]
    pub host_ports: Vec<HostPort>,
    /// Whether the caller's runtime holds sockets at the host ports, as Podman does. Otherwise the
    /// node reserves them, and refuses a port that another program uses.
    #[serde(default)]
    pub runtime_holds_ports: bool,
    /// Its DNS servers for names outside of the swarm; empty: those of the node. They can be
    /// anywhere the workload has a route to, including its own networks.
    #[serde(default)]
    pub dns_servers: Vec<IpAddr>,
    /// The DNS servers of other networks that its namespace is in, such as a container engine's
    /// bridge. They are asked first, from inside the namespace, for names that the swarm does not have.
    /// If the list is empty, the node uses the servers that run on this host's end of such bridges.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub namespace_dns_servers: Vec<IpAddr>,
    /// Whether it may send only from its own addresses. `None` means yes for a TAP device and no
    /// for a namespace.
    ///
    /// No workload can use another endpoint's address. Without the guard it can use addresses that
    /// nobody has, as routers and floating addresses require. The guard runs outside the workload,
    /// so it also holds against `CAP_NET_ADMIN`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub guarded: Option<bool>,
    /// Whether it is [ready](crate::Attachment::set_ready) at first. `None` means yes, unless it
    /// joins a service and does not follow its sockets.
    #[serde(default)]
    pub ready: Option<bool>,
    /// Whether a ready member receives connections only while it listens; see
    /// [`follow_sockets`](Self::follow_sockets). Not for TAP devices.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub follows_sockets: bool,

    /// Who may connect to it and to its host ports, and where it may connect. Services are named in
    /// full, with the prefix of their stack. A member of a service has that service's policy instead.
    #[serde(default, skip_serializing_if = "AccessPolicy::is_open")]
    pub access: AccessPolicy,
}

/// The thing that is attached. When it is gone, its attachments are removed within 2 s.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub enum Device {
    /// The absolute path of a network namespace, such as `/run/netns/web` or `/proc/1234/ns/net`.
    /// The namespace counts as gone when this path no longer leads to it.
    Namespace(PathBuf),
    /// The name of a virtual machine's TAP device, in the node's own network namespace or in
    /// [`tap_namespace`](field@AttachOptions::tap_namespace).
    Tap(String),
}

/// A port of this node that leads to an attachment. The workload sees the client's address.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
#[non_exhaustive]
pub struct HostPort {
    /// The transport protocol.
    #[serde(default)]
    pub protocol: Protocol,
    /// The port on the node, from 1. One namespace can have it, whatever its `host_addr` is.
    pub host_port: u16,
    /// The port in the workload, from 1.
    pub target_port: u16,
    /// The node's address at which it is open; `None`, `0.0.0.0` and `::` mean all.
    #[serde(default)]
    pub host_addr: Option<IpAddr>,
}

impl AttachOptions {
    /// Attaches the network namespace at `path`, such as that of a container.
    pub fn namespace(
        name: impl Into<String>,
        path: impl Into<PathBuf>,
        network: impl AsRef<str>,
    ) -> Self {
        Self::new(name, Device::Namespace(path.into()), network)
    }

    /// Attaches the virtual machine behind a TAP device. Configure its guest with the
    /// [`AttachmentStatus`](crate::attachment::AttachmentStatus).
    pub fn tap(name: impl Into<String>, tap: impl Into<String>, network: impl AsRef<str>) -> Self {
        Self::new(name, Device::Tap(tap.into()), network)
    }

    /// Attaches either kind of device.
    pub fn new(name: impl Into<String>, device: Device, network: impl AsRef<str>) -> Self {
        Self {
            name: name.into(),
            device,
            tap_namespace: None,
            network: network.as_ref().to_owned(),
            owner: None,
            interface: None,
            aliases: Vec::new(),
            aliases_are_optional: false,
            addresses: Vec::new(),
            mac: None,
            service: None,
            host_ports: Vec::new(),
            runtime_holds_ports: false,
            guarded: None,
            dns_servers: Vec::new(),
            namespace_dns_servers: Vec::new(),
            ready: None,
            follows_sockets: false,
            access: AccessPolicy::default(),
        }
    }

    /// Looks for the TAP device in the network namespace at `path`, such as the one that Firecracker's
    /// jailer gets with `--netns`. That namespace needs no other connection.
    #[must_use]
    pub fn tap_namespace(mut self, path: impl Into<PathBuf>) -> Self {
        self.tap_namespace = Some(path.into());
        self
    }

    /// Joins a service. Call [`set_ready`](crate::Attachment::set_ready) when the workload can
    /// serve it.
    #[must_use]
    pub fn member_of(mut self, service: impl AsRef<str>) -> Self {
        self.service = Some(service.as_ref().to_owned());
        self
    }

    /// Lets the node decide when a member without a health check can serve: it receives connections
    /// while its namespace listens on the ports that the other members have. If no member listens,
    /// all receive them. Its own names resolve either way, and a drain still takes it out.
    #[must_use]
    pub const fn follow_sockets(mut self) -> Self {
        self.follows_sockets = true;
        self
    }

    /// Adds a DNS name.
    #[must_use]
    pub fn alias(mut self, alias: impl Into<String>) -> Self {
        self.aliases.push(alias.into());
        self
    }

    /// Requests an address.
    #[must_use]
    pub fn address(mut self, address: IpAddr) -> Self {
        self.addresses.push(address);
        self
    }

    /// Opens a port on this node.
    #[must_use]
    pub fn host_port(mut self, port: HostPort) -> Self {
        self.host_ports.push(port);
        self
    }

    /// Turns the [guard](field@Self::guarded) on for a workload that is not trusted, or off for a virtual
    /// machine that routes for others.
    #[must_use]
    pub const fn guarded(mut self, is_guarded: bool) -> Self {
        self.guarded = Some(is_guarded);
        self
    }

    /// Sets its [policy](field@Self::access).
    #[must_use]
    pub fn access(mut self, policy: AccessPolicy) -> Self {
        self.access = policy;
        self
    }

    /// Checks the policy in the form in which it is saved for the next daemon.
    pub(crate) fn check_access(&self) -> Result<(), RequestError> {
        let invalid = |text: String| RequestError::new(RequestErrorKind::InvalidArgument, text);
        if self.service.is_some() && !self.access.is_open() {
            let text =
                "a member has the access policy of its service, and cannot have one of its own";
            return Err(invalid(text.to_owned()));
        }

        let mut labels = Labels::new();
        set_access(&mut labels, &self.access);
        parse_access(&labels)
            .map(drop)
            .map_err(|error| invalid(error.to_string()))
    }

    /// The part of the options that the managers decide about.
    pub(crate) fn to_request(&self, id: TaskId) -> AttachRequest {
        AttachRequest {
            id,
            network: self.network.clone(),
            owner: self.owner_or_name().to_owned(),
            name: self.name.clone(),
            aliases: self.aliases.clone(),
            aliases_are_optional: self.aliases_are_optional,
            addresses: self.addresses.clone(),
            mac: self.mac,
            service: self.service.clone(),
            replaces: None,
            is_running: false,
        }
    }

    /// Whether this is the router of an [exposed](crate::Node::expose) network.
    pub(crate) fn is_for_host(&self) -> bool {
        self.owner_or_name() == AttachRequest::HOST_OWNER
    }

    pub(crate) fn owner_or_name(&self) -> &str {
        self.owner.as_ref().unwrap_or(&self.name)
    }

    pub(crate) fn is_ready_at_first(&self) -> bool {
        self.ready
            .unwrap_or(self.service.is_none() || self.follows_sockets)
    }
}

impl HostPort {
    /// A port on all addresses of the node.
    #[must_use]
    pub const fn new(protocol: Protocol, host_port: u16, target_port: u16) -> Self {
        Self {
            protocol,
            host_port,
            target_port,
            host_addr: None,
        }
    }

    /// A TCP port on all addresses of the node.
    #[must_use]
    pub const fn tcp(host_port: u16, target_port: u16) -> Self {
        Self::new(Protocol::Tcp, host_port, target_port)
    }

    /// A UDP port on all addresses of the node.
    #[must_use]
    pub const fn udp(host_port: u16, target_port: u16) -> Self {
        Self::new(Protocol::Udp, host_port, target_port)
    }
}
