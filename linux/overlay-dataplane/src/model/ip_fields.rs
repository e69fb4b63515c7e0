//! What differs between IPv4 and IPv6 in nf_tables rules, so that each chain is written once.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use overlay_linux::{
    link::IpVersion,
    nft::{Field, Rule, Set, TableKey, Type, WritableField},
};

/// Header fields and names of one IP version.
#[derive(Clone, Copy, Debug)]
pub(crate) struct IpFields {
    pub(crate) version: IpVersion,
    pub(crate) source: Field,
    pub(crate) destination: Field,
    pub(crate) writable_destination: WritableField,
    /// The source of the connection's first packet.
    pub(crate) client: Field,
    /// The destination of the connection's first packet, before DNAT.
    pub(crate) server: Field,
    /// The address that answers the connection, which differs from `server` after DNAT.
    pub(crate) backend: Field,
    pub(crate) address_type: Type,
}

impl IpFields {
    pub(crate) const V4: Self = Self {
        version: IpVersion::V4,
        source: Field::IpSource,
        destination: Field::IpDestination,
        writable_destination: WritableField::IpDestination,
        client: Field::CtIpSource,
        server: Field::CtIpDestination,
        backend: Field::CtReplyIpSource,
        address_type: Type::Ipv4,
    };

    pub(crate) const V6: Self = Self {
        version: IpVersion::V6,
        source: Field::Ip6Source,
        destination: Field::Ip6Destination,
        writable_destination: WritableField::Ip6Destination,
        client: Field::CtIp6Source,
        server: Field::CtIp6Destination,
        backend: Field::CtReplyIp6Source,
        address_type: Type::Ipv6,
    };

    pub(crate) const BOTH: [Self; 2] = [Self::V4, Self::V6];

    pub(crate) const fn of(ip: IpAddr) -> Self {
        match ip {
            IpAddr::V4(_) => Self::V4,
            IpAddr::V6(_) => Self::V6,
        }
    }

    pub(crate) const fn of_version(version: IpVersion) -> Self {
        match version {
            IpVersion::V4 => Self::V4,
            IpVersion::V6 => Self::V6,
        }
    }

    /// The loopback range.
    pub(crate) const fn loopback(self) -> IpNet {
        match self.version {
            IpVersion::V4 => IpNet::new_assert(IpAddr::V4(Ipv4Addr::new(127, 0, 0, 0)), 8),
            IpVersion::V6 => IpNet::new_assert(IpAddr::V6(Ipv6Addr::LOCALHOST), 128),
        }
    }

    /// A table that sees only packets of this version.
    pub(crate) fn table(self, name: &str) -> TableKey {
        match self.version {
            IpVersion::V4 => TableKey::ip(name),
            IpVersion::V6 => TableKey::ip6(name),
        }
    }

    /// The name of this version's set in a table that sees both.
    pub(crate) fn name(self, set: &str) -> String {
        match self.version {
            IpVersion::V4 => format!("{set}-ipv4"),
            IpVersion::V6 => format!("{set}-ipv6"),
        }
    }

    /// Matches all packets of this version, in a table that sees both.
    pub(crate) fn packets(self) -> Rule {
        // `NFPROTO_IPV4` and `NFPROTO_IPV6`.
        let family: u8 = match self.version {
            IpVersion::V4 => 2,
            IpVersion::V6 => 10,
        };
        Rule::new().when(Field::NfProtocol, family)
    }

    /// The set of those addresses that have this version.
    pub(crate) fn set_of(self, addresses: impl IntoIterator<Item = IpAddr>) -> Set {
        let mut set = Set::keys([self.address_type]);
        for addr in addresses.into_iter().filter(|addr| self.matches(*addr)) {
            set = set.member(addr);
        }
        set
    }

    pub(crate) fn matches(self, ip: IpAddr) -> bool {
        IpVersion::of(ip) == self.version
    }
}
