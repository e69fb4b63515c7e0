//! The subnets that the word `internet` stands for.
//!
//! The word is expanded when a list is parsed, so that nothing else needs a notion of exceptions.

use alloc::vec::Vec;
use core::net::{Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};

/// The first of [`subnets`], which tells cheaply where an expansion might begin.
pub(super) const FIRST: IpNet = v4([1, 0, 0, 0], 8);

/// All public unicast addresses. The ranges for documentation are included, because they stand in for
/// the internet in test setups.
pub(super) fn subnets() -> Vec<IpNet> {
    let mut ipv4 = Vec::new();
    add_public(&mut ipv4, v4([0, 0, 0, 0], 0));
    debug_assert_eq!(ipv4.first(), Some(&FIRST));

    let mut all = ipv4.clone();
    add_public(&mut all, GLOBAL_UNICAST);

    // A NAT64 gateway reaches the IPv4 address in the last 32 bits, so the same exceptions apply there.
    for subnet in ipv4 {
        if let IpNet::V4(subnet) = subnet {
            let addr = NAT64.to_bits() | u128::from(subnet.addr().to_bits());
            all.push(Ipv6Net::new_assert(addr.into(), 96 + subnet.prefix_len()).into());
        }
    }
    all
}

/// Halves `range` until each part is either entirely public or entirely excluded.
fn add_public(subnets: &mut Vec<IpNet>, range: IpNet) {
    if EXCLUDED.iter().any(|excluded| excluded.contains(&range)) {
        return;
    }
    if !EXCLUDED.iter().any(|excluded| range.contains(excluded)) {
        subnets.push(range);
        return;
    }

    let halves = range.subnets(range.prefix_len() + 1);
    for half in halves.expect("the range contains a smaller one") {
        add_public(subnets, half);
    }
}

const fn v4([a, b, c, d]: [u8; 4], prefix_len: u8) -> IpNet {
    IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::new(a, b, c, d), prefix_len))
}

const fn v6(first: u16, prefix_len: u8) -> IpNet {
    let addr = Ipv6Addr::new(first, 0, 0, 0, 0, 0, 0, 0);
    IpNet::V6(Ipv6Net::new_assert(addr, prefix_len))
}

/// Leaves out unique local, link-local, multicast, IPv4-mapped and local-use NAT64 addresses.
const GLOBAL_UNICAST: IpNet = v6(0x2000, 3);
/// The well-known prefix of RFC 6052.
const NAT64: Ipv6Addr = Ipv6Addr::new(0x64, 0xff9b, 0, 0, 0, 0, 0, 0);

const EXCLUDED: [IpNet; 13] = [
    v4([0, 0, 0, 0], 8),        // "this network"
    v4([10, 0, 0, 0], 8),       // private
    v4([100, 64, 0, 0], 10),    // CGNAT, Tailscale and Alibaba Cloud's metadata
    v4([127, 0, 0, 0], 8),      // loopback
    v4([168, 63, 129, 16], 32), // Azure's WireServer
    v4([169, 254, 0, 0], 16),   // link-local, and most clouds' metadata
    v4([172, 16, 0, 0], 12),    // private
    v4([192, 0, 0, 0], 24),     // protocol assignments, and Oracle Cloud's metadata
    v4([192, 168, 0, 0], 16),   // private
    v4([198, 18, 0, 0], 15),    // benchmarking, often used as a private range
    v4([224, 0, 0, 0], 3),      // multicast, reserved and broadcast
    v6(0x2001, 23), // protocol assignments such as Teredo, which embeds any IPv4 address
    v6(0x2002, 16), // 6to4, which does too
];
