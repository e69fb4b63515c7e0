//! Addressing on the gateway bridge, which connects workloads to networks outside the cluster.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use overlay_linux::link::{IpVersion, Route};

use crate::model::ip_fields::IpFields;

/// The subnets of the gateway bridge.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct GatewayBridge {
    /// The bridge's own address, with the prefix length of its subnet.
    pub(crate) address: Ipv4Net,
    /// Whether the bridge also has an IPv6 subnet, which it does if the host serves published ports
    /// over IPv6.
    pub(crate) ipv6: bool,
}

/// How much IPv6 a namespace has on the gateway bridge. Each gets no more than it needs, because IPv6
/// changes how programs behave: they leave from an address that no allowlist has, and glibc sorts the
/// IPv4 addresses of a name as soon as there is an IPv6 address.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum GatewayIpv6 {
    Off,
    /// An address, at which published TCP ports serve IPv6 clients.
    Inbound,
    /// A default route as well, which UDP and SCTP need for their replies.
    Replies,
    /// The right to open connections over that route.
    Outbound,
}

impl GatewayBridge {
    /// The same as Docker's.
    pub(crate) const DEFAULT_ADDRESS: Ipv4Net =
        Ipv4Net::new_assert(Ipv4Addr::new(172, 18, 0, 1), 16);

    /// How many namespaces can have a gateway interface. A Linux bridge has 1,023 ports, and the lanes of the
    /// finisher take two.
    pub(crate) const MAX_NAMESPACES: usize = 1021;

    /// A unique local subnet ([RFC 4193]). It was randomly generated once, and is the same on all
    /// hosts.
    ///
    /// [RFC 4193]: https://www.rfc-editor.org/rfc/rfc4193
    pub(crate) const IPV6_SUBNET: Ipv6Net =
        Ipv6Net::new_assert(Ipv6Addr::new(0xfd73, 0xaeaa, 0xb819, 0, 0, 0, 0, 0), 64);

    /// The bridge's own address for the given IP version.
    pub(crate) fn own(&self, version: IpVersion) -> IpNet {
        self.interface(self.address.addr(), version)
    }

    /// The destination under which the host's forward chains see connections to the routing mesh.
    pub(crate) fn mesh_stand_in(&self, version: IpVersion) -> IpAddr {
        self.interface(mesh_stand_in(self.address), version).addr()
    }

    /// The IP versions in which the bridge has an address.
    pub(crate) fn ip_versions(&self) -> &'static [IpFields] {
        if self.ipv6 {
            &[IpFields::V4, IpFields::V6]
        } else {
            &[IpFields::V4]
        }
    }

    /// The IPv4 or IPv6 address of the interface identified by `ip`. The IPv6 address embeds `ip`
    /// in its low 32 bits.
    pub(crate) fn interface(&self, ip: Ipv4Addr, version: IpVersion) -> IpNet {
        match version {
            IpVersion::V4 => Ipv4Net::new_assert(ip, self.address.prefix_len()).into(),
            IpVersion::V6 => {
                let bits = Self::IPV6_SUBNET.addr().to_bits() | u128::from(ip.to_bits());
                let prefix_len = Self::IPV6_SUBNET.prefix_len();
                Ipv6Net::new_assert(Ipv6Addr::from_bits(bits), prefix_len).into()
            }
        }
    }
}

/// Allocates the addresses of workloads on the gateway bridge.
#[derive(Clone, Debug)]
pub(crate) struct GatewayAddresses {
    /// The bridge's own address.
    address: Ipv4Net,
    /// The most recent allocation. Continuing from here delays the reuse of released addresses,
    /// which conntrack entries may still refer to.
    last: Ipv4Addr,
    /// Addresses that were in use before a restart. They are avoided because their workloads may
    /// yet be described.
    inherited: BTreeSet<Ipv4Addr>,
}

impl GatewayAddresses {
    /// Creates an allocator, recovering the addresses in use from the host's per-workload `routes`.
    pub(crate) fn new(address: Ipv4Net, routes: &[Route]) -> Self {
        let mut inherited = BTreeSet::new();
        for route in routes {
            if let IpNet::V4(dest) = route.dest
                && dest.prefix_len() == 32
                && address.contains(&dest)
            {
                inherited.insert(dest.addr());
            }
        }

        Self {
            address,
            last: inherited.last().copied().unwrap_or(address.addr()),
            inherited,
        }
    }

    pub(crate) const fn address(&self) -> Ipv4Net {
        self.address
    }

    pub(crate) fn subnet(&self) -> Ipv4Net {
        self.address.trunc()
    }

    /// Allocates an address that is not in `used`, preferring one of the addresses that the
    /// workload already has (`present`). Returns `None` if the subnet is exhausted.
    pub(crate) fn allocate(
        &mut self,
        used: &BTreeSet<Ipv4Addr>,
        present: &[IpAddr],
    ) -> Option<Ipv4Addr> {
        // Reusing the current address keeps the workload's connections alive across a restart.
        let own = self.address.addr();
        for addr in present {
            if let IpAddr::V4(addr) = addr
                && self.address.contains(addr)
                && *addr != own
                && !used.contains(addr)
            {
                self.inherited.remove(addr);
                self.last = self.last.max(*addr);
                return Some(*addr);
            }
        }

        let mut free = self
            .address
            .hosts()
            .filter(|addr| *addr != own && !used.contains(addr));
        let stand_in = mesh_stand_in(self.address);
        let is_preferred = |addr: &Ipv4Addr| *addr != stand_in && !self.inherited.contains(addr);
        let mut preferred = free.clone().filter(is_preferred);

        // Continue after the last allocation, then wrap around. Only then take an inherited address, or the
        // one that firewall rules mistake for the routing mesh.
        let after_last = self
            .address
            .hosts()
            .skip_while(|addr| *addr <= self.last)
            .find(|addr| *addr != own && !used.contains(addr) && is_preferred(addr));
        let addr = after_last
            .or_else(|| preferred.next())
            .or_else(|| free.next())?;

        self.last = addr;
        Some(addr)
    }
}

/// The first address besides the bridge's own, which Docker gives to its ingress namespace.
fn mesh_stand_in(bridge: Ipv4Net) -> Ipv4Addr {
    let own = bridge.addr();
    bridge.hosts().find(|addr| *addr != own).unwrap_or(own)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::link_names;

    #[test]
    fn addresses_continue_after_the_last_one_and_wrap_around() {
        let mut addresses = GatewayAddresses::new("192.0.2.1/29".parse().unwrap(), &[]);
        for last in 3..=6 {
            assert_eq!(addresses.allocate(&BTreeSet::new(), &[]), Some(addr(last)));
        }

        assert_eq!(addresses.allocate(&[addr(3)].into(), &[]), Some(addr(4)));
        let others = (3..=6).map(addr).collect();
        assert_eq!(addresses.allocate(&others, &[]), Some(addr(2)));
        assert_eq!(addresses.allocate(&(2..=6).map(addr).collect(), &[]), None);
    }

    #[test]
    fn a_workload_of_an_earlier_data_plane_keeps_its_address_also_if_it_is_described_last() {
        let route = Route::on_link("192.0.2.2/32".parse().unwrap(), link_names::name("br0"));
        let mut addresses = GatewayAddresses::new("192.0.2.1/29".parse().unwrap(), &[route]);
        assert_eq!(addresses.allocate(&BTreeSet::new(), &[]), Some(addr(3)));

        let present = ["10.0.1.5".parse().unwrap(), addr(2).into()];
        assert_eq!(
            addresses.allocate(&[addr(3)].into(), &present),
            Some(addr(2))
        );
    }

    #[test]
    fn an_adopted_address_is_not_the_next_one_after_its_release() {
        let mut addresses = GatewayAddresses::new("192.0.2.1/29".parse().unwrap(), &[]);
        addresses.allocate(&BTreeSet::new(), &[addr(3).into()]);
        assert_eq!(addresses.allocate(&BTreeSet::new(), &[]), Some(addr(4)));
    }

    #[test]
    fn ipv6_addresses_follow_from_ipv4_addresses() {
        let bridge = GatewayBridge {
            address: GatewayBridge::DEFAULT_ADDRESS,
            ipv6: true,
        };

        let ipv6 = bridge.interface(Ipv4Addr::new(172, 18, 3, 2), IpVersion::V6);
        assert_eq!(ipv6.to_string(), "fd73:aeaa:b819::ac12:302/64");
    }

    fn addr(last: u8) -> Ipv4Addr {
        Ipv4Addr::new(192, 0, 2, last)
    }
}
