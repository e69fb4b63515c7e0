//! The matches and targets of iptables. Both iptables-legacy and iptables-nft store them as the
//! structures of the kernel's headers `xt_*.h`.

use super::{
    packet::Field,
    rules::{ByteRange, Condition, LargeSet},
};
use crate::{link::IpVersion, nft::foreign_verdict::Verdict};

/// The conditions of a match, such as `-m conntrack --ctstate NEW`.
pub(crate) fn conditions(
    name: &str,
    revision: u32,
    data: &[u8],
    version: IpVersion,
) -> Vec<Condition> {
    let known = match (name, revision) {
        ("comment", _) => Some(Vec::new()),
        ("bpf" | "length" | "statistic" | "string" | "u32", _) => Some(vec![Condition::PerPacket]),
        ("hashlimit" | "limit" | "quota", _) => Some(vec![Condition::RateLimit]),
        ("tcp", 0) => tcp(data),
        ("udp", 0) => data.get(8).and_then(|inverted| ports(data, *inverted)),
        ("multiport", 1) => multiport(data),
        ("state", 0) => data.get(..4).map(|bits| any_bit(Field::State, bits, false)),
        ("conntrack", 2 | 3) => conntrack(revision, data),
        ("addrtype", 1) => address_type(data),
        ("iprange", 1) => address_ranges(data, version),
        ("mark" | "connmark", 1) => mark(data),
        ("pkttype", 0) => packet_type(data),
        ("recent", _) => recent(data),
        ("set", 1..) => set_membership(data, version),
        ("rpfilter", _) => Some(vec![Condition::ReversePath]),
        _ => None,
    };
    known.unwrap_or_else(|| vec![Condition::Unknown])
}

/// The verdict of a target; `None` if it does not affect the packet.
pub(crate) fn verdict(target: &str) -> Option<Verdict> {
    match target {
        "REJECT" => Some(Verdict::Drop),
        // These hand the packet to something that may accept it, so it is not certain to be dropped.
        "NFQUEUE" | "SYNPROXY" | "TPROXY" => Some(Verdict::Accept),
        // `ERROR` only marks the start of a chain.
        "AUDIT" | "ERROR" | "LOG" | "NFLOG" | "TRACE" => None,
        _ => Some(Verdict::Mangle),
    }
}

/// `struct xt_tcp`
fn tcp(data: &[u8]) -> Option<Vec<Condition>> {
    let [option, mask, flags, inverted] = *data.get(8..)?.first_chunk()?;

    // We do not model `--tcp-option`.
    if option != 0 {
        return None;
    }

    // The flags are byte 13 of the TCP header. In `inverted`, 1 and 2 negate the ports and 4 negates the flags.
    let field = Field::Transport { offset: 13, len: 1 };
    let mut conditions = ports(data, inverted)?;
    conditions.push(Condition::equals(
        field,
        &[flags],
        &[mask],
        inverted & 4 != 0,
    ));
    Some(conditions)
}

/// The ranges of source and destination ports, with which `xt_tcp` and `xt_udp` begin.
fn ports(data: &[u8], inverted: u8) -> Option<Vec<Condition>> {
    let mut conditions = Vec::new();
    for (field, offset, inversion) in [(SOURCE_PORT, 0, 1), (DESTINATION_PORT, 4, 2)] {
        let [first, last] = [u16_at(data, offset)?, u16_at(data, offset + 2)?];
        let is_negated = inverted & inversion != 0;

        // A rule without such a port has the whole range.
        if is_negated || [first, last] != [0, u16::MAX] {
            conditions.push(port_in(field, vec![port_range(first, last)], is_negated));
        }
    }
    Some(conditions)
}

/// `struct xt_multiport_v1`
fn multiport(data: &[u8]) -> Option<Vec<Condition>> {
    // The layout is `flags`, `count`, 15 ports at offset 2, 15 range markers at 32, and `invert` at 47. A direction of
    // 2 means "either port", which we do not model.
    let [direction, count] = *data.first_chunk()?;
    let field = [SOURCE_PORT, DESTINATION_PORT].get(usize::from(direction))?;

    let mut ranges = Vec::new();
    let mut index = 0;
    while index < usize::from(count) {
        let begins_range = *data.get(32 + index)? != 0;
        let last = index + usize::from(begins_range);

        let first_port = u16_at(data, 2 + 2 * index)?;
        ranges.push(port_range(first_port, u16_at(data, 2 + 2 * last)?));
        index = last + 1;
    }
    Some(vec![port_in(*field, ranges, *data.get(47)? != 0)])
}

/// `struct xt_conntrack_mtinfo2` and `3`, if only the state and the original port are compared.
fn conntrack(revision: u32, data: &[u8]) -> Option<Vec<Condition>> {
    const STATE: u16 = 1;
    const ORIGINAL_PORT: u16 = 1 << 9;
    const WRITTEN_AS_STATE_MATCH: u16 = 1 << 13;

    // `match_flags` is at offset 146, followed by `invert_flags` and `state_mask`.
    let compared = u16_at(data, 146)?;
    let inverted = u16_at(data, 148)?;
    if compared & !(STATE | ORIGINAL_PORT | WRITTEN_AS_STATE_MATCH) != 0 {
        return None;
    }

    let mut conditions = Vec::new();
    if compared & STATE != 0 {
        let bits = u32::from(u16_at(data, 150)?).to_ne_bytes();
        conditions.extend(any_bit(Field::StateAndNat, &bits, inverted & STATE != 0));
    }

    // Only revision 3 has a range of ports, whose ends are at the offsets 140 and 156.
    if compared & ORIGINAL_PORT != 0 {
        if revision < 3 {
            return None;
        }
        let range = port_range(u16_at(data, 140)?, u16_at(data, 156)?);
        let is_negated = inverted & ORIGINAL_PORT != 0;
        conditions.push(port_in(Field::OriginalPort, vec![range], is_negated));
    }
    Some(conditions)
}

/// `struct xt_addrtype_info_v1`, if only the destination is compared.
fn address_type(data: &[u8]) -> Option<Vec<Condition>> {
    const INVERT_DESTINATION: u32 = 2;

    // The types of the source and of the destination are followed by the flags.
    let flags = u32::from_ne_bytes(*data.get(4..)?.first_chunk()?);
    if u16_at(data, 0)? != 0 || flags & !INVERT_DESTINATION != 0 {
        return None;
    }

    let bits = u32::from(u16_at(data, 2)?).to_ne_bytes();
    Some(any_bit(Field::DestinationTypeBit, &bits, flags != 0))
}

/// `struct xt_iprange_mtinfo`, which has four addresses of 16 bytes each, and then the flags.
fn address_ranges(data: &[u8], version: IpVersion) -> Option<Vec<Condition>> {
    let (source, len) = source_address(version);
    let flags = *data.get(64)?;

    // The same bits in the upper half of the flags negate a range.
    let mut conditions = Vec::new();
    for (flag, start, offset) in [(1, 0, source), (2, 32, source + len)] {
        if flags & flag != 0 {
            let first = data.get(start..start + len)?;
            let last = data.get(start + 16..start + 16 + len)?;
            conditions.push(Condition::InRanges {
                field: Field::Network { offset, len },
                mask: vec![0xff; len],
                ranges: vec![ByteRange::inclusive(first, last)],
                is_negated: flags & (flag << 4) != 0,
            });
        }
    }
    Some(conditions)
}

/// `struct xt_mark_mtinfo1`, which has a value, a mask and the negation.
fn mark(data: &[u8]) -> Option<Vec<Condition>> {
    let is_negated = *data.get(8)? != 0;
    Some(vec![Condition::equals(
        Field::Mark,
        data.get(..4)?,
        data.get(4..8)?,
        is_negated,
    )])
}

/// `struct xt_pkttype_info`, which has two integers: the type and the negation.
fn packet_type(data: &[u8]) -> Option<Vec<Condition>> {
    let value = u8::try_from(u32::from_ne_bytes(*data.first_chunk()?)).ok()?;
    let is_negated = data.get(4..8)? != [0; 4];
    Some(vec![Condition::equals(
        Field::PacketType,
        &[value],
        &[0xff],
        is_negated,
    )])
}

/// `struct xt_recent_mtinfo`. `--set` always matches, and the other commands only match a listed client.
fn recent(data: &[u8]) -> Option<Vec<Condition>> {
    const SET: u8 = 2;

    let [command, inverted] = *data.get(8..)?.first_chunk()?;
    ((command == SET) == (inverted == 0)).then(|| vec![Condition::Likely])
}

/// `struct xt_set_info`, which has the set's index, the number of fields that are looked up, and flags.
fn set_membership(data: &[u8], version: IpVersion) -> Option<Vec<Condition>> {
    const NEGATED: u8 = 1;
    const BY_SOURCE: u8 = 2;

    let flags = *data.get(3)?;
    let (source, len) = source_address(version);
    let offset = if flags & BY_SOURCE == 0 {
        source + len
    } else {
        source
    };

    Some(vec![Condition::InLargeSet {
        field: Field::Network { offset, len },
        mask: vec![0xff; len],
        set: LargeSet::Ipset(u16_at(data, 0)?),
        is_negated: flags & NEGATED != 0,
    }])
}

/// Its offset and length in the IP header. The destination follows it.
const fn source_address(version: IpVersion) -> (usize, usize) {
    match version {
        IpVersion::V4 => (12, 4),
        IpVersion::V6 => (8, 16),
    }
}

fn any_bit(field: Field, bits: &[u8], is_negated: bool) -> Vec<Condition> {
    // "Any bit is set" is the negation of "the masked value is zero".
    vec![Condition::equals(field, &[0; 4], bits, !is_negated)]
}

fn port_in(field: Field, ranges: Vec<ByteRange>, is_negated: bool) -> Condition {
    Condition::InRanges {
        field,
        mask: vec![0xff; 2],
        ranges,
        is_negated,
    }
}

fn port_range(first: u16, last: u16) -> ByteRange {
    ByteRange::inclusive(&first.to_be_bytes(), &last.to_be_bytes())
}

pub(super) fn u16_at(data: &[u8], offset: usize) -> Option<u16> {
    Some(u16::from_ne_bytes(*data.get(offset..)?.first_chunk()?))
}

const SOURCE_PORT: Field = Field::Transport { offset: 0, len: 2 };
const DESTINATION_PORT: Field = Field::Transport { offset: 2, len: 2 };
