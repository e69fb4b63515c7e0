//! The *tag* in a tunnel packet's priority, which says that the boundary has verified its sender, and
//! which peer that is. Unlike the outer header, it survives decapsulation.

use std::net::IpAddr;

use overlay_linux::nft::{Expression, Field, Rule};

/// Narrows a rule to the packets with the tag of any peer.
pub(crate) fn when_from_peer(rule: Rule) -> Rule {
    let prefix = Expression::from(Field::Priority).masked(0xff00_0000);
    rule.when(prefix, u32::from_be_bytes([TAG_PREFIX, 0, 0, 0]))
}

/// The priority value that identifies a peer. It is a hash, so that it does not change when other hosts come and go.
/// Two peers with the same tag share a counter, which can hide a loss but never invent one.
pub(crate) fn tag(vtep: IpAddr) -> u32 {
    let hash = match vtep {
        IpAddr::V4(addr) => fnv1a(&addr.octets()),
        IpAddr::V6(addr) => fnv1a(&addr.octets()),
    };
    let [.., a, b, c] = hash.to_be_bytes();
    u32::from_be_bytes([TAG_PREFIX, a, b, c])
}

/// A hash that is stable across versions, unlike those of the standard library.
pub(crate) fn fnv1a(bytes: &[u8]) -> u64 {
    let mut hash: u64 = 0xcbf2_9ce4_8422_2325;
    for &byte in bytes {
        hash = (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    }
    hash
}

/// Keeps tags apart from the boundary's other priorities, which begin with 0x5a and 0x5b.
const TAG_PREFIX: u8 = 0x5c;
