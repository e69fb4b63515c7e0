//! Turns the conditions of another program's rule into those of a rule of our own.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    ops::{Bound, RangeInclusive},
};

use nix::libc;

use super::{
    packet::Field,
    rules::{ByteRange, Condition, masked},
};
use crate::{
    link::IpVersion,
    nft::{self, Expression, Value},
};

/// A condition on the incoming device or on a header field.
pub(super) enum Match {
    Device {
        field: nft::Field,
        devices: Vec<Value>,
        is_negated: bool,
    },
    Header {
        field: nft::Field,
        mask: u128,
        ranges: Vec<RangeInclusive<u128>>,
    },
}

impl Match {
    /// `None` if the condition is about anything else, or is unknown.
    pub(super) fn of(condition: &Condition, version: IpVersion) -> Option<Self> {
        let Condition::InRanges {
            field,
            mask,
            ranges,
            is_negated,
        } = condition
        else {
            return None;
        };
        if matches!(field, Field::InputName | Field::InputIndex) {
            return Self::of_devices(*field, mask, ranges, *is_negated);
        }

        // A rule may read only some bytes of a field, such as the first three of an address for a /24.
        let (field, trailing_bytes) = locate(*field, mask.len(), version)?;
        let number = |bytes: &[u8]| big_endian(bytes) << (8 * trailing_bytes);
        let max = max_value(field);

        let mut ranges: Vec<_> = ranges
            .iter()
            .filter_map(|ByteRange(start, end)| {
                let first = match start {
                    Bound::Included(bytes) => number(bytes),
                    Bound::Excluded(bytes) => number(bytes).checked_add(1)?,
                    Bound::Unbounded => 0,
                };
                let last = match end {
                    Bound::Included(bytes) => number(bytes),
                    Bound::Excluded(bytes) => number(bytes).checked_sub(1)?,
                    Bound::Unbounded => max,
                };
                Some(first..=last).filter(|range| !range.is_empty())
            })
            .collect();

        // A rule has room for only a few comparisons, so a negated list becomes a list of alternatives too.
        if *is_negated {
            ranges = complement(ranges, max);
        }
        Some(Self::Header {
            field,
            mask: number(mask),
            ranges,
        })
    }

    fn of_devices(
        field: Field,
        mask: &[u8],
        ranges: &[ByteRange],
        is_negated: bool,
    ) -> Option<Self> {
        if is_negated && ranges.len() > MAX_EXCLUDED_DEVICES {
            return None;
        }

        let (field, devices): (_, Option<_>) = if field == Field::InputName {
            (
                nft::Field::IifName,
                ranges
                    .iter()
                    .map(|range| device_name(range, mask))
                    .collect(),
            )
        } else {
            (nft::Field::Iif, ranges.iter().map(device_index).collect())
        };
        Some(Self::Device {
            field,
            devices: devices?,
            is_negated,
        })
    }

    /// Adds this condition to a rule. A packet meets it if one of the returned rules matches.
    pub(super) fn add_to(&self, rule: &nft::Rule) -> Vec<nft::Rule> {
        match self {
            Self::Device {
                field,
                devices,
                is_negated: true,
            } => {
                let exclude = |rule: nft::Rule, device: &Value| rule.unless(*field, device.clone());
                vec![devices.iter().fold(rule.clone(), exclude)]
            }
            Self::Device { field, devices, .. } => devices
                .iter()
                .map(|device| rule.clone().when(*field, device.clone()))
                .collect(),
            Self::Header {
                field,
                mask,
                ranges,
            } => compare_header(rule, *field, *mask, ranges),
        }
    }
}

fn compare_header(
    rule: &nft::Rule,
    field: nft::Field,
    mask: u128,
    ranges: &[RangeInclusive<u128>],
) -> Vec<nft::Rule> {
    // The networks of one size take a single lookup, so a block list needs only a few rules.
    let mut rules = Vec::new();
    let mut by_host_bits: BTreeMap<u128, Vec<Value>> = BTreeMap::new();
    for range in ranges {
        let first = value(field, *range.start());
        let host_bits = range.start() ^ range.end();
        let is_network =
            host_bits & host_bits.wrapping_add(1) == 0 && range.start() & host_bits == 0;

        if is_network {
            by_host_bits.entry(host_bits).or_default().push(first);
        } else {
            let last = value(field, *range.end());
            rules.push(
                rule.clone()
                    .when_between(masked_field(field, mask), first, last),
            );
        }
    }

    for (host_bits, values) in by_host_bits {
        let left = masked_field(field, mask & !host_bits);
        rules.push(match values.as_slice() {
            [only] => rule.clone().when(left, only.clone()),
            _ => rule.clone().when_in(left, values),
        });
    }
    rules
}

fn masked_field(field: nft::Field, mask: u128) -> Expression {
    if mask == max_value(field) {
        Expression::from(field)
    } else if let Value::Ip(netmask) = value(field, mask) {
        Expression::from(field).network(netmask)
    } else {
        Expression::from(field).masked(low_bits(mask))
    }
}

/// Splits a comparison of both addresses or of both ports, which `nft` makes of two adjacent ones.
pub(super) fn split(condition: &Condition, version: IpVersion) -> Option<[Condition; 2]> {
    let Condition::InRanges {
        field,
        mask,
        ranges,
        is_negated: false,
    } = condition
    else {
        return None;
    };
    let [ByteRange(Bound::Included(value), Bound::Included(last))] = ranges.as_slice() else {
        return None;
    };

    let (len, [first, second]) = match (*field, version) {
        (Field::Transport { offset: 0, .. }, _) => {
            (2, [0, 2].map(|offset| Field::Transport { offset, len: 2 }))
        }
        (Field::Network { offset: 12, .. }, IpVersion::V4) => {
            (4, [12, 16].map(|offset| Field::Network { offset, len: 4 }))
        }
        _ => return None,
    };
    if value != last || mask.len() != 2 * len {
        return None;
    }

    let (first_value, second_value) = value.split_at_checked(len)?;
    let (first_mask, second_mask) = mask.split_at(len);
    Some([
        Condition::equals(first, first_value, first_mask, false),
        Condition::equals(second, second_value, second_mask, false),
    ])
}

/// The header field that contains the `len` bytes at `field`, and how many of its bytes follow them.
fn locate(field: Field, len: usize, version: IpVersion) -> Option<(nft::Field, usize)> {
    use nft::Field::*;

    let (offset, header): (_, &[_]) = match (field, version) {
        (Field::Protocol, _) => (0, &[(0, L4Protocol)]),
        (Field::OriginalPort, _) => (0, &[(0, TransportDestination)]),
        (Field::Transport { offset, .. }, _) => {
            (offset, &[(0, TransportSource), (2, TransportDestination)])
        }
        (Field::Network { offset, .. }, IpVersion::V4) => (
            offset,
            &[(9, L4Protocol), (12, IpSource), (16, IpDestination)],
        ),
        (Field::Network { offset, .. }, IpVersion::V6) => (
            offset,
            &[(6, Ip6NextHeader), (8, Ip6Source), (24, Ip6Destination)],
        ),
        _ => return None,
    };

    let (start, field) = header.iter().rfind(|(start, _)| *start <= offset)?;
    let trailing_bytes = (start + field.ty().byte_len()).checked_sub(offset + len)?;
    (len > 0).then_some((*field, trailing_bytes))
}

/// The numbers up to `max` that are in none of the ranges.
fn complement(mut ranges: Vec<RangeInclusive<u128>>, max: u128) -> Vec<RangeInclusive<u128>> {
    ranges.sort_unstable_by_key(|range| *range.start());

    let mut gaps = Vec::new();
    let mut next = 0;
    for range in ranges {
        if *range.start() > next {
            gaps.push(next..=range.start() - 1);
        }
        if *range.end() == max {
            return gaps;
        }
        next = next.max(range.end() + 1);
    }
    gaps.push(next..=max);
    gaps
}

/// A name, which ends with `*` if the range also has the longer names that begin with it.
fn device_name(range: &ByteRange, mask: &[u8]) -> Option<Value> {
    let Bound::Included(start) = &range.0 else {
        return None;
    };
    let name = start.split(|byte| *byte == 0).next()?;

    // A comparison of a prefix leaves out the terminating zero, and a set stores a prefix as an interval.
    let mut longer = [name, b"a"].concat();
    longer.resize(libc::IFNAMSIZ, 0);
    let is_prefix = range.contains(&masked(&longer, mask));

    let name = str::from_utf8(name).ok()?;
    let pattern = format!("{name}{}", if is_prefix { "*" } else { "" });
    let is_valid = !name.is_empty() && !name.ends_with('*') && pattern.len() < libc::IFNAMSIZ;
    is_valid.then_some(Value::Name(pattern))
}

fn device_index(range: &ByteRange) -> Option<Value> {
    let Bound::Included(bytes) = &range.0 else {
        return None;
    };
    Some(u32::from_ne_bytes(*bytes.first_chunk()?).into())
}

fn value(field: nft::Field, number: u128) -> Value {
    match field.ty().byte_len() {
        16 => IpAddr::from(Ipv6Addr::from_bits(number)).into(),
        4 => Ipv4Addr::from_bits(low_bits(number)).into(),
        _ => low_bits(number).into(),
    }
}

const fn max_value(field: nft::Field) -> u128 {
    u128::MAX >> (128 - 8 * field.ty().byte_len())
}

fn big_endian(bytes: &[u8]) -> u128 {
    bytes
        .iter()
        .fold(0, |number, byte| (number << 8) | u128::from(*byte))
}

const fn low_bits(number: u128) -> u32 {
    let [.., a, b, c, d] = number.to_be_bytes();
    u32::from_be_bytes([a, b, c, d])
}

/// The kernel allows 128 instructions in a rule, and each of these takes two.
const MAX_EXCLUDED_DEVICES: usize = 16;
