use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;

pub use overlay_core::wire::IpVersion;

use super::name::LinkName;

/// A route. Multicast and broadcast routes are given metric 1024, so that an application's own
/// routes take precedence.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Route {
    /// The routing table; usually [`Route::MAIN`].
    pub table: u32,
    /// The destination; a prefix of length 0 is the default route.
    pub dest: IpNet,
    /// The next hop, or `None` if the destination is on-link. That of an IPv4 route may be an IPv6 address.
    pub via: Option<IpAddr>,
    /// The outgoing interface, or `None` to let the kernel derive it from `via`.
    pub dev: Option<LinkName>,
    /// Treat `via` as on-link even if it is outside the interface's subnets.
    pub onlink: bool,
    /// The source address of packets that this host sends.
    pub src: Option<IpAddr>,
    /// The path MTU in bytes, which also limits the TCP segment size in both directions. Defaults
    /// to the interface's MTU.
    pub mtu: Option<u32>,
    /// Limits an IPv4 route to packets with this TOS byte; 0 means all packets.
    pub tos: u8,
}

/// One of the ways that a route can send a packet.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct NextHop {
    /// The index of the outgoing interface.
    pub link: u32,
    /// See [`Route::via`].
    pub via: Option<IpAddr>,
    /// See [`Route::onlink`](Route#structfield.onlink).
    pub onlink: bool,
    /// Whether the packet gets a further header, such as MPLS, which a [`Route`] cannot express.
    pub is_encapsulated: bool,
}

/// A policy routing rule, which selects the routing table for matching packets. A selector that is
/// `None` matches everything.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Rule {
    /// Packets of this IP version.
    pub ip_version: IpVersion,
    /// The preference. Rules with a lower one are evaluated first.
    pub pref: u32,
    /// Matches packets from this interface.
    pub iif: Option<LinkName>,
    /// Matches packets with this mark.
    pub mark: Option<Mark>,
    /// Matches packets from this network.
    pub from: Option<IpNet>,
    /// Matches packets to this network.
    pub to: Option<IpNet>,
    /// The routing table.
    pub table: u32,
    /// Goes on to the next rule if the table has only a default route for the packet (`suppress_prefixlength 0`).
    pub skips_default_route: bool,
}

/// A packet mark: `packet & mask == value`.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Mark {
    /// The value of the bits in the mask.
    pub value: u32,
    /// The bits that are compared.
    pub mask: u32,
}

/// `0.0.0.0/0` or `::/0`.
pub(super) fn all_addresses(ip_version: IpVersion) -> IpNet {
    match ip_version {
        IpVersion::V4 => IpNet::V4(ipnet::Ipv4Net::default()),
        IpVersion::V6 => IpNet::V6(ipnet::Ipv6Net::default()),
    }
}

/// A route as [`Netlink::for_each_route`](super::Netlink::for_each_route) shows it.
#[derive(Clone, Copy, Debug)]
pub struct RouteEntry<'a> {
    /// The route without its device. Its `via` and `onlink` do not count.
    pub route: &'a Route,
    /// Of several routes to a destination, the one with the lowest metric is used.
    pub metric: u32,
    /// Its next hops, even if they come from a next-hop object.
    pub next_hops: &'a [NextHop],
}

impl Route {
    /// The number of the main table.
    pub const MAIN: u32 = 254;
    /// The number of the table with the host's own addresses.
    pub const LOCAL: u32 = 255;

    /// A route in the main table to a network behind a next hop.
    #[must_use]
    pub fn via(dest: IpNet, via: IpAddr) -> Self {
        Self {
            table: Self::MAIN,
            dest: dest.trunc(),
            via: Some(via),
            dev: None,
            onlink: false,
            src: None,
            mtu: None,
            tos: 0,
        }
    }

    /// A route in the main table to a network on the link `dev`. With `lo`, all addresses of the
    /// network belong to this host.
    #[must_use]
    pub fn on_link(dest: IpNet, dev: LinkName) -> Self {
        Self {
            table: Self::MAIN,
            dest: dest.trunc(),
            via: None,
            dev: Some(dev),
            onlink: false,
            src: None,
            mtu: None,
            tos: 0,
        }
    }

    /// The default route of the next hop's IP version.
    #[must_use]
    pub fn default_via(via: IpAddr) -> Self {
        Self::via(all_addresses(IpVersion::of(via)), via)
    }

    /// Sets the routing table.
    #[must_use]
    pub fn in_table(self, table: u32) -> Self {
        Self { table, ..self }
    }

    /// Sets the outgoing interface, and treats the next hop as being on its link.
    #[must_use]
    pub fn onlink(self, dev: LinkName) -> Self {
        Self {
            dev: Some(dev),
            onlink: true,
            ..self
        }
    }
}

impl Rule {
    /// A rule for all packets of an IP version.
    #[must_use]
    pub const fn new(ip_version: IpVersion, pref: u32, table: u32) -> Self {
        Self {
            ip_version,
            pref,
            iif: None,
            mark: None,
            from: None,
            to: None,
            table,
            skips_default_route: false,
        }
    }

    /// Ignores the default route of the table.
    #[must_use]
    pub fn without_default_route(self) -> Self {
        Self {
            skips_default_route: true,
            ..self
        }
    }

    /// Selects packets with this mark only.
    #[must_use]
    pub fn with_mark(self, value: u32, mask: u32) -> Self {
        Self {
            mark: Some(Mark { value, mask }),
            ..self
        }
    }
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "route {}", self.dest)?;
        if let Some(via) = self.via {
            write!(f, " via {via}")?;
        }
        if let Some(dev) = &self.dev {
            write!(f, " on {dev:?}")?;
        }
        if self.table == Self::MAIN {
            Ok(())
        } else {
            write!(f, " in table {}", self.table)
        }
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "rule {}", self.pref)?;
        if let Some(iif) = &self.iif {
            write!(f, " in {iif:?}")?;
        }
        if let Some(mark) = self.mark {
            write!(f, " mark {:#x}/{:#x}", mark.value, mark.mask)?;
        }
        if let Some(from) = self.from {
            write!(f, " from {from}")?;
        }
        if let Some(to) = self.to {
            write!(f, " to {to}")?;
        }
        write!(f, " table {}", self.table)?;
        if self.skips_default_route {
            write!(f, " without its default route")?;
        }
        Ok(())
    }
}
