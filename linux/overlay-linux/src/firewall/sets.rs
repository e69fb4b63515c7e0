//! Reads the sets that other programs' rules look addresses and ports up in: those of nf_tables, and ipsets.

use std::{net::IpAddr, ops::Bound};

use ipnet::IpNet;
use nix::libc::{AF_INET, NETLINK_NETFILTER};

use super::rules::{ByteRange, LargeSet};
use crate::{
    netlink::{Attributes, Fields, Socket, attributes, find, find_str, find_u32, netfilter_header},
    nft::{
        Nft, TableKey,
        foreign_verdict::{Verdict, verdict},
        uapi::*,
    },
};

/// An element of a set or of a verdict map.
pub(super) struct Element {
    pub(super) range: ByteRange,
    pub(super) verdict: Option<Verdict>,
}

impl LargeSet {
    /// Returns `None` if it cannot be read, is too long, or has anything but addresses of this length.
    pub(super) fn read(&self, address_len: usize) -> Option<Vec<ByteRange>> {
        let ranges: Vec<_> = match self {
            Self::NfTables(table, name) => {
                let elements = read_elements(table, name, MAX_LARGE_SET_LEN)?;
                elements.into_iter().map(|element| element.range).collect()
            }
            Self::Ipset(index) => read_ipset(*index)?,
        };

        let are_addresses = ranges.iter().all(|range| range.key_len() == address_len);
        are_addresses.then_some(ranges)
    }
}

/// The elements of a set of nf_tables, unless their netlink form has more than `max_len` bytes. The cost does
/// not depend on their real length.
pub(super) fn read_elements(table: &TableKey, set: &str, max_len: usize) -> Option<Vec<Element>> {
    let mut listed = Vec::new();
    let mut nft = Nft::open_within(max_len).ok()?;
    nft.list_elements(table, set, |message| {
        let list = Fields::new(message)?.nested(NFTA_SET_ELEM_LIST_ELEMENTS)?;
        listed.extend(list.iter().map(|(_, element)| element.to_vec()));
        Ok(())
    })
    .ok()?;

    // An interval is stored as its first key, and the key after its last one.
    let mut starts = Vec::new();
    let mut ends = Vec::new();
    for element in &listed {
        let key = value(element, NFTA_SET_ELEM_KEY)?;
        let flags = find_u32(element, NFTA_SET_ELEM_FLAGS).unwrap_or(0);
        if flags & NFT_SET_ELEM_INTERVAL_END == 0 {
            starts.push((key, element));
        } else {
            ends.push(key);
        }
    }
    ends.sort_unstable();

    // Pair each start with the next end, or leave the range open. A set without any ends holds single keys, or
    // concatenations, which come with their last key.
    let elements = starts.into_iter().map(|(key, element)| {
        let end = match ends.get(ends.partition_point(|end| *end <= key)) {
            Some(end) => Bound::Excluded(end.to_vec()),
            None if ends.is_empty() => {
                let last = value(element, NFTA_SET_ELEM_KEY_END).unwrap_or(key);
                Bound::Included(last.to_vec())
            }
            None => Bound::Unbounded,
        };
        Element {
            range: ByteRange(Bound::Included(key.to_vec()), end),
            verdict: find(element, NFTA_SET_ELEM_DATA).and_then(verdict),
        }
    });
    Some(elements.collect())
}

/// The bytes of a constant.
pub(super) fn value(data: &[u8], attribute: u16) -> Option<&[u8]> {
    find(find(data, attribute)?, NFTA_DATA_VALUE)
}

/// Reads an ipset of the type `hash:ip` or `hash:net`.
fn read_ipset(index: u16) -> Option<Vec<ByteRange>> {
    let mut socket = Socket::open(NETLINK_NETFILTER).ok()?;
    socket.limit_lists(MAX_LARGE_SET_LEN);
    let header = netfilter_header(u8::try_from(AF_INET).ok()?, 0);

    let mut by_index = ipset_request();
    by_index.put_u16(IPSET_ATTR_INDEX | NLA_F_NET_BYTEORDER, index);
    let mut name = None;
    socket
        .request(
            IPSET_CMD_GET_BYINDEX,
            0,
            &[&header, by_index.finish()?],
            |message| {
                let (_, reply) = message.netfilter()?;
                name = find_str(reply, IPSET_ATTR_SETNAME);
                Ok(())
            },
        )
        .ok()?;

    let mut by_name = ipset_request();
    by_name.put_str(IPSET_ATTR_SETNAME, &name?);
    let mut replies = Vec::new();
    socket
        .list(IPSET_CMD_LIST, &[&header, by_name.finish()?], |message| {
            let (_, reply) = message.netfilter()?;
            replies.push(reply.to_vec());
            Ok(())
        })
        .ok()?;

    // Only the first reply describes the set.
    let first = replies.first()?;
    if !["hash:ip", "hash:net"].contains(&find_str(first, IPSET_ATTR_TYPENAME)?.as_str()) {
        return None;
    }
    let netmask = find(first, IPSET_ATTR_DATA).and_then(|data| find(data, IPSET_ATTR_NETMASK));

    replies
        .iter()
        .filter_map(|reply| find(reply, IPSET_ATTR_ADT))
        .flat_map(attributes)
        .map(|(_, entry)| ipset_entry(entry, netmask))
        .collect()
}

fn ipset_request() -> Attributes {
    let mut request = Attributes::default();
    request.put_u8(IPSET_ATTR_PROTOCOL, IPSET_PROTOCOL);
    request
}

/// Returns `None` for an entry with `nomatch`, which makes a hole in the others.
fn ipset_entry(entry: &[u8], netmask: Option<&[u8]>) -> Option<ByteRange> {
    if find_u32(entry, IPSET_ATTR_CADT_FLAGS).is_some_and(|flags| flags & IPSET_FLAG_NOMATCH != 0) {
        return None;
    }

    let (_, address) = attributes(find(entry, IPSET_ATTR_IP)?).next()?;
    let Some(&[prefix_len]) = find(entry, IPSET_ATTR_CIDR).or(netmask) else {
        return Some(ByteRange::only(address));
    };

    let first = match <[u8; 4]>::try_from(address) {
        Ok(octets) => IpAddr::from(octets),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(address).ok()?),
    };
    let last = IpNet::new(first, prefix_len).ok()?.broadcast();
    Some(ByteRange::inclusive(address, &super::packet::octets(last)))
}

/// In bytes of its netlink form, which is enough for about 200,000 addresses.
const MAX_LARGE_SET_LEN: usize = 8 << 20;

// From the kernel's header `ip_set.h`. The upper byte of a command is the subsystem.
const IPSET_PROTOCOL: u8 = 7;
const IPSET_CMD_LIST: u16 = 0x0607;
const IPSET_CMD_GET_BYINDEX: u16 = 0x060f;
const IPSET_ATTR_PROTOCOL: u16 = 1;
const IPSET_ATTR_SETNAME: u16 = 2;
const IPSET_ATTR_TYPENAME: u16 = 3;
const IPSET_ATTR_DATA: u16 = 7;
const IPSET_ATTR_ADT: u16 = 8;
const IPSET_ATTR_INDEX: u16 = 11;
const IPSET_ATTR_IP: u16 = 1;
const IPSET_ATTR_CIDR: u16 = 3;
const IPSET_ATTR_CADT_FLAGS: u16 = 8;
const IPSET_ATTR_NETMASK: u16 = 20;
const IPSET_FLAG_NOMATCH: u32 = 4;
const NLA_F_NET_BYTEORDER: u16 = 1 << 14;
