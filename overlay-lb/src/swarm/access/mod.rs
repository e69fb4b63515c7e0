//! Access policies: who may connect to a service, and where it may connect.

mod allow_list;
mod client;
mod internet;
mod syntax;

use alloc::string::String;

use ipnet::IpNet;

pub use allow_list::{AllowList, Permission, PortRange};
pub use client::PolicyClient;
pub use syntax::AllowListError;

/// Restricts the connections of a service or workload. The default allows everything.
///
/// Each of the three lists governs one kind of traffic, and once a list is set, anything not on it
/// is denied. Replies, ICMP errors for allowed connections, the swarm's DNS server and processes on
/// the workload's own host are always allowed.
///
/// ```
/// use overlay_lb::{Protocol, swarm::AccessPolicy};
///
/// let db = AccessPolicy::default()
///     .allow_from("api:5432/tcp, backup".parse()?)
///     .allow_to("none".parse()?);
///
/// let clients = db.allow_from.unwrap();
/// assert!(clients.allows_service("api", Protocol::Tcp, 5432));
/// assert!(!clients.allows_service("api", Protocol::Tcp, 22));
/// # Ok::<(), overlay_lb::swarm::AllowListError>(())
/// ```
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(default, deny_unknown_fields))]
#[non_exhaustive]
pub struct AccessPolicy {
    /// The services that may connect, and to which of the server's listening ports. This applies
    /// even when they come in through a published port. Replicas of the same service can always
    /// reach each other, and a listed service may also send ICMP.
    pub allow_from: Option<AllowList<String>>,

    /// The destinations outside the overlay networks that may be contacted. The hosts' own
    /// addresses are considered outside.
    pub allow_to: Option<AllowList<IpNet>>,

    /// The external clients that may use the published ports, identified by their published
    /// numbers. Workloads are not external clients and need to be in `allow_from` instead.
    pub publish_from: Option<AllowList<IpNet>>,

    /// Whether to merely count violations instead of blocking them.
    pub is_audit: bool,
}

impl AccessPolicy {
    /// A policy that denies everything.
    #[must_use]
    pub fn closed() -> Self {
        Self::default()
            .allow_from(AllowList::default())
            .allow_to(AllowList::default())
            .publish_from(AllowList::default())
    }

    /// Sets [`allow_from`](field@Self::allow_from).
    #[must_use]
    pub fn allow_from(mut self, services: AllowList<String>) -> Self {
        self.allow_from = Some(services);
        self
    }

    /// Sets [`allow_to`](field@Self::allow_to).
    #[must_use]
    pub fn allow_to(mut self, destinations: AllowList<IpNet>) -> Self {
        self.allow_to = Some(destinations);
        self
    }

    /// Sets [`publish_from`](field@Self::publish_from).
    #[must_use]
    pub fn publish_from(mut self, clients: AllowList<IpNet>) -> Self {
        self.publish_from = Some(clients);
        self
    }

    /// Switches to audit mode, which counts violations without blocking them.
    #[must_use]
    pub const fn audit(mut self) -> Self {
        self.is_audit = true;
        self
    }

    /// Whether the policy imposes no restrictions.
    #[must_use]
    pub const fn is_open(&self) -> bool {
        self.allow_to.is_none() && !self.restricts_published_ports()
    }

    /// Whether some clients may not use the published ports.
    #[must_use]
    pub const fn restricts_published_ports(&self) -> bool {
        self.allow_from.is_some() || self.publish_from.is_some()
    }
}

/// One of the three lists of an [`AccessPolicy`].
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "kebab-case"))]
pub enum AccessRule {
    /// [`AccessPolicy::allow_from`](field@AccessPolicy::allow_from).
    AllowFrom,
    /// [`AccessPolicy::allow_to`](field@AccessPolicy::allow_to).
    AllowTo,
    /// [`AccessPolicy::publish_from`](field@AccessPolicy::publish_from).
    PublishFrom,
}

impl AccessRule {
    /// All three.
    pub const ALL: [Self; 3] = [Self::AllowFrom, Self::AllowTo, Self::PublishFrom];

    /// The key of the service label that holds this list.
    #[must_use]
    pub const fn label(self) -> &'static str {
        match self {
            Self::AllowFrom => "allow-from",
            Self::AllowTo => "allow-to",
            Self::PublishFrom => "publish-from",
        }
    }
}
