//! Access policies: who may connect to a service, and where it may connect.

mod allow_list;
mod syntax;

use alloc::string::String;

use ipnet::IpNet;

pub use allow_list::{AllowList, Permission, PortRange};
pub use syntax::AllowListError;

/// Limits the connections of a service or a workload. The default limits nothing.
///
/// Each of the three lists covers one way in or out. Where there is a list, everything that it does
/// not name is denied. Replies, the ICMP errors of allowed connections, the swarm's DNS server and
/// the processes of the workload's own host always pass.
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
    /// The names of the services whose workloads may connect, with the ports on which the server
    /// listens. It also applies to workloads that use a published port. The members of one service
    /// always reach each other, and a listed service may also send ICMP.
    pub allow_from: Option<AllowList<String>>,

    /// The destinations outside the overlay networks to which it may connect. The addresses of
    /// the hosts are among those.
    pub allow_to: Option<AllowList<IpNet>>,

    /// The outside clients that may use its published ports, by the published numbers. Workloads
    /// are not outside clients: they then need to be in `allow_from`.
    pub publish_from: Option<AllowList<IpNet>>,

    /// Whether connections that the lists would deny are only counted.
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

    /// Counts what the policy would deny, but lets it pass.
    #[must_use]
    pub const fn audit(mut self) -> Self {
        self.is_audit = true;
        self
    }

    /// Whether it has no list.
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
