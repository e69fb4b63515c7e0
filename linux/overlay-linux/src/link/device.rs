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
    /// The MAC address; `None`: any.
    pub mac: Option<MacAddr>,
    /// The MTU in bytes; `None`: any.
    pub mtu: Option<u32>,
    /// The maximum length of packets that the device segments, in bytes; `None`: any. The kernel's
    /// default is 65536.
    pub gso_max_size: Option<u32>,
    /// The bridge that the device is a port of; `None`: it is no port.
    pub master: Option<LinkName>,
    /// Whether this bridge port exchanges no frames with other isolated ports.
    pub isolated: bool,
    /// The addresses with their prefix lengths. For IPv6 there is no duplicate address detection.
    ///
    /// Other addresses are deleted, except link-local IPv6 addresses and those of
    /// [`LinkKind::Existing`] links.
    pub addresses: BTreeSet<IpNet>,
    /// Whether the link is set up.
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
    /// A link of another owner, such as `lo` or an interface of the host. It is neither created nor
    /// deleted; missing settings and addresses are added, and stay when they are not desired any
    /// more.
    Existing,
}

/// The options of a VXLAN device. If one of them has to change, the device is deleted and created
/// again.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Vxlan {
    /// The network identifier.
    pub vni: Vni,
    /// The source address of the tunnel's packets: an address of this host.
    pub local: IpAddr,
    /// The UDP port. 4789, as in RFC 7348.
    pub port: u16,
    /// Whether the device answers ARP and ND requests from the neighbour table instead of
    /// forwarding them.
    pub proxy: bool,
    /// Whether the device learns FDB entries from received packets.
    pub learning: bool,
}

/// A macvlan in bridge mode: macvlans on the same device exchange frames directly, all other frames
/// go through the device.
///
/// Packets pass two devices less than with a veth pair and a bridge. The lower device must not be a
/// port of a bridge. Its namespace cannot reach the macvlans through it.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Macvlan {
    /// The lower device, in this namespace.
    pub lower: LinkName,
    /// The macvlan.
    pub link: NetnsLink,
}

/// A link in another network namespace: the other end of a veth pair, or a macvlan. It is always
/// set up.
///
/// New links of one namespace are created in the order of their keys in
/// [`Desired::links`](super::Desired::links), unless the lower device of a macvlan has to be
/// changed first. Programs list them in that order.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct NetnsLink {
    /// Its namespace.
    pub netns: Arc<NetNs>,
    /// Its name there, such as `eth0`.
    pub name: LinkName,
    /// The MAC address; `None`: any.
    pub mac: Option<MacAddr>,
    /// The MTU in bytes; `None`: any.
    pub mtu: Option<u32>,
    /// The maximum length of packets that the device segments, in bytes; `None`: any.
    pub gso_max_size: Option<u32>,
    /// The addresses with their prefix lengths. Formerly desired ones are deleted. Those that other
    /// programs have added stay.
    pub addresses: BTreeSet<IpNet>,
    /// The routes through this link; [`Route::dev`] is ignored. They are in the main table. Those
    /// to multicast addresses may be in the local table, where the kernel has its own for IPv6.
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
            addresses: BTreeSet::new(),
            up: true,
        }
    }

    /// A bridge, set up.
    #[must_use]
    pub fn bridge() -> Self {
        Self::of_kind(LinkKind::Bridge)
    }

    /// A VXLAN device, set up.
    #[must_use]
    pub fn vxlan(vxlan: Vxlan) -> Self {
        Self::of_kind(LinkKind::Vxlan(vxlan))
    }

    /// This end of a veth pair, set up.
    #[must_use]
    pub fn veth(other_end: NetnsLink) -> Self {
        Self::of_kind(LinkKind::Veth(other_end))
    }

    /// A macvlan `link` on top of `lower`.
    ///
    /// It is not in this namespace. Its key in [`Desired::links`](super::Desired::links) only has
    /// to differ from the names of the links here, and the settings of the [`Link`] are ignored;
    /// those of `link` count.
    #[must_use]
    pub fn macvlan(lower: LinkName, link: NetnsLink) -> Self {
        Self::of_kind(LinkKind::Macvlan(Macvlan { lower, link }))
    }

    /// A link of another owner, set up.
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

    /// Sets the maximum length of packets that the device segments, in bytes: at most 65536.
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

    /// Exchanges no frames with other isolated ports of the bridge.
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

    /// A device for port 4789, without proxy and learning.
    #[must_use]
    pub const fn new(vni: Vni, local: IpAddr) -> Self {
        Self {
            vni,
            local,
            port: VXLAN_PORT,
            proxy: false,
            learning: false,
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

    /// Learns FDB entries from received packets.
    #[must_use]
    pub const fn with_learning(self) -> Self {
        Self {
            learning: true,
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
            mac: None,
            mtu: None,
            gso_max_size: None,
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

    /// Sets the maximum length of packets that the device segments, in bytes: at most 65536.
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

    /// Adds a route.
    #[must_use]
    pub fn with_route(mut self, route: Route) -> Self {
        self.routes.insert(route);
        self
    }
}
