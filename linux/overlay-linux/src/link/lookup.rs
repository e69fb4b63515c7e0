//! Asks the kernel how it would route a packet, like `ip route get`. The answer accounts for every
//! routing rule, so callers do not have to interpret the configuration themselves.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::ops::RangeInclusive;

use ipnet::IpNet;
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::route::{RouteAttribute, RouteFlags, RouteMessage};
use nix::errno::Errno;
use nix::libc::RTN_LOCAL;

use super::decode::{self, RawRoute};
use super::encode::address_family;
use super::error::LinkError;
use super::handle::Netlink;
use super::name::LinkName;
use super::route::IpVersion;
use crate::netlink::{Malformed, RequestError};

/// The properties of a packet that can affect its route.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct RouteQuery {
    /// The source address. With `None`, the kernel selects one.
    pub source: Option<IpAddr>,
    /// The destination address.
    pub destination: IpAddr,
    /// The IP protocol number. The kernel accepts TCP, UDP and ICMP.
    pub protocol: Option<u8>,
    /// The source port, which is ignored without a protocol.
    pub source_port: u16,
    /// The destination port, which is ignored without a protocol.
    pub destination_port: u16,
    /// The firewall mark.
    pub mark: u32,
    /// The interface on which the packet arrives, or `None` if this host sends it.
    pub incoming: Option<LinkName>,
}

/// What the kernel would do with a packet.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum RouteDecision {
    /// Send it out along this route.
    Forward(ResolvedRoute),
    /// Deliver it to this host.
    Local,
    /// Discard it, because there is no route, a route or rule rejects it, or forwarding is off.
    NoRoute,
    /// Discard it, because replies would not leave through the interface it arrived on (`rp_filter`).
    ReversePathFilter,
}

/// The route that the kernel selects for a packet.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ResolvedRoute {
    /// The outgoing interface.
    pub dev: LinkName,
    /// The source address, if the kernel had to select one.
    pub src: Option<IpAddr>,
    /// The next hop, or `None` if the destination is on the link.
    pub via: Option<IpAddr>,
    /// The MTU of the route, or else of the interface, in bytes.
    pub mtu: u32,
    /// The routing table that contains the route.
    pub table: u32,
}

impl RouteQuery {
    /// Any packet that this host sends to `destination`.
    #[must_use]
    pub const fn to(destination: IpAddr) -> Self {
        Self {
            source: None,
            destination,
            protocol: None,
            source_port: 0,
            destination_port: 0,
            mark: 0,
            incoming: None,
        }
    }

    /// A packet to a documentation address (RFC 5737, RFC 3849), which should match nothing but a default route.
    #[must_use]
    pub fn to_anywhere(version: IpVersion) -> Self {
        Self::to(match version {
            IpVersion::V4 => Ipv4Addr::new(203, 0, 113, 254).into(),
            IpVersion::V6 => Ipv6Addr::new(0x2001, 0xdb8, 0xffff, 0xffff, 0, 0, 0, 1).into(),
        })
    }

    /// A TCP or UDP packet that this host sends.
    #[must_use]
    pub fn flow(protocol: u8, source: SocketAddr, destination: SocketAddr) -> Self {
        Self {
            source: Some(source.ip()),
            protocol: Some(protocol),
            source_port: source.port(),
            destination_port: destination.port(),
            ..Self::to(destination.ip())
        }
    }
}

impl Netlink {
    /// The route that the kernel selects for packets to `ip`, or `None` if there is none.
    ///
    /// # Errors
    ///
    /// [`LinkError`] if the kernel rejects the request.
    pub fn route_to(&self, ip: IpAddr) -> Result<Option<ResolvedRoute>, LinkError> {
        match self.look_up(&RouteQuery::to(ip), RouteFlags::empty())? {
            Ok(raw) => self.resolve_route(&raw),
            Err(_) => Ok(None),
        }
    }

    /// What the kernel would do with a particular packet.
    ///
    /// # Errors
    ///
    /// [`LinkError`] if the incoming interface does not exist, or the kernel rejects the request.
    pub fn route_of(&self, query: &RouteQuery) -> Result<RouteDecision, LinkError> {
        Ok(match self.look_up(query, RouteFlags::empty())? {
            Ok(raw) if raw.kind == RTN_LOCAL => RouteDecision::Local,
            Ok(raw) => self
                .resolve_route(&raw)?
                .map_or(RouteDecision::NoRoute, RouteDecision::Forward),
            Err(Errno::EXDEV) => RouteDecision::ReversePathFilter,
            Err(Errno::EINVAL) if self.fails_reverse_path(query)? => {
                RouteDecision::ReversePathFilter
            }
            Err(_) => RouteDecision::NoRoute,
        })
    }

    /// The index of the interface through which a packet would leave, and its gateway. `None` if its route
    /// has no next hop or several. This is cheaper than [`route_of`](Self::route_of), which also reads the link.
    ///
    /// # Errors
    ///
    /// As for `route_of`.
    pub fn next_hop_of(
        &self,
        query: &RouteQuery,
    ) -> Result<Option<(u32, Option<IpAddr>)>, LinkError> {
        let Some(mut raw) = self.matching_route(query)? else {
            return Ok(None);
        };
        if raw.next_hops.is_empty() {
            self.next_hop_objects()?.resolve(&mut raw);
        }

        Ok(match raw.next_hops.as_slice() {
            [only] => Some((only.link, only.via)),
            _ => None,
        })
    }

    /// The route that is in use for destinations without a specific one.
    pub(super) fn default_route(&self, version: IpVersion) -> Result<Option<RawRoute>, LinkError> {
        self.matching_route(&RouteQuery::to_anywhere(version))
    }

    /// The entry of the routing table that a packet matches, with all its next hops.
    fn matching_route(&self, query: &RouteQuery) -> Result<Option<RawRoute>, LinkError> {
        let entry = self.look_up(query, RouteFlags::FibMatch)?.ok();
        Ok(entry.filter(RawRoute::is_unicast))
    }

    /// The source ports by which policy rules select packets, for both IP versions. A rule with a port mask
    /// is listed with its value only.
    ///
    /// # Errors
    ///
    /// Netlink fails.
    pub fn source_ports_in_rules(&self) -> Result<Vec<RangeInclusive<u16>>, LinkError> {
        Ok(self.rules()?.source_ports)
    }

    /// Recent kernels report `rp_filter` with the same error as a blackhole route. The filter is to
    /// blame if the destination is routable and replies would not use the incoming interface.
    fn fails_reverse_path(&self, query: &RouteQuery) -> Result<bool, LinkError> {
        let (Some(source @ IpAddr::V4(_)), Some(incoming)) = (query.source, &query.incoming) else {
            return Ok(false);
        };

        let onward = RouteQuery {
            source: None,
            incoming: None,
            ..query.clone()
        };
        let decision = self.route_of(&onward)?;
        if decision == RouteDecision::NoRoute {
            return Ok(false);
        }

        // Route a reply as the filter does. It comes from the packet's destination only if that is
        // one of this host's addresses.
        let reply = RouteQuery {
            source: (decision == RouteDecision::Local).then_some(query.destination),
            destination: source,
            source_port: query.destination_port,
            destination_port: query.source_port,
            ..onward
        };
        Ok(match self.route_of(&reply)? {
            RouteDecision::Forward(route) => route.dev != *incoming,
            RouteDecision::NoRoute => true,
            RouteDecision::Local | RouteDecision::ReversePathFilter => false,
        })
    }

    /// The inner error is the one with which the kernel would discard the packet.
    fn look_up(
        &self,
        query: &RouteQuery,
        flags: RouteFlags,
    ) -> Result<Result<RawRoute, Errno>, LinkError> {
        let ip = query.destination;
        let mut request = RouteMessage::default();
        request.header.address_family = address_family(IpVersion::of(ip));
        request.header.destination_prefix_length = IpNet::from(ip).prefix_len();
        request.header.flags = flags;

        // Without this flag, IPv4 attributes every route to the main table.
        if ip.is_ipv4() {
            request.header.flags |= RouteFlags::LookupTable;
        }

        let attributes = &mut request.attributes;
        attributes.push(RouteAttribute::Destination(ip.into()));
        attributes.push(RouteAttribute::Mark(query.mark));
        if let Some(source) = query.source {
            request.header.source_prefix_length = IpNet::from(source).prefix_len();
            attributes.push(RouteAttribute::Source(source.into()));
        }
        if let Some(protocol) = query.protocol {
            attributes.push(RouteAttribute::IpProtocol(protocol.into()));
            attributes.push(RouteAttribute::Sport(query.source_port));
            attributes.push(RouteAttribute::Dport(query.destination_port));
        }
        if let Some(incoming) = &query.incoming {
            attributes.push(RouteAttribute::Iif(self.existing_link(incoming)?.index));
        }

        let decode = |body: &[u8]| decode::route(body)?.ok_or(Malformed);
        match self.query(&RouteNetlinkMessage::GetRoute(request), decode) {
            Ok(raw) => Ok(Ok(raw)),
            Err(RequestError::Rejected { errno, .. }) if DISCARDS.contains(&errno) => {
                Ok(Err(errno))
            }
            Err(error) => Err(LinkError::new(format!("route to {ip}"), None, error)),
        }
    }

    fn resolve_route(&self, raw: &RawRoute) -> Result<Option<ResolvedRoute>, LinkError> {
        let Some(index) = raw.index.filter(|_| raw.is_unicast()) else {
            return Ok(None);
        };

        Ok(self.link_by_index(index)?.map(|link| ResolvedRoute {
            dev: link.name,
            src: raw.route.src,
            via: raw.route.via,
            mtu: raw.route.mtu.unwrap_or(link.mtu),
            table: raw.route.table,
        }))
    }
}

/// The errors for a missing, `unreachable`, `prohibit` or `blackhole` route, and for `rp_filter`.
const DISCARDS: [Errno; 5] = [
    Errno::ENETUNREACH,
    Errno::EHOSTUNREACH,
    Errno::EACCES,
    Errno::EINVAL,
    Errno::EXDEV,
];
