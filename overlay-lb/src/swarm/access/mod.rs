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

    /// A list to try in place of `allow_from`. Violations of it are only counted.
    #[cfg_attr(feature = "serde", serde(skip_serializing_if = "Option::is_none"))]
    pub audit_allow_from: Option<AllowList<String>>,

    /// A list to try in place of `allow_to`. Violations of it are only counted.
    #[cfg_attr(feature = "serde", serde(skip_serializing_if = "Option::is_none"))]
    pub audit_allow_to: Option<AllowList<IpNet>>,

    /// A list to try in place of `publish_from`. Violations of it are only counted.
    #[cfg_attr(feature = "serde", serde(skip_serializing_if = "Option::is_none"))]
    pub audit_publish_from: Option<AllowList<IpNet>>,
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

    /// Audits the three lists of `stricter`, while this policy's own stay in force.
    ///
    /// ```
    /// use overlay_lb::swarm::AccessPolicy;
    ///
    /// let current = AccessPolicy::default().allow_from("api, reports".parse()?);
    /// let stricter = AccessPolicy::default().allow_from("api:5432".parse()?);
    ///
    /// let both = current.clone().with_audit(stricter.clone());
    /// assert_eq!(both.enforced(), current);
    /// assert_eq!(both.audited(), stricter.audit());
    /// # Ok::<(), overlay_lb::swarm::AllowListError>(())
    /// ```
    #[must_use]
    pub fn with_audit(mut self, stricter: Self) -> Self {
        self.audit_allow_from = stricter.allow_from;
        self.audit_allow_to = stricter.allow_to;
        self.audit_publish_from = stricter.publish_from;
        self
    }

    /// Undoes [`with_audit`](Self::with_audit), and returns its two arguments.
    fn split_audit(mut self) -> (Self, Self) {
        let stricter = Self {
            allow_from: self.audit_allow_from.take(),
            allow_to: self.audit_allow_to.take(),
            publish_from: self.audit_publish_from.take(),
            ..Self::default()
        };
        (self, stricter)
    }

    /// The part of the policy that denies connections.
    #[must_use]
    pub fn enforced(&self) -> Self {
        if self.is_audit {
            return Self::default();
        }
        self.clone().split_audit().0
    }

    /// The policy that would result from enforcing everything that is audited, in audit mode. It is open if
    /// nothing is audited.
    #[must_use]
    pub fn audited(&self) -> Self {
        let (current, stricter) = self.clone().split_audit();
        if !current.is_audit && stricter.is_open() {
            return Self::default();
        }

        Self {
            allow_from: stricter.allow_from.or(current.allow_from),
            allow_to: stricter.allow_to.or(current.allow_to),
            publish_from: stricter.publish_from.or(current.publish_from),
            ..Self::default().audit()
        }
    }

    /// Whether the policy has no list, neither enforced nor audited.
    #[must_use]
    pub const fn is_open(&self) -> bool {
        !self.lists_services() && !self.lists_addresses()
    }

    /// Whether it has an enforced or audited `allow_from`.
    #[must_use]
    pub const fn lists_services(&self) -> bool {
        self.allow_from.is_some() || self.audit_allow_from.is_some()
    }

    /// Whether it has an enforced or audited `allow_to` or `publish_from`.
    #[must_use]
    pub const fn lists_addresses(&self) -> bool {
        self.allow_to.is_some()
            || self.publish_from.is_some()
            || self.audit_allow_to.is_some()
            || self.audit_publish_from.is_some()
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

    /// The key of the label that holds a list to audit in this one's place.
    #[must_use]
    pub const fn audit_label(self) -> &'static str {
        match self {
            Self::AllowFrom => "audit-allow-from",
            Self::AllowTo => "audit-allow-to",
            Self::PublishFrom => "audit-publish-from",
        }
    }
}
