use crate::wire::{EtherType, EthernetFrame, protocol};

/// The outer UDP source port of an inner flow: a hash in the range 49152–65535 ([RFC 7348 §5]).
///
/// [RFC 7348 §5]: https://www.rfc-editor.org/rfc/rfc7348#section-5
pub(super) fn source_port(frame: &EthernetFrame<'_>) -> u16 {
    let packet = frame.payload;
    let (addresses, ports) = match frame.header.ethertype {
        EtherType::IPV4 => (packet.get(12..20), ipv4_ports(packet)),
        EtherType::IPV6 => (packet.get(8..40), ipv6_ports(packet)),
        _ => (None, None),
    };

    // A frame without an IP header is hashed by its MAC addresses.
    let [.., s2, s3, s4, s5] = frame.header.source.octets();
    let [.., d2, d3, d4, d5] = frame.header.destination.octets();
    let mac_addresses = [s2, s3, s4, s5, d2, d3, d4, d5];

    let mut hash = 0;
    for word in addresses.unwrap_or(&mac_addresses).as_chunks().0 {
        hash = mix(hash ^ u64::from_be_bytes(*word));
    }
    let ports = ports
        .and_then(|ports| ports.first_chunk())
        .map_or(0, |ports| u32::from_be_bytes(*ports));
    hash = mix(hash ^ u64::from(ports));

    // Use the upper bits, which are the best mixed.
    let [a, b, ..] = hash.to_be_bytes();
    u16::from_be_bytes([a, b]) | 0xc000
}

/// Returns the TCP, UDP or SCTP port pair. Fragments return `None`, because only the first one
/// carries ports and all of them should take the same path.
fn ipv4_ports(packet: &[u8]) -> Option<&[u8]> {
    let [first, _, _, _, _, _, f0, f1, _, next, ..] = packet else {
        return None;
    };
    let header_len = usize::from(first & 0x0f) * 4;
    let is_fragment = u16::from_be_bytes([*f0, *f1]) & 0x3fff != 0;
    if is_fragment || !has_ports(*next) {
        None
    } else {
        packet.get(header_len..header_len + 4)
    }
}

fn ipv6_ports(packet: &[u8]) -> Option<&[u8]> {
    if has_ports(*packet.get(6)?) {
        packet.get(40..44)
    } else {
        None
    }
}

const fn has_ports(next: u8) -> bool {
    matches!(next, protocol::TCP | protocol::UDP | protocol::SCTP)
}

/// Every bit of the word changes the upper bits of the result.
const fn mix(word: u64) -> u64 {
    let word = word
        .wrapping_add(0x9e37_79b9_7f4a_7c15)
        .wrapping_mul(0xbf58_476d_1ce4_e5b9);
    word ^ word >> 29
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn flows_that_differ_in_one_byte_have_different_ports() {
        let mut frame = [0; 14 + 20 + 4];
        (frame[6], frame[12], frame[14], frame[23]) = (2, 8, 0x45, protocol::UDP);
        for position in 26..38 {
            let ports = (0..=255).map(|byte| {
                frame[position] = byte;
                source_port(&EthernetFrame::parse(&frame).unwrap())
            });
            let ports: BTreeSet<u16> = ports.collect();
            assert!(
                ports.len() > 240,
                "{} ports for byte {position}",
                ports.len()
            );
        }
    }
}
