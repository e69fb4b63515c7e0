use super::packet::Packet;
use super::translation::{TranslateError, Translation};
use crate::{offload::Offload, wire::Layout};

/// Changes the addresses and ports of the packet in a frame. `offload` belongs to the frame: a
/// partial checksum stays partial.
///
/// Supports TCP, UDP and their fragments, and the addresses of ICMP and ICMPv6. A UDP datagram
/// without checksum stays without one. MAC addresses do not change.
///
/// ```
/// use overlay_core::{offload::Offload, rewrite::{Translation, translate}};
/// use overlay_core::wire::{EtherType, EthernetHeader, Ipv4Header, Ipv4Packet};
///
/// let mut frame = [0; 14 + 20 + 8];
/// let mac = [2, 0, 0, 0, 0, 1].into();
/// let (ethernet, rest) = frame.split_first_chunk_mut().unwrap();
/// EthernetHeader { destination: mac, source: mac, ethertype: EtherType::IPV4 }.emit(ethernet);
/// let (ip, udp) = rest.split_first_chunk_mut().unwrap();
/// udp.copy_from_slice(&[0x9c, 0x40, 0, 53, 0, 8, 0, 0]);
/// let header = Ipv4Header {
///     traffic_class: 0, payload_len: 8, identification: 0, dont_fragment: true, more_fragments: false,
///     fragment_offset: 0, ttl: 64, protocol: 17, source: [10, 0, 0, 9].into(), destination: [10, 0, 0, 2].into(),
/// };
/// header.emit(ip);
///
/// translate(&mut frame, &Translation::destination("10.0.0.7:5353".parse()?), Offload::NONE)?;
/// let packet = Ipv4Packet::parse(&frame[14..])?; // verifies the header checksum
/// assert_eq!((packet.header.destination, &packet.payload[2..4]), ([10, 0, 0, 7].into(), &5353u16.to_be_bytes()[..]));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Errors
/// [`TranslateError`]; the frame is unchanged.
#[inline]
pub fn translate(
    frame: &mut [u8],
    translation: &Translation,
    offload: Offload,
) -> Result<(), TranslateError> {
    let layout = Layout::parse(frame)?;
    let is_partial = offload
        .checksum
        .is_some_and(|partial| usize::from(partial.start) == layout.transport);
    Packet::new(&layout, is_partial).translate(frame, translation)
}
