use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use overlay_core::{MacAddr, Vni};

use super::desired::{FdbEntry, NeighbourKey};
use super::group::LinkGroup;
use super::name::LinkName;
use super::route::{Route, Rule};
use crate::netns::NetNs;

/// The state of a namespace as read by [`Netlink::observe`](super::Netlink::observe), limited to
/// objects that are owned or desired.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Observed {
    /// Links by name. Macvlans in other namespaces appear under their key in the desired state.
    pub links: BTreeMap<LinkName, ObservedLink>,
    /// Owned macvlans on top of links of this namespace that are not desired.
    pub orphan_macvlans: BTreeSet<OrphanMacvlan>,
    /// Permanent neighbours on these links.
    pub neighbours: BTreeMap<NeighbourKey, MacAddr>,
    /// FDB entries of the VXLAN devices.
    pub fdb: BTreeSet<FdbEntry>,
    /// The ports of the sticky FDB entries of bridges, with their addresses.
    pub sticky_macs: BTreeSet<(LinkName, MacAddr)>,
    /// Routes.
    pub routes: BTreeSet<Route>,
    /// Policy rules in order, including any duplicates.
    pub rules: Vec<Rule>,
    /// The values of the desired sysctls that exist.
    pub sysctls: BTreeMap<String, String>,
}

/// An observed link.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ObservedLink {
    /// The ownership tag.
    pub group: LinkGroup,
    /// The type of the device.
    pub kind: ObservedKind,
    /// The MAC address.
    pub mac: Option<MacAddr>,
    /// The MTU in bytes.
    pub mtu: u32,
    /// The largest GSO packet in bytes.
    pub gso_max_size: u32,
    /// The bridge that the device is a port of.
    pub master: Option<LinkName>,
    /// Whether this bridge port is cut off from other isolated ports.
    pub isolated: bool,
    /// The addresses with their prefix lengths.
    pub addresses: BTreeSet<IpNet>,
    /// Whether the link is administratively up.
    pub up: bool,
}

/// The type of an observed link.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum ObservedKind {
    /// A bridge.
    Bridge {
        /// Whether spanning tree, multicast snooping and the bridge's netfilter options are off.
        plain: bool,
    },
    /// A VXLAN device.
    Vxlan(ObservedVxlan),
    /// One end of a veth pair.
    Veth {
        /// The peer, if it has the desired namespace and name.
        other_end: Option<ObservedNetnsLink>,
    },
    /// A macvlan with the desired namespace and name.
    Macvlan {
        /// The lower device, in this namespace.
        lower: LinkName,
        /// Whether macvlans on the same device exchange frames directly.
        bridge_mode: bool,
        /// The macvlan.
        link: ObservedNetnsLink,
    },
    /// Another type, by the kernel's name, such as `loopback`.
    Other(String),
}

/// The options of an observed VXLAN device, as in [`Vxlan`](super::Vxlan).
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[expect(missing_docs, reason = "described in `Vxlan`")]
pub struct ObservedVxlan {
    /// `None` for a device in external mode, which takes the VNI from each packet's metadata.
    pub vni: Option<Vni>,
    pub local: Option<IpAddr>,
    pub port: u16,
    pub learning: bool,
    pub proxy: bool,
    /// Whether packets have a UDP checksum.
    pub checksums: bool,
}

/// An owned macvlan in another namespace, on top of a link of this one, that is not desired.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct OrphanMacvlan {
    /// The id by which this namespace refers to the macvlan's.
    pub nsid: i32,
    /// The name of the macvlan.
    pub name: LinkName,
    /// The lower device, in this namespace.
    pub lower: LinkName,
}

/// An observed link in another namespace: the other end of a veth pair, or a macvlan.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ObservedNetnsLink {
    /// The namespace that the link lives in.
    pub netns: Arc<NetNs>,
    /// The link's name in that namespace.
    pub name: LinkName,
    /// The MAC address.
    pub mac: Option<MacAddr>,
    /// The MTU in bytes.
    pub mtu: u32,
    /// The largest GSO packet in bytes.
    pub gso_max_size: u32,
    /// The addresses with their prefix lengths.
    pub addresses: BTreeSet<IpNet>,
    /// Whether the link is administratively up.
    pub up: bool,
    /// Whether IPv6 is enabled.
    pub ipv6: Ipv6State,
    /// The routes through this link that have our protocol number.
    pub routes: BTreeSet<Route>,
}

/// Whether a link has IPv6, according to its sysctl `disable_ipv6`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Ipv6State {
    /// Nobody has turned it off.
    On,
    /// It is off because the link only has it [on demand](super::NetnsLink::has_ipv6_on_demand).
    OffUntilNeeded,
    /// Another program has turned it off.
    Off,
}
