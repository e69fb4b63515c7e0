//! Decodes netlink messages into links, addresses and routes. The functions return `None` for
//! objects that this crate does not support.

use std::net::IpAddr;

use ipnet::IpNet;
use netlink_packet_route::AddressFamily;
use netlink_packet_route::address::{AddressAttribute, AddressMessage};
use netlink_packet_route::link::{
    AfSpecInet6, AfSpecUnspec, BridgeStpState, InfoBridge, InfoBridgePort, InfoData, InfoMacVlan,
    InfoPortData, InfoVxlan, LinkAttribute, LinkFlags, LinkInfo, LinkLayerType, LinkMessage,
    MacVlanMode,
};
use netlink_packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use netlink_packet_route::nsid::{NsIdAttribute, NsIdMessage};
use netlink_packet_route::route::{
    RouteAddress, RouteAttribute, RouteFlags, RouteMessage, RouteMetric, RouteProtocol, RouteType,
};
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};
use nix::libc::{NUD_NOARP, NUD_PERMANENT};
use overlay_core::{MacAddr, Vni};

use super::group::LinkGroup;
use super::name::LinkName;
use super::observed::{Ipv6State, ObservedKind, ObservedVxlan};
use super::route::{IpVersion, Mark, Route, Rule, all_addresses};

/// The value of the first attribute that matches a pattern.
macro_rules! first {
    ($attributes:expr, $pattern:pat => $value:expr) => {
        $attributes.iter().find_map(|attribute| {
            if let $pattern = attribute {
                $value
            } else {
                None
            }
        })
    };
}

/// A link, with indexes of other links instead of their names.
#[derive(Clone, Debug)]
pub(super) struct RawLink {
    pub(super) index: u32,
    pub(super) name: LinkName,
    pub(super) group: LinkGroup,
    /// The link type. A veth's peer is not filled in yet.
    pub(super) kind: ObservedKind,
    pub(super) kind_name: String,
    pub(super) mac: Option<MacAddr>,
    pub(super) mtu: u32,
    pub(super) gso_max_size: u32,
    pub(super) up: bool,
    pub(super) ipv6: Ipv6State,
    pub(super) master: Option<u32>,
    pub(super) isolated: bool,
    /// The index of the other end of a veth pair, or of the lower device of a macvlan, in its
    /// namespace.
    pub(super) other_end: Option<u32>,
    /// The nsid of that namespace, if it is not the link's own.
    pub(super) other_nsid: Option<i32>,
    /// Whether it is a macvlan in bridge mode.
    pub(super) bridge_mode: bool,
}

/// The index of the link that a message about a link, an address or a neighbour concerns.
pub(crate) fn index_in_header(body: &[u8]) -> Option<u32> {
    let [_, _, _, _, index @ ..] = *body.first_chunk::<8>()?;
    Some(u32::from_ne_bytes(index))
}

pub(super) fn link(message: &LinkMessage) -> Option<RawLink> {
    let attributes = &message.attributes;
    let name =
        first!(attributes, LinkAttribute::IfName(name) => LinkName::new(name.as_str()).ok())?;
    let info: &[LinkInfo] =
        first!(attributes, LinkAttribute::LinkInfo(info) => Some(info.as_slice()))
            .unwrap_or_default();

    let kind_name = match first!(info, LinkInfo::Kind(kind) => Some(kind)) {
        Some(kind) => kind.to_string(),
        None if message.header.link_layer_type == LinkLayerType::Loopback => "loopback".to_owned(),
        None => "device".to_owned(),
    };
    let data = first!(info, LinkInfo::Data(data) => Some(data));
    let kind = match data {
        Some(InfoData::Bridge(options)) => ObservedKind::Bridge {
            plain: is_plain(options),
        },
        Some(InfoData::Vxlan(options)) => ObservedKind::Vxlan(vxlan(options)),
        _ if kind_name == "veth" => ObservedKind::Veth { other_end: None },
        _ => ObservedKind::Other(kind_name.clone()),
    };

    Some(RawLink {
        index: message.header.index,
        name,
        group: first!(attributes, LinkAttribute::Group(group) => Some(LinkGroup::new(*group)))
            .unwrap_or_default(),
        kind,
        kind_name,
        mac: first!(attributes, LinkAttribute::Address(mac) => mac_addr(mac)),
        mtu: first!(attributes, LinkAttribute::Mtu(mtu) => Some(*mtu)).unwrap_or_default(),
        gso_max_size: first!(attributes, LinkAttribute::GsoMaxSize(size) => Some(*size))
            .unwrap_or_default(),
        up: message.header.flags.contains(LinkFlags::Up),
        ipv6: disable_ipv6(attributes).map_or(Ipv6State::On, Ipv6State::from_disable_ipv6),
        master: first!(attributes, LinkAttribute::Controller(index) => Some(*index)),
        isolated:
            first!(info, LinkInfo::PortData(InfoPortData::BridgePort(options)) => Some(options))
                .is_some_and(|options| options.contains(&InfoBridgePort::Isolated(true))),
        other_end: first!(attributes, LinkAttribute::Link(index) => Some(*index)),
        other_nsid: first!(attributes, LinkAttribute::LinkNetNsId(id) => Some(*id)),
        bridge_mode: matches!(data, Some(InfoData::MacVlan(options))
            if options.contains(&InfoMacVlan::Mode(MacVlanMode::Bridge))),
    })
}

fn disable_ipv6(attributes: &[LinkAttribute]) -> Option<i32> {
    let families = first!(attributes, LinkAttribute::AfSpecUnspec(families) => Some(families))?;
    let ipv6 = first!(families, AfSpecUnspec::Inet6(ipv6) => Some(ipv6))?;
    first!(ipv6, AfSpecInet6::DevConf(sysctls) => Some(sysctls.disable_ipv6))
}

/// Whether a bridge has STP, multicast snooping and the `br_netfilter` calls all turned off.
fn is_plain(options: &[InfoBridge]) -> bool {
    !options.iter().any(|option| {
        if let InfoBridge::StpState(state) = option {
            *state != BridgeStpState::Disabled
        } else {
            matches!(
                option,
                InfoBridge::MulticastSnooping(true)
                    | InfoBridge::NfCallIpTables(true)
                    | InfoBridge::NfCallIp6Tables(true)
                    | InfoBridge::NfCallArpTables(true)
            )
        }
    })
}

fn vxlan(options: &[InfoVxlan]) -> ObservedVxlan {
    // A device that takes the VNI from the metadata of each packet has none of its own.
    let vni = if options.contains(&InfoVxlan::CollectMetadata(true)) {
        None
    } else {
        first!(options, InfoVxlan::Id(id) => Vni::new(*id).ok())
    };
    let local_v4 = first!(options, InfoVxlan::Local(local) => Some(IpAddr::V4(*local)));
    let local_v6 = first!(options, InfoVxlan::Local6(local) => Some(IpAddr::V6(*local)));

    ObservedVxlan {
        vni,
        local: local_v4.or(local_v6),
        port: first!(options, InfoVxlan::Port(port) => Some(*port)).unwrap_or_default(),
        learning: options.contains(&InfoVxlan::Learning(true)),
        proxy: options.contains(&InfoVxlan::Proxy(true)),
        checksums: options.contains(&InfoVxlan::UdpCsum(true)),
    }
}

/// Extracts a namespace id. A negative value means that none is assigned.
pub(super) fn nsid(message: &NsIdMessage) -> Option<i32> {
    first!(message.attributes, NsIdAttribute::Id(id) => Some(*id)).filter(|id| *id >= 0)
}

/// The index of the link, and an address with its prefix length.
pub(super) fn address(message: &AddressMessage) -> Option<(u32, IpNet)> {
    let attributes = &message.attributes;

    // On a point-to-point link, `IFA_ADDRESS` is the peer's address, so prefer `IFA_LOCAL`.
    let local = first!(attributes, AddressAttribute::Local(addr) => Some(*addr));
    let addr =
        local.or_else(|| first!(attributes, AddressAttribute::Address(addr) => Some(*addr)))?;
    Some((
        message.header.index,
        IpNet::new(addr, message.header.prefix_len).ok()?,
    ))
}

/// A permanent neighbour, with the index of its link.
#[derive(Clone, Copy, Debug)]
pub(super) struct RawNeighbour {
    pub(super) index: u32,
    pub(super) ip: IpAddr,
    pub(super) mac: MacAddr,
}

pub(super) fn neighbour(message: &NeighbourMessage) -> Option<RawNeighbour> {
    if message.header.state != NeighbourState::Permanent {
        return None;
    }
    resolved_neighbour(message)
}

/// A neighbour in any state whose MAC address is known.
pub(super) fn resolved_neighbour(message: &NeighbourMessage) -> Option<RawNeighbour> {
    if message.header.family == AddressFamily::Bridge {
        return None;
    }
    let ip = first!(message.attributes, NeighbourAttribute::Destination(addr) => ip_addr(addr))?;
    let mac =
        first!(message.attributes, NeighbourAttribute::LinkLayerAddress(mac) => mac_addr(mac))?;
    Some(RawNeighbour {
        index: message.header.ifindex,
        ip,
        mac,
    })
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

/// A permanent or static entry. A learned one would expire, so it cannot stand in for one of ours.
pub(super) fn fdb(message: &NeighbourMessage) -> Option<RawFdb> {
    if u16::from(message.header.state) & (NUD_PERMANENT | NUD_NOARP) == 0 {
        return None;
    }

    let attributes = &message.attributes;
    Some(RawFdb {
        index: message.header.ifindex,
        mac: first!(attributes, NeighbourAttribute::LinkLayerAddress(mac) => mac_addr(mac))?,
        is_sticky: message.header.flags.contains(NeighbourFlags::Sticky),
        dst: first!(attributes, NeighbourAttribute::Destination(addr) => ip_addr(addr)),
        vni: first!(attributes, NeighbourAttribute::Vni(vni) => Vni::new(*vni).ok()),
    })
}

/// A unicast route, with the index of its link.
#[derive(Clone, Debug)]
pub(super) struct RawRoute {
    pub(super) index: Option<u32>,
    pub(super) protocol: RouteProtocol,
    pub(super) metric: u32,
    /// The route, with `dev` not filled in yet.
    pub(super) route: Route,
}

pub(super) fn route(message: &RouteMessage) -> Option<RawRoute> {
    let header = &message.header;
    let attributes = &message.attributes;

    let is_unicast = header.kind == RouteType::Unicast || header.kind == RouteType::Local;
    let is_cloned_default =
        header.flags.contains(RouteFlags::Cloned) && header.destination_prefix_length == 0;
    if !is_unicast || is_cloned_default {
        return None;
    }

    // A default route has no destination attribute.
    let ip_version = ip_version(header.address_family)?;
    let dest = first!(attributes, RouteAttribute::Destination(addr) => route_addr(addr))
        .unwrap_or_else(|| all_addresses(ip_version).addr());
    let metrics: &[RouteMetric] =
        first!(attributes, RouteAttribute::Metrics(metrics) => Some(metrics.as_slice()))
            .unwrap_or_default();

    Some(RawRoute {
        index: first!(attributes, RouteAttribute::Oif(index) => Some(*index)),
        protocol: header.protocol,
        metric: first!(attributes, RouteAttribute::Priority(metric) => Some(*metric))
            .unwrap_or_default(),
        route: Route {
            mtu: first!(metrics, RouteMetric::Mtu(mtu) => Some(*mtu)),
            // The header's field has only 8 bits, so the attribute takes precedence.
            table: first!(attributes, RouteAttribute::Table(table) => Some(*table))
                .unwrap_or_else(|| header.table.into()),
            dest: IpNet::new(dest, header.destination_prefix_length).ok()?,
            via: first!(attributes, RouteAttribute::Gateway(addr) => route_addr(addr)),
            tos: header.tos,
            dev: None,
            onlink: header.flags.contains(RouteFlags::OnLink),
            src: first!(attributes, RouteAttribute::PrefSource(addr) => route_addr(addr)),
        },
    })
}

/// The link and destination of a local, broadcast or multicast route.
pub(super) fn receiving_route(message: &RouteMessage) -> Option<(u32, IpAddr)> {
    let attributes = &message.attributes;
    let index = first!(attributes, RouteAttribute::Oif(index) => Some(*index))?;
    let dest = first!(attributes, RouteAttribute::Destination(addr) => route_addr(addr))?;

    // Before Linux 5.11, the route to `ff00::/8` had the type "unicast".
    let header = &message.header;
    let is_for_groups = dest.is_multicast() && header.destination_prefix_length == 8;
    (header.kind != RouteType::Unicast || is_for_groups).then_some((index, dest))
}

pub(super) fn rule(message: &RuleMessage) -> Option<Rule> {
    let header = &message.header;
    let attributes = &message.attributes;
    if header.action != RuleAction::ToTable {
        return None;
    }
    let ip_version = ip_version(header.family)?;

    let mask = first!(attributes, RuleAttribute::FwMask(mask) => Some(*mask));
    let value = first!(attributes, RuleAttribute::FwMark(value) => Some(*value));
    let from =
        first!(attributes, RuleAttribute::Source(addr) => IpNet::new(*addr, header.src_len).ok());
    let to = first!(attributes, RuleAttribute::Destination(addr) => IpNet::new(*addr, header.dst_len).ok());

    Some(Rule {
        ip_version,
        pref: first!(attributes, RuleAttribute::Priority(pref) => Some(*pref)).unwrap_or_default(),
        iif: first!(attributes, RuleAttribute::IifName(name) => LinkName::new(name.as_str()).ok()),
        mark: mask.map(|mask| Mark {
            value: value.unwrap_or_default(),
            mask,
        }),
        from,
        to,
        table: first!(attributes, RuleAttribute::Table(table) => Some(*table))
            .unwrap_or_else(|| header.table.into()),
    })
}

fn ip_version(family: AddressFamily) -> Option<IpVersion> {
    if family == AddressFamily::Inet {
        Some(IpVersion::V4)
    } else if family == AddressFamily::Inet6 {
        Some(IpVersion::V6)
    } else {
        None
    }
}

fn mac_addr(bytes: &[u8]) -> Option<MacAddr> {
    let octets: [u8; 6] = bytes.try_into().ok()?;
    Some(MacAddr::new(octets))
}

/// FDB entries do not state the VTEP's address family, so it is inferred from the length.
fn ip_addr(addr: &NeighbourAddress) -> Option<IpAddr> {
    if let NeighbourAddress::Inet(addr) = addr {
        Some(IpAddr::V4(*addr))
    } else if let NeighbourAddress::Inet6(addr) = addr {
        Some(IpAddr::V6(*addr))
    } else if let NeighbourAddress::Other(bytes) = addr {
        let v4 = <[u8; 4]>::try_from(bytes.as_slice()).map(IpAddr::from);
        v4.or_else(|_| <[u8; 16]>::try_from(bytes.as_slice()).map(IpAddr::from))
            .ok()
    } else {
        None
    }
}

fn route_addr(addr: &RouteAddress) -> Option<IpAddr> {
    if let RouteAddress::Inet(addr) = addr {
        Some(IpAddr::V4(*addr))
    } else if let RouteAddress::Inet6(addr) = addr {
        Some(IpAddr::V6(*addr))
    } else {
        None
    }
}
