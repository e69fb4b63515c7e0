//! The source addresses that a workload's routes give to the replies of its UDP servers.
//!
//! A server that is bound to the wildcard address replies from the source of its route to the client.
//! Requests to published ports must be delivered to that address, or conntrack would not recognise the
//! reply. The routes need not be ours, because a VPN client replaces them.

use std::{cmp::Reverse, net::IpAddr};

use ipnet::IpNet;
use overlay_linux::link::{IpVersion, Netlink, Route, RouteQuery};

use crate::model::topology::LocalNamespace;

#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct ReplySources {
    /// Those of the default routes.
    defaults: Vec<IpAddr>,
    /// Those of other routes through a router, such as a VPN client's exception for the LAN. The most
    /// specific route comes first.
    exceptions: Vec<(IpNet, IpAddr)>,
}

impl ReplySources {
    /// `netlink` is a socket in the namespace, which has these `routes`.
    pub(crate) fn read(netlink: &Netlink, namespace: &LocalNamespace, routes: &[Route]) -> Self {
        let source_for = |client| netlink.route_to(client).ok()??.src;

        let mut sources = Self::default();
        for ip in namespace.ip_versions() {
            let anywhere = RouteQuery::to_anywhere(ip.version).destination;
            sources.defaults.extend(source_for(anywhere));
        }

        // Ask the kernel rather than the route, which may be in a table that no rule selects.
        let exceptions = routes
            .iter()
            .filter(|route| route.via.is_some() && route.dest.prefix_len() > 1);
        for route in exceptions.take(MAX_EXCEPTIONS) {
            let client = route.dest.hosts().next_back();
            if let Some(source) = client.and_then(source_for) {
                sources.exceptions.push((route.dest, source));
            }
        }
        sources
            .exceptions
            .sort_by_key(|(clients, _)| (Reverse(clients.prefix_len()), *clients));
        sources.exceptions.dedup();
        sources
    }

    /// `None` if there is no default route.
    pub(crate) fn of_default_route(&self, version: IpVersion) -> Option<IpAddr> {
        let mut defaults = self.defaults.iter().copied();
        defaults.find(|source| IpVersion::of(*source) == version)
    }

    /// The clients that have a route of their own, each with its source.
    pub(crate) fn exceptions(&self, version: IpVersion) -> impl Iterator<Item = (IpNet, IpAddr)> {
        let exceptions = self.exceptions.iter().copied();
        exceptions.filter(move |(_, source)| IpVersion::of(*source) == version)
    }
}

/// A workload with `NET_ADMIN` can have any number of routes, and each costs us a request and a rule.
const MAX_EXCEPTIONS: usize = 64;
