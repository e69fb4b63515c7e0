//! Lists of services or subnets, with ports.

use alloc::{string::String, vec::Vec};
use core::net::IpAddr;

use ipnet::IpNet;

use super::client::PolicyClient;
use crate::Protocol;

/// The services or subnets that a policy allows. The default list is empty and allows nothing.
///
/// The string form is either `none` or up to 1,024 comma-separated entries of the form
/// `PEER[:PORT[-LAST][/PROTOCOL]]`. The protocol defaults to `tcp`, and an entry without a port
/// allows every port and protocol.
///
/// Among subnets, `internet` stands for all public addresses. Among services, `STACK/*` stands for a
/// stack, `swarm.host` for the hosts that the network is exposed to, and `*` for any workload. The forms
/// `./NAME`, `./*` and `/NAME` are for a control plane to resolve, and match nobody as they are.
///
/// ```
/// use ipnet::IpNet;
/// use overlay_lb::{Protocol, swarm::AllowList};
///
/// let list: AllowList<IpNet> = "192.0.2.0/24:443, [2001:db8::1]:5000-5009/udp".parse()?;
/// assert!(list.allows_address([192, 0, 2, 7].into(), Protocol::Tcp, 443));
/// # Ok::<(), overlay_lb::swarm::AllowListError>(())
/// ```
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct AllowList<P>(Vec<Permission<P>>);

/// One entry of an [`AllowList`].
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Permission<P> {
    /// The name of a service, or a subnet.
    pub peer: P,
    /// The allowed ports, or `None` for every port and protocol.
    pub ports: Option<PortRange>,
}

/// Consecutive ports of one protocol.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct PortRange {
    /// The transport protocol.
    pub protocol: Protocol,
    /// The lowest port.
    pub first: u16,
    /// The highest port.
    pub last: u16,
}

impl<P> AllowList<P> {
    /// The entries, in the order in which they were given.
    #[must_use]
    pub fn entries(&self) -> &[Permission<P>] {
        &self.0
    }

    /// Adds an entry.
    pub fn push(&mut self, permission: Permission<P>) {
        self.0.push(permission);
    }
}

impl AllowList<String> {
    /// Whether the workloads of a service outside any stack may connect to this port.
    #[must_use]
    pub fn allows_service(&self, name: &str, protocol: Protocol, port: u16) -> bool {
        self.allows_client(PolicyClient::Service { name, stack: None }, protocol, port)
    }

    /// Whether a workload may connect to this port.
    #[must_use]
    pub fn allows_client(&self, client: PolicyClient<'_>, protocol: Protocol, port: u16) -> bool {
        self.0
            .iter()
            .any(|entry| client.matches(&entry.peer) && entry.covers(protocol, port))
    }
}

impl AllowList<IpNet> {
    /// Whether a connection from or to this address may use this port.
    #[must_use]
    pub fn allows_address(&self, addr: IpAddr, protocol: Protocol, port: u16) -> bool {
        self.0
            .iter()
            .any(|entry| entry.peer.contains(&addr) && entry.covers(protocol, port))
    }

    /// What both lists allow.
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        let pairs = self.0.iter().flat_map(|one| {
            other
                .0
                .iter()
                .filter_map(move |other| one.intersection(other))
        });
        pairs.collect()
    }
}

impl<P> Default for AllowList<P> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<P> FromIterator<Permission<P>> for AllowList<P> {
    fn from_iter<I: IntoIterator<Item = Permission<P>>>(entries: I) -> Self {
        Self(entries.into_iter().collect())
    }
}

impl<P> Permission<P> {
    /// Whether this entry allows the given port.
    #[must_use]
    pub fn covers(&self, protocol: Protocol, port: u16) -> bool {
        self.ports.is_none_or(|ports| {
            ports.protocol == protocol && (ports.first..=ports.last).contains(&port)
        })
    }
}

impl Permission<IpNet> {
    fn intersection(&self, other: &Self) -> Option<Self> {
        // Two subnets are either disjoint, or one contains the other.
        let peer = if self.peer.contains(&other.peer) {
            other.peer
        } else {
            other.peer.contains(&self.peer).then_some(self.peer)?
        };

        // An entry without ports allows all of them, so the other entry's range decides.
        let ports = match (self.ports, other.ports) {
            (Some(one), Some(other)) => Some(one.intersection(other)?),
            (one, other) => one.or(other),
        };
        Some(Self { peer, ports })
    }
}

impl PortRange {
    /// A range of one port.
    #[must_use]
    pub const fn single(protocol: Protocol, port: u16) -> Self {
        Self {
            protocol,
            first: port,
            last: port,
        }
    }

    fn intersection(self, other: Self) -> Option<Self> {
        let common = Self {
            protocol: self.protocol,
            first: self.first.max(other.first),
            last: self.last.min(other.last),
        };
        (self.protocol == other.protocol && common.first <= common.last).then_some(common)
    }
}
