//! Decodes the bodies of rtnetlink messages.
//!
//! The functions return `Ok(None)` only for a kind of object that this crate has no use for, and
//! [`Malformed`] for one that they [cannot read](crate::netlink::Fields).

mod links;
mod routes;
mod uapi;

use std::net::IpAddr;
use std::ops::RangeInclusive;

use ipnet::IpNet;
use nix::libc::{AF_BRIDGE, AF_INET, AF_INET6, NTF_PROXY, NUD_NOARP, NUD_PERMANENT};
use overlay_core::{MacAddr, Vni};

pub(crate) use self::links::{RawLink, link};
pub(crate) use self::routes::route;
pub(super) use self::routes::{NextHopObject, RawRoute, next_hop_object};
use self::uapi::*;
use super::name::LinkName;
use super::ownership::Ownership;
use super::route::{IpVersion, Mark, Rule};
use crate::netlink::{Fields, Malformed, text};

/// An IP address of a link.
#[derive(Clone, Copy, Debug)]
pub(super) struct RawAddress {
    pub(super) index: u32,
    pub(super) address: IpNet,
    pub(super) is_tentative: bool,
    pub(super) is_autoconfigured: bool,
    pub(super) is_ours: bool,
}

/// A neighbour whose MAC address is known, with the index of its link.
#[derive(Clone, Copy, Debug)]
pub(super) struct RawNeighbour {
    pub(super) index: u32,
    pub(super) ip: IpAddr,
    pub(super) mac: MacAddr,
    /// One of the `NUD_` states.
    pub(super) state: u16,
}

/// An FDB entry, with the index of its VXLAN device or bridge port.
#[derive(Clone, Copy, Debug)]
pub(super) struct RawFdb {
    pub(super) index: u32,
    pub(super) mac: MacAddr,
    pub(super) is_sticky: bool,
    pub(super) dst: Option<IpAddr>,
    pub(super) vni: Option<Vni>,
}

/// A policy rule with any action.
pub(super) struct RawRule {
    /// `None` unless it selects a table.
    pub(super) rule: Option<Rule>,
    pub(super) source_ports: Option<RangeInclusive<u16>>,
    pub(super) is_ours: bool,
}

/// The index of the link that a message about a link, an address or a neighbour concerns.
pub(crate) fn index_in_header(body: &[u8]) -> Option<u32> {
    let [_, _, _, _, index @ ..] = *body.first_chunk::<8>()?;
    Some(u32::from_ne_bytes(index))
}

/// Extracts a namespace id. A negative value means that none is assigned.
pub(super) fn nsid(body: &[u8]) -> Result<Option<i32>, Malformed> {
    let (_, fields) = Fields::after_header::<4>(body)?;
    let nsid = fields.i32(NETNSA_NSID)?.ok_or(Malformed)?;
    Ok((nsid >= 0).then_some(nsid))
}

pub(super) fn address(body: &[u8]) -> Result<Option<RawAddress>, Malformed> {
    let ([family, prefix_len, flags, _, index @ ..], fields) = Fields::after_header::<8>(body)?;
    if ip_version(family).is_none() {
        return Ok(None);
    }

    // On a point-to-point link, `IFA_ADDRESS` is the peer's address, so prefer `IFA_LOCAL`.
    let addr = fields.ip(IFA_LOCAL)?.or(fields.ip(IFA_ADDRESS)?);
    let addr = addr.ok_or(Malformed)?;

    Ok(Some(RawAddress {
        index: u32::from_ne_bytes(index),
        address: network(addr, prefix_len)?,
        is_tentative: flags & IFA_F_TENTATIVE != 0,
        is_autoconfigured: addr.is_ipv6() && flags & IFA_F_PERMANENT == 0,
        is_ours: fields.u8(IFA_PROTO)? == Some(Ownership::PROTOCOL),
    }))
}

/// A neighbour in any state, if its MAC address is known.
pub(super) fn neighbour(body: &[u8]) -> Result<Option<RawNeighbour>, Malformed> {
    let entry = NeighbourMessage::parse(body)?;
    let Some(mac) = entry.mac().filter(|_| ip_version(entry.family).is_some()) else {
        return Ok(None);
    };

    Ok(Some(RawNeighbour {
        index: entry.index,
        ip: entry.fields.ip(NDA_DST)?.ok_or(Malformed)?,
        mac,
        state: entry.state,
    }))
}

/// The link and the address of a proxy entry.
pub(super) fn proxied_address(body: &[u8]) -> Result<Option<(u32, IpAddr)>, Malformed> {
    let entry = NeighbourMessage::parse(body)?;
    if entry.flags & NTF_PROXY == 0 || ip_version(entry.family).is_none() {
        return Ok(None);
    }

    let ip = entry.fields.ip(NDA_DST)?.ok_or(Malformed)?;
    Ok(Some((entry.index, ip)))
}

/// A permanent or static entry. A learned one would expire, so it cannot stand in for one of ours.
pub(super) fn fdb(body: &[u8]) -> Result<Option<RawFdb>, Malformed> {
    let entry = NeighbourMessage::parse(body)?;
    let is_configured =
        i32::from(entry.family) == AF_BRIDGE && entry.state & (NUD_PERMANENT | NUD_NOARP) != 0;
    let Some(mac) = entry.mac().filter(|_| is_configured) else {
        return Ok(None);
    };

    Ok(Some(RawFdb {
        index: entry.index,
        mac,
        is_sticky: entry.flags & NTF_STICKY != 0,
        dst: entry.fields.ip(NDA_DST)?,
        vni: entry
            .fields
            .u32(NDA_VNI)?
            .and_then(|vni| Vni::new(vni).ok()),
    }))
}

pub(super) fn rule(body: &[u8]) -> Result<Option<RawRule>, Malformed> {
    let (header, fields) = Fields::after_header::<12>(body)?;
    let [family, to_len, from_len, _, table, _, _, action, ..] = header;
    let Some(ip_version) = ip_version(family) else {
        return Ok(None);
    };

    let selector = |kind, len| fields.ip(kind)?.map(|addr| network(addr, len)).transpose();
    let value = fields.u32(FRA_FWMARK)?.unwrap_or_default();
    let pref = fields.u32(FRA_PRIORITY)?.unwrap_or_default();
    let rule = Rule {
        ip_version,
        pref,
        iif: fields.get(FRA_IIFNAME).map(|name| link_name(name, 0)),
        mark: fields.u32(FRA_FWMASK)?.map(|mask| Mark { value, mask }),
        from: selector(FRA_SRC, from_len)?,
        to: selector(FRA_DST, to_len)?,
        table: fields.u32(FRA_TABLE)?.unwrap_or(table.into()),
        skips_default_route: fields.u32(FRA_SUPPRESS_PREFIXLEN)? == Some(0),
    };

    let source_ports = fields.array(FRA_SPORT_RANGE)?.map(|[a, b, c, d]| {
        let [first, last] = [[a, b], [c, d]].map(u16::from_ne_bytes);
        first..=last
    });
    Ok(Some(RawRule {
        rule: (action == FR_ACT_TO_TBL).then_some(rule),
        source_ports,
        is_ours: fields.u8(FRA_PROTOCOL)? == Some(Ownership::PROTOCOL),
    }))
}

/// A `struct ndmsg` with its attributes.
struct NeighbourMessage<'a> {
    family: u8,
    index: u32,
    state: u16,
    flags: u8,
    fields: Fields<'a>,
}

impl<'a> NeighbourMessage<'a> {
    fn parse(body: &'a [u8]) -> Result<Self, Malformed> {
        let (header, fields) = Fields::after_header::<12>(body)?;
        let [family, _, _, _, index @ .., state0, state1, flags, _] = header;
        Ok(Self {
            family,
            index: u32::from_ne_bytes(index),
            state: u16::from_ne_bytes([state0, state1]),
            flags,
            fields,
        })
    }

    fn mac(&self) -> Option<MacAddr> {
        self.fields.get(NDA_LLADDR).and_then(mac_addr)
    }
}

/// The kernel allows names that are not UTF-8. Such a link is called `?` and its index, so that it does not
/// go missing along with its addresses and routes.
fn link_name(name: &[u8], index: u32) -> LinkName {
    let name = text(name);
    if !name.contains(char::REPLACEMENT_CHARACTER)
        && let Ok(name) = LinkName::new(name)
    {
        return name;
    }
    LinkName::new(format!("?{index}")).expect("an index has at most ten digits")
}

fn ip_version(family: u8) -> Option<IpVersion> {
    match family.into() {
        AF_INET => Some(IpVersion::V4),
        AF_INET6 => Some(IpVersion::V6),
        _ => None,
    }
}

fn network(addr: IpAddr, prefix_len: u8) -> Result<IpNet, Malformed> {
    IpNet::new(addr, prefix_len).map_err(|_| Malformed)
}

/// `None` for the addresses of other link layers, such as InfiniBand.
fn mac_addr(bytes: &[u8]) -> Option<MacAddr> {
    let octets: [u8; 6] = bytes.try_into().ok()?;
    Some(MacAddr::new(octets))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::netlink::Attributes;

    #[test]
    fn an_unreadable_object_is_an_error_and_not_a_missing_one() {
        let too_short = |header: &[u8], kind| {
            let mut attributes = Attributes::default();
            attributes.put(NDA_LLADDR, &[2; 6]).put(kind, &[1, 2, 3]);
            [header, attributes.finish().unwrap()].concat()
        };
        let ipv4 = u8::try_from(AF_INET).unwrap();
        let unicast = [ipv4, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0];

        assert!(link(&too_short(&[0; 16], IFLA_MTU)).is_err());
        assert!(address(&too_short(&unicast[..8], IFA_ADDRESS)).is_err());
        assert!(route(&too_short(&unicast, RTA_GATEWAY)).is_err());
        assert!(rule(&too_short(&unicast, FRA_TABLE)).is_err());
        assert!(neighbour(&too_short(&unicast, NDA_DST)).is_err());
        assert!(nsid(&too_short(&[0; 4], NETNSA_NSID)).is_err());

        // The length of the last attribute goes beyond the message.
        let cut_off = [&unicast[..], &[40, 0, 99, 0, 0, 0, 0, 0]].concat();
        assert!(route(&unicast).is_ok());
        assert!(route(&cut_off).is_err());
    }

    proptest! {
        #[test]
        fn decoding_random_attributes_does_not_panic(
            header_len in prop::sample::select(&[4, 8, 12, 16][..]),
            values in prop::collection::vec((0..40_u16, prop::collection::vec(0..20_u8, 0..20)), 0..8),
        ) {
            let mut attributes = Attributes::default();
            for (kind, value) in &values {
                attributes.put(*kind, value);
            }
            let header = [2, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0];
            let body = [header.get(..header_len).unwrap(), attributes.finish().unwrap()].concat();

            let _ = (link(&body), address(&body), route(&body), rule(&body));
            let _ = (neighbour(&body), fdb(&body), nsid(&body), next_hop_object(&body));
        }
    }
}
