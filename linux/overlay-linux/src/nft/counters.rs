//! Reads per-element set counters.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;

use super::error::NftError;
use super::handle::{Nft, SUBSYSTEM};
use super::instruction::value_data;
use super::ruleset::TableKey;
use super::uapi::*;
use super::value::{Type, Value};
use crate::netlink::{Attributes, Fields, RequestError, find, find_u64, netfilter_header};

/// What one element of a set has counted.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Counter {
    /// A packet that is segmented later, or was merged by GRO, counts as one.
    pub packets: u64,
    /// The length of those packets, starting at their IP header.
    pub bytes: u64,
}

impl Nft {
    /// Reads one element of a set [with counters](super::Set::with_counters), at a cost that does
    /// not depend on the size of the set.
    ///
    /// # Errors
    /// [`NftError::Rejected`] if the set or the element does not exist. It also fails if `key` is
    /// not of type `ty`, or if the element has no counter.
    pub fn counter(
        &mut self,
        table: &TableKey,
        set: &str,
        key: &Value,
        ty: Type,
    ) -> Result<Counter, NftError> {
        let operation = "read a counter";
        let Some(request) = element_request(table, set, key, ty) else {
            let error = io::Error::from(io::ErrorKind::InvalidInput);
            return Err(NftError::new(operation, error));
        };

        // A plain request rather than a dump, so that the kernel looks up only this element.
        let kind = (SUBSYSTEM << 8) | NFT_MSG_GETSETELEM;
        let header = netfilter_header(table.family.number(), 0);
        let mut counter = None;
        self.socket
            .request(kind, 0, &[&header, &request], |message| {
                let (_, attributes) = message.netfilter()?;
                counter = first_counter(attributes);
                Ok(())
            })
            .map_err(|error| NftError::new(operation, error))?;

        counter.ok_or_else(|| NftError::new(operation, RequestError::Malformed))
    }

    /// The bytes that each element has counted, in a set of IP addresses
    /// [with counters](super::Set::with_counters). Empty for other sets.
    ///
    /// # Errors
    /// [`NftError::Rejected`] if the set does not exist.
    pub fn bytes_by_address(
        &mut self,
        table: &TableKey,
        set: &str,
    ) -> Result<BTreeMap<IpAddr, u64>, NftError> {
        self.counters(
            table,
            set,
            |counter| counter.bytes,
            |key| match <[u8; 4]>::try_from(key) {
                Ok(ipv4) => Some(ipv4.into()),
                Err(_) => <[u8; 16]>::try_from(key).ok().map(IpAddr::from),
            },
        )
    }

    /// The packets that each element of a [tally](super::Set::tally) has counted. `key` is the type
    /// of its key, whose components must be numbers or addresses.
    ///
    /// # Errors
    /// [`NftError::Rejected`] if the set does not exist.
    pub fn packets_by_key(
        &mut self,
        table: &TableKey,
        set: &str,
        key: &[Type],
    ) -> Result<BTreeMap<Vec<Value>, u64>, NftError> {
        self.counters(
            table,
            set,
            |counter| counter.packets,
            |bytes| Value::decode(bytes, key),
        )
    }

    /// Reads either the packet or the byte count of each element, as selected by `number`.
    fn counters<K: Ord>(
        &mut self,
        table: &TableKey,
        set: &str,
        number: fn(Counter) -> u64,
        decode: impl Fn(&[u8]) -> Option<K>,
    ) -> Result<BTreeMap<K, u64>, NftError> {
        let read = |element: &[u8]| {
            let key = find(find(element, NFTA_SET_ELEM_KEY)?, NFTA_DATA_VALUE)?;
            decode(key).zip(counter_of(element).map(number))
        };

        let mut counters = BTreeMap::new();
        self.list_elements(table, set, |message| {
            let elements = Fields::new(message)?.nested(NFTA_SET_ELEM_LIST_ELEMENTS)?;
            counters.extend(elements.iter().filter_map(|(_, element)| read(element)));
            Ok(())
        })?;
        Ok(counters)
    }
}

/// The attributes that select one element.
fn element_request(table: &TableKey, set: &str, key: &Value, ty: Type) -> Option<Vec<u8>> {
    let mut element = Attributes::default();
    element.nest(NFTA_SET_ELEM_KEY, &value_data(&key.encode(&[ty]).ok()?));
    let mut elements = Attributes::default();
    elements.nest(NFTA_LIST_ELEM, &element);

    let mut request = Attributes::default();
    request
        .put_str(NFTA_SET_ELEM_LIST_TABLE, &table.name)
        .put_str(NFTA_SET_ELEM_LIST_SET, set)
        .nest(NFTA_SET_ELEM_LIST_ELEMENTS, &elements);
    request.finish().map(<[u8]>::to_vec)
}

fn first_counter(message: &[u8]) -> Option<Counter> {
    let elements = find(message, NFTA_SET_ELEM_LIST_ELEMENTS)?;
    counter_of(find(elements, NFTA_LIST_ELEM)?)
}

fn counter_of(element: &[u8]) -> Option<Counter> {
    let counter = find(find(element, NFTA_SET_ELEM_EXPR)?, NFTA_EXPR_DATA)?;
    Some(Counter {
        packets: find_u64(counter, NFTA_COUNTER_PACKETS)?,
        bytes: find_u64(counter, NFTA_COUNTER_BYTES)?,
    })
}
