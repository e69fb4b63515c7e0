use std::collections::BTreeSet;

use ipnet::IpNet;
use overlay_core::MacAddr;

use super::group::LinkGroup;
use super::name::LinkName;

/// A network interface, whoever owns it.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Interface {
    /// The index.
    pub index: u32,
    /// The name. If that is not UTF-8, this is `?` and the index.
    pub name: LinkName,
    /// The ownership tag; see [`Ownership::group`](super::Ownership::group).
    pub group: LinkGroup,
    /// The link type as the kernel names it (`veth`, `bridge`, `vxlan`, …), or `loopback`, or
    /// `device` for hardware.
    pub kind: String,
    /// The MAC address, if it has one of six bytes.
    pub mac: Option<MacAddr>,
    /// The MTU in bytes.
    pub mtu: u32,
    /// Whether the interface is administratively up.
    pub up: bool,
    /// The addresses with their prefix lengths.
    pub addresses: BTreeSet<IpNet>,
    /// The bridge that it is a port of.
    pub master: Option<LinkName>,
    /// For a macvlan, the device that it is on top of, unless that is in another namespace.
    pub lower: Option<LinkName>,
}
