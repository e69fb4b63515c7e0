use std::fmt;
use std::sync::Arc;

use ipnet::IpNet;
use overlay_core::MacAddr;

use super::desired::{FdbEntry, NeighbourKey};
use super::device::{Link, LinkKind};
use super::group::LinkGroup;
use super::name::LinkName;
use super::observed::OrphanMacvlan;
use super::route::{Route, Rule};
use super::sysctl;
use crate::netns::NetNs;

/// One step from the observed to the desired state.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Op {
    /// The namespace to change. Defaults to the namespace of the [`Netlink`](super::Netlink) that
    /// applies the step.
    pub netns: Option<Arc<NetNs>>,
    /// The change.
    pub change: Change,
}

/// A change to a namespace. All except `CreateLink` are idempotent.
#[derive(Clone, Debug, Eq, PartialEq)]
#[expect(missing_docs, reason = "the variants name their fields")]
#[non_exhaustive]
pub enum Change {
    /// Creates a device, a veth pair or a macvlan, tagged with `group`. It starts out down, with no
    /// master or addresses.
    CreateLink {
        name: LinkName,
        link: Link,
        group: LinkGroup,
    },
    /// Deletes a device with its addresses, routes and entries, if it has this group.
    DeleteLink { name: LinkName, group: LinkGroup },
    /// Deletes a macvlan in a namespace that is known only by its nsid.
    DeleteOrphanMacvlan { macvlan: OrphanMacvlan },
    /// Sets the MAC address.
    SetMac { name: LinkName, mac: MacAddr },
    /// Sets the MTU in bytes.
    SetMtu { name: LinkName, mtu: u32 },
    /// Sets the size of the largest GSO packet in bytes.
    SetGsoMaxSize { name: LinkName, size: u32 },
    /// Turns IPv6 on or off for a link that has it [on demand](super::NetnsLink::has_ipv6_on_demand).
    SetIpv6 { name: LinkName, is_on: bool },
    /// Adds the link to a bridge or, with `None`, removes it from its bridge.
    SetMaster {
        name: LinkName,
        master: Option<LinkName>,
    },
    /// Sets whether a bridge port is isolated from other isolated ports.
    SetIsolated { name: LinkName, isolated: bool },
    /// Adds or moves a static and sticky FDB entry of the port's bridge.
    SetStickyMac { name: LinkName, mac: MacAddr },
    /// Switches spanning tree, multicast snooping and the bridge's netfilter options off.
    SetBridgeOptions { name: LinkName },
    /// Sets the link up or down.
    SetUp { name: LinkName, up: bool },
    /// Adds an address, if it does not exist.
    AddAddress { dev: LinkName, address: IpNet },
    /// Deletes an address. The kernel may delete others of the same network with it.
    DeleteAddress { dev: LinkName, address: IpNet },
    /// Adds or replaces a permanent neighbour.
    SetNeighbour { key: NeighbourKey, mac: MacAddr },
    /// Deletes a neighbour.
    DeleteNeighbour { key: NeighbourKey },
    /// Adds an FDB entry, or replaces the one of the same unicast address.
    SetFdb { entry: FdbEntry },
    /// Deletes an FDB entry.
    DeleteFdb { entry: FdbEntry },
    /// Adds a route, or replaces the one to the same destination.
    SetRoute { route: Route },
    /// Deletes a route.
    DeleteRoute { route: Route },
    /// Adds a policy rule.
    AddRule { rule: Rule },
    /// Deletes a policy rule.
    DeleteRule { rule: Rule },
    /// Writes a value below `/proc/sys`.
    SetSysctl { name: String, value: String },
}

impl Op {
    /// Creates a step that applies to the [`Netlink`](super::Netlink)'s own namespace.
    #[must_use]
    pub const fn new(change: Change) -> Self {
        Self {
            netns: None,
            change,
        }
    }

    /// The link that must exist for this step to succeed, if any.
    #[must_use]
    pub fn required_link(&self) -> Option<&LinkName> {
        match &self.change {
            Change::CreateLink {
                link:
                    Link {
                        kind: LinkKind::Macvlan(macvlan),
                        ..
                    },
                ..
            } => Some(&macvlan.lower),
            Change::CreateLink { .. } | Change::DeleteLink { .. } | Change::SetSysctl { .. } => {
                None
            }
            Change::DeleteOrphanMacvlan { .. } => None,
            Change::AddRule { .. } | Change::DeleteRule { .. } => None,
            Change::SetMac { name, .. }
            | Change::SetMtu { name, .. }
            | Change::SetGsoMaxSize { name, .. }
            | Change::SetIpv6 { name, .. }
            | Change::SetMaster { name, .. }
            | Change::SetIsolated { name, .. }
            | Change::SetStickyMac { name, .. }
            | Change::SetBridgeOptions { name }
            | Change::SetUp { name, .. } => Some(name),
            Change::AddAddress { dev, .. } | Change::DeleteAddress { dev, .. } => Some(dev),
            Change::SetNeighbour { key, .. } | Change::DeleteNeighbour { key } => Some(&key.dev),
            Change::SetFdb { entry } | Change::DeleteFdb { entry } => Some(&entry.dev),
            Change::SetRoute { route } | Change::DeleteRoute { route } => route.dev.as_ref(),
        }
    }

    /// The names of all links that this step changes or uses.
    pub fn used_links(&self) -> impl Iterator<Item = &str> {
        let other = if let Change::SetMaster { master, .. } = &self.change {
            master.as_ref().map(LinkName::as_str)
        } else if let Change::SetSysctl { name, .. } = &self.change {
            sysctl::device(name)
        } else {
            None
        };
        self.required_link()
            .map(LinkName::as_str)
            .into_iter()
            .chain(other)
    }
}

impl Change {
    pub(super) const fn is_deletion(&self) -> bool {
        matches!(
            self,
            Self::DeleteLink { .. }
                | Self::DeleteOrphanMacvlan { .. }
                | Self::DeleteAddress { .. }
                | Self::DeleteNeighbour { .. }
                | Self::DeleteFdb { .. }
                | Self::DeleteRoute { .. }
                | Self::DeleteRule { .. }
        )
    }
}

impl fmt::Display for Op {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(netns) = &self.netns {
            write!(f, "in {netns:?}: ")?;
        }
        self.change.fmt(f)
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::CreateLink { name, .. } => write!(f, "link {name:?}: create"),
            Self::DeleteLink { name, .. } => write!(f, "link {name:?}: delete"),
            Self::DeleteOrphanMacvlan {
                macvlan: OrphanMacvlan { nsid, name, lower },
            } => {
                write!(f, "link {name:?} on {lower:?}, in namespace {nsid}: delete")
            }
            Self::SetMac { name, mac } => write!(f, "link {name:?}: set MAC address {mac}"),
            Self::SetMtu { name, mtu } => write!(f, "link {name:?}: set MTU {mtu}"),
            Self::SetGsoMaxSize { name, size } => {
                write!(f, "link {name:?}: set gso_max_size {size}")
            }
            Self::SetIpv6 { name, is_on } => {
                let state = if *is_on { "on" } else { "off" };
                write!(f, "link {name:?}: turn IPv6 {state}")
            }
            Self::SetMaster {
                name,
                master: Some(master),
            } => {
                write!(f, "link {name:?}: add to bridge {master:?}")
            }
            Self::SetMaster { name, master: None } => {
                write!(f, "link {name:?}: remove from its bridge")
            }
            Self::SetIsolated {
                name,
                isolated: true,
            } => write!(f, "link {name:?}: set isolated"),
            Self::SetIsolated {
                name,
                isolated: false,
            } => write!(f, "link {name:?}: set not isolated"),
            Self::SetStickyMac { name, mac } => write!(f, "fdb {mac} on {name:?}: set sticky"),
            Self::SetBridgeOptions { name } => write!(f, "link {name:?}: set bridge options"),
            Self::SetUp { name, up } => {
                write!(f, "link {name:?}: set {}", if *up { "up" } else { "down" })
            }
            Self::AddAddress { dev, address } => write!(f, "address {address} on {dev:?}: add"),
            Self::DeleteAddress { dev, address } => {
                write!(f, "address {address} on {dev:?}: delete")
            }
            Self::SetNeighbour { key, mac } => {
                write!(f, "neighbour {} at {mac} on {:?}: set", key.ip, key.dev)
            }
            Self::DeleteNeighbour { key } => {
                write!(f, "neighbour {} on {:?}: delete", key.ip, key.dev)
            }
            Self::SetFdb { entry } => write!(f, "{entry}: set"),
            Self::DeleteFdb { entry } => write!(f, "{entry}: delete"),
            Self::SetRoute { route } => write!(f, "{route}: set"),
            Self::DeleteRoute { route } => write!(f, "{route}: delete"),
            Self::AddRule { rule } => write!(f, "{rule}: add"),
            Self::DeleteRule { rule } => write!(f, "{rule}: delete"),
            Self::SetSysctl { name, value } => write!(f, "sysctl {name}: set {value:?}"),
        }
    }
}
