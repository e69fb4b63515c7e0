use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use overlay_core::{MacAddr, VXLAN_PORT, Vni};

use super::name::LinkName;
use super::route::Route;
use crate::netns::NetNs;

/// A desired link.
///
/// A veth pair between a bridge and another network namespace:
///
/// ```no_run
/// use std::sync::Arc;
/// use ipnet::IpNet;
/// use overlay_linux::{link::{Link, LinkName, NetnsLink}, netns::NetNs};
///
/// let task = Arc::new(NetNs::create()?);
/// let eth0 = NetnsLink::new(task, LinkName::new("eth0")?).with_address("10.0.1.5/24".parse::<IpNet>()?);
/// let port = Link::veth(eth0).with_master(LinkName::new("br-web")?);
/// # drop(port);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Link {
    /// The type of the device.
    pub kind: LinkKind,
    /// The MAC address, or `None` to leave it as it is. A new link then gets a random one.
    pub mac: Option<MacAddr>,
    /// The MTU in bytes, or `None` to leave it as it is.
    pub mtu: Option<u32>,
    /// The largest GSO packet in bytes, or `None` to leave it as it is. The kernel's default is 65536.
    pub gso_max_size: Option<u32>,
    /// The bridge that the device is a port of, if any.
    pub master: Option<LinkName>,
    /// Whether this bridge port is cut off from other isolated ports.
    pub isolated: bool,
    /// A MAC address that the bridge sends to this port, even if its frames arrive on another: a
    /// static and sticky FDB entry. It lasts until the port leaves the bridge, or another claims it.
    pub sticky_mac: Option<MacAddr>,
    /// The addresses, with prefix lengths. IPv6 duplicate address detection is skipped.
    ///
    /// Other addresses are deleted, except link-local IPv6 addresses and those of
    /// [`LinkKind::Existing`] links.
    pub addresses: BTreeSet<IpNet>,
    /// Whether the link is administratively up.
    pub up: bool,
}

/// The type of a link, and the options of that type.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum LinkKind {
    /// A bridge. Spanning tree, multicast snooping and the bridge's own netfilter options are off.
    ///
    /// If the module `br_netfilter` is loaded, netfilter still processes the frames as long as the
    /// sysctls `net.bridge.bridge-nf-call-iptables`, `-ip6tables` and `-arptables` of the namespace
    /// are 1, which is the default. Set them to 0 in [`Desired::sysctls`](super::Desired::sysctls)
    /// if no other program needs them. This is possible in a user namespace, too.
    Bridge,
    /// A VXLAN device.
    Vxlan(Vxlan),
    /// A veth pair whose other end is in another namespace.
    Veth(NetnsLink),
    /// A macvlan in another namespace, on top of a device of this one.
    Macvlan(Macvlan),
    /// A link that someone else owns, such as `lo` or a physical interface. It is never created or
    /// deleted. Missing settings and addresses are added, but are not removed when no longer
    /// desired.
    Existing,
}

/// The options of a VXLAN device. Changing any of them recreates the device. It never learns FDB entries.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Vxlan {
    /// The network identifier.
    pub vni: Vni,
    /// The source address of the tunnel's packets: an address of this host.
    pub local: IpAddr,
    /// The UDP port, normally 4789 (RFC 7348).
    pub port: u16,
    /// Whether the device answers ARP and ND requests from the neighbour table instead of
    /// forwarding them.
    pub proxy: bool,
}

/// A macvlan in bridge mode. Macvlans on the same lower device exchange frames directly, and all
/// other frames go through that device.
///
/// It connects a virtual machine's TAP device to its router. The lower device must not be a bridge
/// port or have a smaller MTU, and its own namespace cannot reach the macvlans through it.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Macvlan {
    /// The lower device, in this namespace.
    pub lower: LinkName,
    /// The macvlan.
    pub link: NetnsLink,
}

/// A link in another network namespace, either a veth peer or a macvlan. It is always brought up.
///
/// New veth peers of one namespace are created in the order of their keys in
/// [`Desired::links`](super::Desired::links), starting with those that have an [`index`](Self::index).
/// `SIOCGIFCONF` lists them in that order, whereas netlink lists them by index.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct NetnsLink {
    /// The namespace that the link lives in.
    pub netns: Arc<NetNs>,
    /// The link's name in that namespace, such as `eth0`.
    pub name: LinkName,
    /// The interface index of a new veth peer, if it is free. The kernel chooses one otherwise, and
    /// an existing link keeps the one that it has.
    pub index: Option<u32>,
    /// The MAC address, or `None` to leave it as it is. A new link then gets a random one.
    pub mac: Option<MacAddr>,
    /// The MTU in bytes, or `None` to leave it as it is.
    pub mtu: Option<u32>,
    /// Whether a program in the namespace may lower the MTU of a veth peer. Its value then lasts until
    /// the MTU of the pair's other end changes.
    pub may_lower_mtu: bool,
    /// The largest GSO packet in bytes, or `None` to leave it as it is.
    pub gso_max_size: Option<u32>,
    /// Whether IPv6 is off, without even a link-local address, unless `addresses` has an IPv6 address.
    /// Such a link also ignores router advertisements.
    ///
    /// A program in the namespace can overrule this with the sysctl `disable_ipv6`. If it turns IPv6
    /// off, the IPv6 addresses are left out.
    pub has_ipv6_on_demand: bool,
    /// The addresses, with prefix lengths. Addresses that we added earlier are deleted when no
    /// longer listed, while those added by others are left alone.
    pub addresses: BTreeSet<IpNet>,
    /// The routes through this link; [`Route::dev`] is ignored. They must be in the main table,
    /// except that multicast routes may be in the local table, where the kernel keeps its own for
    /// IPv6.
    pub routes: BTreeSet<Route>,
}

impl Link {
    /// The link in another namespace that belongs to this one.
    pub(super) const fn in_other_namespace(&self) -> Option<&NetnsLink> {
        if let LinkKind::Veth(link) | LinkKind::Macvlan(Macvlan { link, .. }) = &self.kind {
            return Some(link);
        }
        None
    }

    fn of_kind(kind: LinkKind) -> Self {
        Self {
            kind,
            mac: None,
            mtu: None,
            gso_max_size: None,
            master: None,
            isolated: false,
            sticky_mac: None,
            addresses: BTreeSet::new(),
            up: true,
        }
    }

    /// Describes a bridge that is up.
    #[must_use]
    pub fn bridge() -> Self {
        Self::of_kind(LinkKind::Bridge)
    }

    /// Describes a VXLAN device that is up.
    #[must_use]
    pub fn vxlan(vxlan: Vxlan) -> Self {
        Self::of_kind(LinkKind::Vxlan(vxlan))
    }

    /// Describes the local end of a veth pair that is up.
    #[must_use]
    pub fn veth(other_end: NetnsLink) -> Self {
        Self::of_kind(LinkKind::Veth(other_end))
    }

    /// A macvlan `link` on top of `lower`.
    ///
    /// The macvlan lives in `link`'s namespace and takes its settings from `link`; the other fields
    /// of the returned [`Link`] are ignored. Its key in [`Desired::links`](super::Desired::links)
    /// can be any name that no local link has.
    #[must_use]
    pub fn macvlan(lower: LinkName, link: NetnsLink) -> Self {
        Self::of_kind(LinkKind::Macvlan(Macvlan { lower, link }))
    }

    /// Describes a link that someone else owns and that should be up.
    #[must_use]
    pub fn existing() -> Self {
        Self::of_kind(LinkKind::Existing)
    }

    /// Sets the MAC address.
    #[must_use]
    pub fn with_mac(self, mac: MacAddr) -> Self {
        Self {
            mac: Some(mac),
            ..self
        }
    }

    /// Sets the MTU in bytes.
    #[must_use]
    pub fn with_mtu(self, mtu: impl Into<u32>) -> Self {
        Self {
            mtu: Some(mtu.into()),
            ..self
        }
    }

    /// Sets the size of the largest GSO packet, up to 65536 bytes.
    #[must_use]
    pub fn with_gso_max_size(self, size: u32) -> Self {
        Self {
            gso_max_size: Some(size),
            ..self
        }
    }

    /// Makes the link a port of a bridge.
    #[must_use]
    pub fn with_master(self, master: LinkName) -> Self {
        Self {
            master: Some(master),
            ..self
        }
    }

    /// Isolates this bridge port from other isolated ports.
    #[must_use]
    pub fn isolated(self) -> Self {
        Self {
            isolated: true,
            ..self
        }
    }

    /// Adds an address.
    #[must_use]
    pub fn with_address(mut self, address: impl Into<IpNet>) -> Self {
        self.addresses.insert(address.into());
        self
    }
}

impl Vxlan {
    /// The outer source ports, which spread flows across network paths and receive queues. The range
    /// is far smaller than the kernel's default because each port can occupy a conntrack entry.
    pub const SOURCE_PORTS: std::ops::Range<u16> = 49_152..49_152 + 256;

    /// A device for port 4789, without proxy.
    #[must_use]
    pub const fn new(vni: Vni, local: IpAddr) -> Self {
        Self {
            vni,
            local,
            port: VXLAN_PORT,
            proxy: false,
        }
    }

    /// Answers ARP and ND requests from the neighbour table.
    #[must_use]
    pub const fn with_proxy(self) -> Self {
        Self {
            proxy: true,
            ..self
        }
    }
}

impl NetnsLink {
    /// A link with the name `name` in the namespace `netns`.
    #[must_use]
    pub fn new(netns: Arc<NetNs>, name: LinkName) -> Self {
        Self {
            netns,
            name,
            index: None,
            mac: None,
            mtu: None,
            may_lower_mtu: false,
            gso_max_size: None,
            has_ipv6_on_demand: false,
            addresses: BTreeSet::new(),
            routes: BTreeSet::new(),
        }
    }

    /// Sets the MAC address.
    #[must_use]
    pub fn with_mac(self, mac: MacAddr) -> Self {
        Self {
            mac: Some(mac),
            ..self
        }
    }

    /// Sets the MTU in bytes.
    #[must_use]
    pub fn with_mtu(self, mtu: impl Into<u32>) -> Self {
        Self {
            mtu: Some(mtu.into()),
            ..self
        }
    }

    /// Sets the size of the largest GSO packet, up to 65536 bytes.
    #[must_use]
    pub fn with_gso_max_size(self, size: u32) -> Self {
        Self {
            gso_max_size: Some(size),
            ..self
        }
    }

    /// Adds an address.
    #[must_use]
    pub fn with_address(mut self, address: impl Into<IpNet>) -> Self {
        self.addresses.insert(address.into());
        self
    }
}
