use super::stats::DropReason;
use crate::wire::{Checksum, Ecn, EtherType, EthernetFrame, EthernetHeader};

/// Returns the ECN field for the outer header, which is copied from the inner packet
/// ([RFC 6040 §4.1], normal mode).
///
/// [RFC 6040 §4.1]: https://www.rfc-editor.org/rfc/rfc6040#section-4.1
#[inline]
pub(super) fn encapsulate(frame: &EthernetFrame<'_>) -> Ecn {
    match (frame.header.ethertype, frame.payload) {
        (EtherType::IPV4, [_, traffic_class, ..]) => Ecn::from_traffic_class(*traffic_class),
        (EtherType::IPV6, [_, second, ..]) => Ecn::from_traffic_class(*second >> 4),
        _ => Ecn::NotEct,
    }
}

/// Combines the ECN fields of the outer and the inner header, and writes the result into the frame.
#[inline]
pub(super) fn decapsulate(outer: Ecn, frame: &mut [u8]) -> Result<(), DropReason> {
    if outer == Ecn::NotEct {
        return Ok(());
    }
    let Some((header, packet)) = frame.split_first_chunk_mut::<{ EthernetHeader::LEN }>() else {
        return Ok(());
    };

    let [.., t0, t1] = *header;
    match (EtherType::from_be_bytes([t0, t1]), packet) {
        (EtherType::IPV4, [first, traffic_class, _, _, _, _, _, _, _, _, c0, c1, ..]) => {
            let inner = Ecn::from_traffic_class(*traffic_class);
            let new = inner.decapsulated(outer).ok_or(DropReason::Congestion)?;
            if new != inner {
                // The header checksum covers the traffic class as half of the first word.
                let old_word = u16::from_be_bytes([*first, *traffic_class]);
                *traffic_class = *traffic_class & !3 | new.bits();
                let new_word = u16::from_be_bytes([*first, *traffic_class]);

                let checksum =
                    Checksum::update_u16(u16::from_be_bytes([*c0, *c1]), old_word, new_word);
                [*c0, *c1] = checksum.to_be_bytes();
            }
        }
        (EtherType::IPV6, [_, second, ..]) => {
            // The traffic class of IPv6 begins in the middle of the first byte.
            let inner = Ecn::from_traffic_class(*second >> 4);
            let new = inner.decapsulated(outer).ok_or(DropReason::Congestion)?;
            *second = *second & !0x30 | new.bits() << 4;
        }
        _ => {}
    }
    Ok(())
}
