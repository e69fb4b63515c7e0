//! ICMP errors about packets that are too big.

use std::net::{Ipv4Addr, Ipv6Addr};

use overlay_core::wire::{
    FragmentationNeeded, Icmpv4Error, Icmpv6Error, Ipv4Packet, Ipv6Packet, PacketTooBig,
};
use proptest::prelude::*;

proptest! {
    #[test]
    fn fragmentation_needed_round_trips(
        source: Ipv4Addr, destination: Ipv4Addr, mtu: u16, about in prop::collection::vec(any::<u8>(), 0..700),
    ) {
        let message = FragmentationNeeded { source, destination, mtu };
        let mut buffer = [0; FragmentationNeeded::MAX_LEN];
        let len = message.emit(&about, &mut buffer);
        let packet = Ipv4Packet::parse(&buffer[..len]).unwrap();
        prop_assert_eq!(FragmentationNeeded::parse(&packet), Ok((message, &about[..about.len().min(548)])));
        let mut damaged = buffer;
        damaged[27] ^= 1;
        let packet = Ipv4Packet::parse(&damaged[..len]).unwrap();
        prop_assert_eq!(FragmentationNeeded::parse(&packet), Err(Icmpv4Error::Checksum));
    }

    #[test]
    fn packet_too_big_round_trips(
        source: Ipv6Addr, destination: Ipv6Addr, mtu: u32, about in prop::collection::vec(any::<u8>(), 0..1400),
    ) {
        let message = PacketTooBig { source, destination, mtu };
        let mut buffer = [0; PacketTooBig::MAX_LEN];
        let len = message.emit(&about, &mut buffer);
        let packet = Ipv6Packet::parse(&buffer[..len]).unwrap();
        prop_assert_eq!(PacketTooBig::parse(&packet), Ok((message, &about[..about.len().min(1232)])));
        let mut damaged = buffer;
        damaged[47] ^= 1;
        let packet = Ipv6Packet::parse(&damaged[..len]).unwrap();
        prop_assert_eq!(PacketTooBig::parse(&packet), Err(Icmpv6Error::Checksum));
    }
}
