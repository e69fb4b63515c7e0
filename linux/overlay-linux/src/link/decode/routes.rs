//! Decodes routes, and the next-hop objects (`ip nexthop`) that they can refer to.

use std::net::IpAddr;

use nix::libc::{RTN_LOCAL, RTN_UNICAST};

use super::uapi::*;
use super::{ip_version, network};
use crate::link::route::{NextHop, Route, RouteEntry, all_addresses};
use crate::netlink::{Fields, Malformed, exactly, ip_addr};

/// A route of any type, with the indexes of its links.
#[derive(Clone, Debug)]
pub(crate) struct RawRoute {
    /// One of the `RTN_` types.
    pub(in crate::link) kind: u8,
    pub(in crate::link) protocol: u8,
    pub(in crate::link) metric: u32,
    /// The route, with `dev` not filled in yet.
    pub(in crate::link) route: Route,
    /// The link, if the message has a single next hop.
    pub(in crate::link) index: Option<u32>,
    /// Empty if the message only names an `object`, as it does with `nexthop_compat_mode=0`.
    pub(in crate::link) next_hops: Vec<NextHop>,
    pub(in crate::link) object: Option<u32>,
}

#[derive(Clone, Debug)]
pub(in crate::link) enum NextHopObject {
    Single(NextHop),
    /// The ids of the members, which cannot be groups themselves.
    Group(Vec<u32>),
}

impl RawRoute {
    /// Whether it leads to one machine, which may be this one.
    pub(in crate::link) const fn is_unicast(&self) -> bool {
        matches!(self.kind, RTN_UNICAST | RTN_LOCAL)
    }

    pub(crate) fn entry(&self) -> RouteEntry<'_> {
        RouteEntry {
            route: &self.route,
            metric: self.metric,
            next_hops: &self.next_hops,
        }
    }

    /// The link and destination of a local, broadcast or multicast route.
    pub(in crate::link) fn receiving(&self) -> Option<(u32, IpAddr)> {
        (self.kind != RTN_UNICAST).then_some((self.index?, self.route.dest.addr()))
    }
}

/// A host can have a million routes, so this takes a single pass over the attributes.
pub(crate) fn route(body: &[u8]) -> Result<Option<RawRoute>, Malformed> {
    let (header, fields) = Fields::after_header::<12>(body)?;
    let [
        family,
        prefix_len,
        _,
        tos,
        table,
        protocol,
        _,
        kind,
        flags @ ..,
    ] = header;
    let Some(ip_version) = ip_version(family) else {
        return Ok(None);
    };

    // A default route has no destination attribute.
    let route = Route {
        table: table.into(),
        dest: all_addresses(ip_version),
        via: None,
        dev: None,
        onlink: u32::from_ne_bytes(flags) & u32::from(RTNH_F_ONLINK) != 0,
        src: None,
        mtu: None,
        tos,
    };
    let mut raw = RawRoute {
        kind,
        protocol,
        metric: 0,
        route,
        index: None,
        next_hops: Vec::new(),
        object: None,
    };

    let mut is_encapsulated = false;
    for (kind, value) in fields.iter() {
        match kind {
            // The header's field has only 8 bits, so the attribute takes precedence.
            RTA_TABLE => raw.route.table = number(value)?,
            RTA_DST => raw.route.dest = network(ip_addr(value)?, prefix_len)?,
            RTA_PREFSRC => raw.route.src = Some(ip_addr(value)?),
            RTA_PRIORITY => raw.metric = number(value)?,
            RTA_METRICS => raw.route.mtu = Fields::new(value)?.u32(RTAX_MTU)?,
            RTA_OIF => raw.index = Some(number(value)?),
            RTA_GATEWAY => raw.route.via = Some(ip_addr(value)?),
            RTA_VIA => raw.route.via = Some(via_of_other_family(value)?),
            RTA_ENCAP => is_encapsulated = true,
            RTA_MULTIPATH => raw.next_hops = multipath(value)?,
            RTA_NH_ID => raw.object = Some(number(value)?),
            _ => {}
        }
    }

    if let Some(link) = raw.index {
        raw.next_hops.push(NextHop {
            link,
            via: raw.route.via,
            onlink: raw.route.onlink,
            is_encapsulated,
        });
    }
    Ok(Some(raw))
}

/// An object with its id. `None` for one that leads to no link, such as a blackhole.
pub(in crate::link) fn next_hop_object(
    body: &[u8],
) -> Result<Option<(u32, NextHopObject)>, Malformed> {
    let ([_, _, _, _, flags @ ..], fields) = Fields::after_header::<8>(body)?;
    let id = fields.u32(NHA_ID)?.ok_or(Malformed)?;

    if let Some(group) = fields.get(NHA_GROUP) {
        // Each `struct nexthop_grp` is an id followed by a weight.
        let (members, []) = group.as_chunks::<8>() else {
            return Err(Malformed);
        };
        let ids = members
            .iter()
            .map(|&[id @ .., _, _, _, _]| u32::from_ne_bytes(id));
        return Ok(Some((id, NextHopObject::Group(ids.collect()))));
    }

    let Some(link) = fields.u32(NHA_OIF)? else {
        return Ok(None);
    };
    let next_hop = NextHop {
        link,
        via: fields.ip(NHA_GATEWAY)?,
        onlink: u32::from_ne_bytes(flags) & u32::from(RTNH_F_ONLINK) != 0,
        is_encapsulated: fields.get(NHA_ENCAP).is_some(),
    };
    Ok(Some((id, NextHopObject::Single(next_hop))))
}

/// Decodes a sequence of `struct rtnexthop`, each of which is followed by its own attributes.
fn multipath(mut value: &[u8]) -> Result<Vec<NextHop>, Malformed> {
    let mut next_hops = Vec::new();
    while let Some(len) = value.first_chunk() {
        let len = usize::from(u16::from_ne_bytes(*len)).next_multiple_of(4);
        let (entry, rest) = value.split_at_checked(len).ok_or(Malformed)?;
        value = rest;

        let ([_, _, flags, _, link @ ..], fields) = Fields::after_header::<8>(entry)?;
        let via = match fields.get(RTA_VIA) {
            Some(via) => Some(via_of_other_family(via)?),
            None => fields.ip(RTA_GATEWAY)?,
        };
        next_hops.push(NextHop {
            link: u32::from_ne_bytes(link),
            via,
            onlink: flags & RTNH_F_ONLINK != 0,
            is_encapsulated: fields.get(RTA_ENCAP).is_some(),
        });
    }
    Ok(next_hops)
}

/// Decodes a `struct rtvia`, the IPv6 next hop of an IPv4 route (RFC 8950).
fn via_of_other_family(value: &[u8]) -> Result<IpAddr, Malformed> {
    let (_family, addr) = value.split_first_chunk::<2>().ok_or(Malformed)?;
    ip_addr(addr)
}

fn number(value: &[u8]) -> Result<u32, Malformed> {
    exactly(value).map(u32::from_ne_bytes)
}
