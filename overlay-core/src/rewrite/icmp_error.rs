use super::packet::{Packet, update_checksum};
use super::translation::{TranslateError, Translation};
use crate::wire::{
    Checksum, Fragmentation, IpVersion, Ipv4Header, Ipv6Header, Layout, TcpHeader, protocol,
};

/// Changes the addresses and ports of the packet that an ICMP error quotes, so that the sender of
/// that packet recognises it.
///
/// `translation` applies to the quoted packet, whose direction is opposite to that of the error.
/// The addresses of the error itself are changed with [`translate`](super::translate). Checksums in
/// the quoted headers are updated as far as they are quoted.
///
/// # Errors
/// [`TranslateError`]; the frame is unchanged.
pub fn translate_icmp_error(
    frame: &mut [u8],
    translation: &Translation,
) -> Result<(), TranslateError> {
    let layout = Layout::parse(frame)?;
    let message = frame
        .get_mut(layout.transport..layout.end)
        .unwrap_or_default();
    let icmp_type = message.first().copied();
    let icmp_type = match (
        layout.protocol,
        layout.version,
        layout.fragmentation,
        icmp_type,
    ) {
        (protocol::ICMP, IpVersion::V4, Fragmentation::None, Some(it @ (3 | 4 | 5 | 11 | 12))) => {
            it
        }
        (protocol::ICMPV6, IpVersion::V6, Fragmentation::None, Some(it @ 1..=4)) => it,
        (protocol::ICMP | protocol::ICMPV6, .., icmp_type) => {
            return Err(TranslateError::NotIcmpError {
                icmp_type: icmp_type.unwrap_or_default(),
            });
        }
        (protocol, ..) => return Err(TranslateError::UnsupportedProtocol { protocol }),
    };
    let Some((_, quote)) = message.split_at_mut_checked(ICMP_HEADER_LEN) else {
        return Err(TranslateError::NotIcmpError { icmp_type });
    };
    let packet = parse_quote(quote, layout.version).ok_or(TranslateError::DamagedQuote)?;
    // All changes are before this position, which is even.
    let changed_len = quote.len().min(packet.transport + TcpHeader::LEN);
    let old = sum(quote, changed_len);
    packet.translate(quote, translation)?;
    let new = sum(quote, changed_len);
    update_checksum(message, 2, |checksum| Checksum::replace(checksum, old, new));
    Ok(())
}

/// Parses a quoted packet: its IP header, and at least the ports behind it.
fn parse_quote(quote: &[u8], version: IpVersion) -> Option<Packet> {
    let (transport, protocol, has_transport_header) = match (version, quote) {
        (IpVersion::V4, [first @ 0x45..=0x4f, _, _, _, _, _, a, b, _, protocol, ..]) => {
            let is_first = u16::from_be_bytes([*a, *b]) & FRAGMENT_OFFSET_MASK == 0;
            (usize::from(first & 0x0f) * 4, *protocol, is_first)
        }
        (IpVersion::V6, [0x60..=0x6f, _, _, _, _, _, next_header, ..]) => {
            (Ipv6Header::LEN, *next_header, true)
        }
        _ => return None,
    };
    (transport >= Ipv4Header::LEN && quote.len() >= transport + MIN_QUOTED_LEN).then_some(Packet {
        version,
        protocol,
        ip: 0,
        transport,
        has_transport_header,
        has_partial_checksum: false,
    })
}

fn sum(quote: &[u8], len: usize) -> Checksum {
    Checksum::new().add_bytes(quote.get(..len).unwrap_or_default())
}

const ICMP_HEADER_LEN: usize = 8;
/// The least that an ICMP error quotes behind the IP header.
const MIN_QUOTED_LEN: usize = 8;
const FRAGMENT_OFFSET_MASK: u16 = 0x1fff;
