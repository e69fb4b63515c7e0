//! Packet marks that name the ingress host of a connection.
//!
//! The backend host stores the mark in the connection's conntrack entry. Replies carry it, and a
//! policy rule selects the routing table with the same number, whose only route leads back to the
//! ingress host.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use ipnet::IpNet;

/// The upper byte of all marks. The lower three bytes are the host part of the host's address in
/// the ingress network.
pub(crate) const BASE: u32 = 0x5a00_0000;
/// Selects the upper byte.
pub(crate) const MASK: u32 = 0xff00_0000;
/// All possible marks, which are also numbers of routing tables.
pub(crate) const RANGE: RangeInclusive<u32> = BASE..=BASE | !MASK;

/// The mark of the host with this address in the ingress network. `None` for IPv6 and for networks
/// of more than 2²⁴ addresses.
pub(crate) fn of_host(address: IpAddr, network: IpNet) -> Option<u32> {
    host_part(address, network).map(|number| BASE | number)
}

/// The number of the host or workload with this address in the ingress network: the host part of the
/// address. `None` also for addresses of other networks.
pub(crate) fn host_part(address: IpAddr, network: IpNet) -> Option<u32> {
    let (IpAddr::V4(address), IpNet::V4(network)) = (address, network) else {
        return None;
    };
    if !network.contains(&address) {
        return None;
    }
    let host = address.to_bits() & network.hostmask().to_bits();
    (host & MASK == 0).then_some(host)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_of_one_ingress_network_have_different_marks() {
        let net: IpNet = "10.0.0.2/24".parse().unwrap();
        assert_eq!(of_host("10.0.0.3".parse().unwrap(), net), Some(0x5a00_0003));
        assert_eq!(
            of_host("10.1.2.3".parse().unwrap(), "10.0.0.0/8".parse().unwrap()),
            Some(0x5a01_0203)
        );
        assert_eq!(of_host("fd00::1".parse().unwrap(), net), None);
        assert_eq!(
            of_host("10.0.1.3".parse().unwrap(), net),
            None,
            "it would have the number of 10.0.0.3"
        );
    }
}
