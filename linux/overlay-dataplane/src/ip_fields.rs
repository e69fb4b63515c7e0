//! What differs between IPv4 and IPv6 in nf_tables rules, so that each chain is written once.

use std::net::IpAddr;

use overlay_linux::{
    link::IpVersion,
    nft::{Field, TableKey, Type},
};

/// Header fields and names of one IP version.
#[derive(Clone, Copy, Debug)]
pub(crate) struct IpFields {
    pub(crate) version: IpVersion,
    pub(crate) source: Field,
    pub(crate) destination: Field,
    pub(crate) address_type: Type,
}

impl IpFields {
    pub(crate) const V4: Self = Self {
        version: IpVersion::V4,
        source: Field::IpSource,
        destination: Field::IpDestination,
        address_type: Type::Ipv4,
    };

    pub(crate) const V6: Self = Self {
        version: IpVersion::V6,
        source: Field::Ip6Source,
        destination: Field::Ip6Destination,
        address_type: Type::Ipv6,
    };

    pub(crate) const fn of(ip: IpAddr) -> Self {
        match ip {
            IpAddr::V4(_) => Self::V4,
            IpAddr::V6(_) => Self::V6,
        }
    }

    /// A table that sees only packets of this version.
    pub(crate) fn table(self, name: &str) -> TableKey {
        match self.version {
            IpVersion::V4 => TableKey::ip(name),
            IpVersion::V6 => TableKey::ip6(name),
        }
    }

    pub(crate) fn matches(self, ip: IpAddr) -> bool {
        IpVersion::of(ip) == self.version
    }
}
