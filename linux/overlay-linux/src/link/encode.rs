//! Encodes links, addresses and routes as netlink messages.

use std::hash::{BuildHasher, RandomState};
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::{AsFd, AsRawFd};

use ipnet::IpNet;
use netlink_packet_route::AddressFamily;
use netlink_packet_route::address::{
    AddressAttribute, AddressFlags, AddressHeaderFlags, AddressMessage, AddressProtocol,
};
use netlink_packet_route::link::{
    BridgeStpState, InfoBridge, InfoBridgePort, InfoData, InfoKind, InfoMacVlan, InfoPortData,
    InfoPortKind, InfoVeth, InfoVxlan, LinkAttribute, LinkExtMask, LinkFlags, LinkInfo,
    LinkMessage, MacVlanMode, VxlanDf, VxlanPortRange,
};
use netlink_packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use netlink_packet_route::nsid::{NsIdAttribute, NsIdMessage};
use netlink_packet_route::route::{
    RouteAttribute, RouteFlags, RouteMessage, RouteMetric, RouteProtocol, RouteScope, RouteType,
};
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};
use overlay_core::MacAddr;

use super::desired::FdbEntry;
use super::device::{Link, LinkKind, Macvlan, NetnsLink, Vxlan};
use super::group::LinkGroup;
use super::name::LinkName;
use super::observed::OrphanMacvlan;
use super::ownership::Ownership;
use super::route::{IpVersion, Route, Rule};
use crate::netns::NetNs;

pub(super) fn named_link(name: &LinkName) -> LinkMessage {
    let mut message = LinkMessage::default();
    message
        .attributes
        .push(LinkAttribute::IfName(name.to_string()));
    message
}

pub(super) fn indexed_link(index: u32) -> LinkMessage {
    let mut message = LinkMessage::default();
    message.header.index = index;
    message
}

pub(super) fn renamed_link(index: u32, name: &LinkName) -> LinkMessage {
    let mut message = named_link(name);
    message.header.index = index;
    message
}

pub(super) fn link_with(name: &LinkName, attribute: LinkAttribute) -> LinkMessage {
    let mut message = named_link(name);
    message.attributes.push(attribute);
    message
}

pub(super) fn link_up(name: &LinkName, up: bool) -> LinkMessage {
    let mut message = named_link(name);
    message.header.change_mask = LinkFlags::Up;
    message.header.flags = if up {
        LinkFlags::Up
    } else {
        LinkFlags::empty()
    };
    message
}

/// A request to create a link, initially down and without a master or addresses. Returns `None` for
/// existing links and for macvlans, which use [`new_macvlan`].
pub(super) fn new_link(name: &LinkName, link: &Link, group: LinkGroup) -> Option<LinkMessage> {
    let mut message = link_with(name, LinkAttribute::Group(group.into()));
    put_settings(&mut message, link.mac, link.mtu, link.gso_max_size);

    let info = match &link.kind {
        LinkKind::Bridge => bridge_options(),
        LinkKind::Vxlan(vxlan) => {
            vec![
                LinkInfo::Kind(InfoKind::Vxlan),
                LinkInfo::Data(InfoData::Vxlan(vxlan_options(vxlan))),
            ]
        }
        LinkKind::Veth(peer) => {
            let data = InfoData::Veth(vec![InfoVeth::Peer(netns_link(peer, group))]);
            vec![LinkInfo::Kind(InfoKind::Veth), LinkInfo::Data(data)]
        }
        LinkKind::Macvlan(_) | LinkKind::Existing => return None,
    };

    message.attributes.push(LinkAttribute::LinkInfo(info));
    Some(message)
}

/// Like [`new_link`], but for the namespace of a veth pair's other end, which comes first in the request.
/// `home` is the namespace of `link`. Returns `None` unless the other end has an index.
pub(super) fn new_veth_with_index(
    name: &LinkName,
    link: &Link,
    group: LinkGroup,
    home: &NetNs,
) -> Option<LinkMessage> {
    let LinkKind::Veth(other_end) = &link.kind else {
        return None;
    };
    let index = other_end.index?;

    let mut peer = link_with(name, LinkAttribute::Group(group.into()));
    put_settings(&mut peer, link.mac, link.mtu, link.gso_max_size);
    peer.attributes
        .push(LinkAttribute::NetNsFd(home.as_fd().as_raw_fd()));

    let mut message = netns_link(other_end, group);
    message.header.index = index;
    message.attributes.push(LinkAttribute::LinkInfo(vec![
        LinkInfo::Kind(InfoKind::Veth),
        LinkInfo::Data(InfoData::Veth(vec![InfoVeth::Peer(peer)])),
    ]));
    Some(message)
}

/// A request to create a macvlan, initially down and without addresses, on the device with index
/// `lower`.
pub(super) fn new_macvlan(lower: u32, macvlan: &Macvlan, group: LinkGroup) -> LinkMessage {
    let mut message = netns_link(&macvlan.link, group);
    message.attributes.push(LinkAttribute::Link(lower));

    let data = InfoData::MacVlan(vec![InfoMacVlan::Mode(MacVlanMode::Bridge)]);
    message.attributes.push(LinkAttribute::LinkInfo(vec![
        LinkInfo::Kind(InfoKind::MacVlan),
        LinkInfo::Data(data),
    ]));
    message
}

/// Identifies a macvlan in a namespace that we know only by its nsid.
pub(super) fn orphan_macvlan(macvlan: &OrphanMacvlan) -> LinkMessage {
    link_with(&macvlan.name, LinkAttribute::IfNetNsId(macvlan.nsid))
}

/// A request for all links, without their statistics.
pub(super) fn all_links() -> LinkMessage {
    let mut message = LinkMessage::default();
    message.attributes.push(WITHOUT_STATS);
    message
}

/// A request for all macvlans in another namespace.
pub(super) fn macvlans_in(nsid: i32) -> LinkMessage {
    let mut message = all_links();
    message.attributes.push(LinkAttribute::IfNetNsId(nsid));
    message
        .attributes
        .push(LinkAttribute::LinkInfo(vec![LinkInfo::Kind(
            InfoKind::MacVlan,
        )]));
    message
}

/// A request for the nsid by which this namespace refers to `netns`.
pub(super) fn nsid_request(netns: &NetNs) -> NsIdMessage {
    let mut message = NsIdMessage::default();
    // Descriptors are never negative.
    message
        .attributes
        .extend(u32::try_from(netns.as_fd().as_raw_fd()).map(NsIdAttribute::Fd));
    message
}

/// A request to assign `netns` a free nsid.
pub(super) fn new_nsid(netns: &NetNs) -> NsIdMessage {
    let mut message = nsid_request(netns);
    message
        .attributes
        .push(NsIdAttribute::Id(NSID_NOT_ASSIGNED));
    message
}

pub(super) fn bridge_options() -> Vec<LinkInfo> {
    let options = vec![
        InfoBridge::StpState(BridgeStpState::Disabled),
        InfoBridge::MulticastSnooping(false),
        InfoBridge::NfCallIpTables(false),
        InfoBridge::NfCallIp6Tables(false),
        InfoBridge::NfCallArpTables(false),
    ];
    vec![
        LinkInfo::Kind(InfoKind::Bridge),
        LinkInfo::Data(InfoData::Bridge(options)),
    ]
}

pub(super) fn port_options(isolated: bool) -> Vec<LinkInfo> {
    let data = InfoPortData::BridgePort(vec![InfoBridgePort::Isolated(isolated)]);
    vec![
        LinkInfo::PortKind(InfoPortKind::Bridge),
        LinkInfo::PortData(data),
    ]
}

fn vxlan_options(vxlan: &Vxlan) -> Vec<InfoVxlan> {
    vec![
        InfoVxlan::Id(vxlan.vni.get()),
        match vxlan.local {
            IpAddr::V4(local) => InfoVxlan::Local(local),
            IpAddr::V6(local) => InfoVxlan::Local6(local),
        },
        InfoVxlan::Port(vxlan.port),
        InfoVxlan::PortRange(VxlanPortRange::new(
            Vxlan::SOURCE_PORTS.start,
            Vxlan::SOURCE_PORTS.end,
        )),
        InfoVxlan::Learning(false),
        InfoVxlan::Proxy(vxlan.proxy),
        InfoVxlan::UdpCsum(true),
        InfoVxlan::Df(VxlanDf::Unset),
    ]
}

fn netns_link(peer: &NetnsLink, owner: LinkGroup) -> LinkMessage {
    let group = owner.in_other_namespaces();
    let mut message = link_with(&peer.name, LinkAttribute::Group(group.into()));
    put_settings(&mut message, peer.mac, peer.mtu, peer.gso_max_size);
    message
        .attributes
        .push(LinkAttribute::NetNsFd(peer.netns.as_fd().as_raw_fd()));
    message
}

/// Above 64 KiB, the limit for IPv4 does not follow the general one. Kernels before 6.3 ignore it.
pub(super) const fn gso_limits(size: u32) -> [LinkAttribute; 2] {
    [
        LinkAttribute::GsoMaxSize(size),
        LinkAttribute::GsoIpv4MaxSize(size),
    ]
}

fn put_settings(
    message: &mut LinkMessage,
    mac: Option<MacAddr>,
    mtu: Option<u32>,
    gso_max_size: Option<u32>,
) {
    // udev replaces an address that the kernel has picked, which deletes the link's permanent neighbours.
    let mac = mac.map_or_else(random_mac, MacAddr::octets);

    let attributes = &mut message.attributes;
    attributes.push(LinkAttribute::Address(mac.to_vec()));
    attributes.extend(mtu.map(LinkAttribute::Mtu));
    attributes.extend(gso_max_size.into_iter().flat_map(gso_limits));

    // A veth device would get a queue for each CPU, and then wait for an RCU grace period to turn all but one off.
    attributes.extend([LinkAttribute::NumTxQueues(1), LinkAttribute::NumRxQueues(1)]);
}

/// A locally administered unicast address.
fn random_mac() -> [u8; 6] {
    let [first, b, c, d, e, f, ..] = RandomState::new().hash_one(()).to_ne_bytes();
    [first & 0xfc | 0x02, b, c, d, e, f]
}

pub(super) fn address(index: u32, net: IpNet) -> AddressMessage {
    let mut message = AddressMessage::default();
    message.header.index = index;
    message.header.family = address_family(IpVersion::of(net.addr()));
    message.header.prefix_len = net.prefix_len();

    message
        .attributes
        .push(AddressAttribute::Address(net.addr()));
    message.attributes.push(AddressAttribute::Local(net.addr()));

    // Applications read the broadcast address from the interface. A /31 or /32 has none (RFC 3021).
    if let IpNet::V4(net) = net
        && net.prefix_len() < 31
    {
        let broadcast = AddressAttribute::Broadcast(net.broadcast());
        message.attributes.push(broadcast);
    }

    // This distinguishes our addresses from those that a program in another namespace adds.
    let protocol = AddressProtocol::from(Ownership::PROTOCOL);
    message
        .attributes
        .push(AddressAttribute::Protocol(protocol));

    // Skip duplicate address detection so that the address is usable immediately.
    if net.addr().is_ipv6() {
        message.header.flags = AddressHeaderFlags::NoDad;
        message
            .attributes
            .push(AddressAttribute::Flags(AddressFlags::NoDad));
    }
    message
}

pub(super) fn neighbour(index: u32, ip: IpAddr, mac: Option<MacAddr>) -> NeighbourMessage {
    let mut message = NeighbourMessage::default();
    message.header.family = address_family(IpVersion::of(ip));
    message.header.ifindex = index;
    message.header.state = NeighbourState::Permanent;

    message
        .attributes
        .push(NeighbourAttribute::Destination(NeighbourAddress::from(ip)));
    message
        .attributes
        .extend(mac.map(|mac| NeighbourAttribute::LinkLayerAddress(mac.octets().to_vec())));
    message
}

pub(super) fn fdb(index: u32, entry: &FdbEntry) -> NeighbourMessage {
    let mut message = NeighbourMessage::default();
    message.header.family = AddressFamily::Bridge;
    message.header.ifindex = index;
    message.header.state = NeighbourState::Permanent;
    // `NTF_SELF`: the FDB of the VXLAN device itself, not that of its bridge.
    message.header.flags = NeighbourFlags::Own;

    let mac = entry.mac.octets().to_vec();
    let attributes = &mut message.attributes;
    attributes.push(NeighbourAttribute::LinkLayerAddress(mac));
    attributes.push(NeighbourAttribute::Destination(entry.dst.into()));
    if let Some(vni) = entry.vni {
        attributes.push(NeighbourAttribute::Vni(vni.get()));
    }
    message
}

pub(super) fn sticky_mac(port: u32, mac: MacAddr) -> NeighbourMessage {
    let mut message = NeighbourMessage::default();
    message.header.family = AddressFamily::Bridge;
    message.header.ifindex = port;
    // To a bridge this means "static", whereas a permanent address would be one of its own.
    message.header.state = NeighbourState::NoArp;
    message.header.flags = NeighbourFlags::Controller | NeighbourFlags::Sticky;

    let mac = NeighbourAttribute::LinkLayerAddress(mac.octets().to_vec());
    message.attributes.push(mac);
    message
}

pub(super) fn route(index: Option<u32>, route: &Route) -> RouteMessage {
    let mut message = RouteMessage::default();
    message.header.address_family = address_family(IpVersion::of(route.dest.addr()));
    message.header.destination_prefix_length = route.dest.prefix_len();
    message.header.tos = route.tos;
    message.header.table = header_table(route.table);
    message.header.protocol = RouteProtocol::from(Ownership::PROTOCOL);

    // A route through `lo` without a next hop makes its whole destination local, like `ip route add local`.
    let is_local = route.dev.as_ref().is_some_and(|dev| dev.as_str() == "lo");
    (message.header.kind, message.header.scope) = match route.via {
        Some(_) => (RouteType::Unicast, RouteScope::Universe),
        None if is_local => (RouteType::Local, RouteScope::Host),
        None => (RouteType::Unicast, RouteScope::Link),
    };
    if route.onlink && route.via.is_some() {
        message.header.flags = RouteFlags::OnLink;
    }

    let attributes = &mut message.attributes;
    if route.dest.prefix_len() > 0 {
        attributes.push(RouteAttribute::Destination(route.dest.network().into()));
    }
    match route.via {
        Some(via) if via.is_ipv4() == route.dest.addr().is_ipv4() => {
            attributes.push(RouteAttribute::Gateway(via.into()));
        }
        Some(via) => attributes.push(RouteAttribute::Via(via.into())),
        None => {}
    }
    attributes.extend(index.map(RouteAttribute::Oif));
    attributes.extend(route.src.map(|src| RouteAttribute::PrefSource(src.into())));
    if let Some(mtu) = route.mtu {
        attributes.push(RouteAttribute::Metrics(vec![RouteMetric::Mtu(mtu)]));
    }
    if is_to_groups(route.dest) {
        attributes.push(RouteAttribute::Priority(GROUP_ROUTE_METRIC));
    }
    attributes.push(RouteAttribute::Table(route.table));

    message
}

/// Whether the destination is a multicast range or the limited broadcast address.
fn is_to_groups(dest: IpNet) -> bool {
    dest.addr().is_multicast() || dest.addr() == Ipv4Addr::BROADCAST
}

/// A route to delete. It matches any scope and protocol.
pub(super) fn deleted_route(index: Option<u32>, deleted: &Route) -> RouteMessage {
    let mut message = route(index, deleted);
    message.header.protocol = RouteProtocol::Unspec;
    message.header.scope = RouteScope::Nowhere;
    message
}

/// A rule to add, tagged with our protocol number.
pub(super) fn new_rule(added: &Rule) -> RuleMessage {
    let mut message = rule(added);
    let protocol = RouteProtocol::from(Ownership::PROTOCOL);
    message.attributes.push(RuleAttribute::Protocol(protocol));
    message
}

pub(super) fn rule(rule: &Rule) -> RuleMessage {
    let mut message = RuleMessage::default();
    message.header.family = address_family(rule.ip_version);
    message.header.table = header_table(rule.table);
    message.header.action = RuleAction::ToTable;
    message.header.src_len = rule.from.map_or(0, |net| net.prefix_len());
    message.header.dst_len = rule.to.map_or(0, |net| net.prefix_len());

    let attributes = &mut message.attributes;
    attributes.push(RuleAttribute::Priority(rule.pref));
    attributes.push(RuleAttribute::Table(rule.table));
    if let Some(iif) = &rule.iif {
        attributes.push(RuleAttribute::IifName(iif.to_string()));
    }

    if let Some(mark) = rule.mark {
        attributes.push(RuleAttribute::FwMark(mark.value));
        attributes.push(RuleAttribute::FwMask(mark.mask));
    }

    if rule.skips_default_route {
        attributes.push(RuleAttribute::SuppressPrefixLen(0));
    }

    attributes.extend(rule.from.map(|net| RuleAttribute::Source(net.network())));
    attributes.extend(rule.to.map(|net| RuleAttribute::Destination(net.network())));

    message
}

pub(super) const fn address_family(ip_version: IpVersion) -> AddressFamily {
    match ip_version {
        IpVersion::V4 => AddressFamily::Inet,
        IpVersion::V6 => AddressFamily::Inet6,
    }
}

/// The value for the 8-bit table field in the header. Larger numbers go only in the 32-bit attribute.
fn header_table(table: u32) -> u8 {
    u8::try_from(table).unwrap_or(0)
}

pub(super) const WITHOUT_STATS: LinkAttribute = LinkAttribute::ExtMask(LinkExtMask::SkipStats);
/// `NETNSA_NSID_NOT_ASSIGNED`.
const NSID_NOT_ASSIGNED: i32 = -1;
/// Applications add their own multicast routes with metric 0, so ours use a higher one to avoid
/// colliding.
const GROUP_ROUTE_METRIC: u32 = 1024;
