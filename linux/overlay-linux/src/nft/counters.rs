//! Reads per-element set counters.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::error::NftError;
use super::handle::Nft;
use super::ruleset::TableKey;
use super::uapi::*;
use super::value::{Type, Value};
use crate::netlink::{Attributes, attributes, find, find_u64};

impl Nft {
    /// The bytes that each element has counted, in a set of IP addresses
    /// [with counters](super::Set::with_counters). Empty for other sets.
    ///
    /// # Errors
    /// [`NftError::Rejected`] if the set does not exist; [`NftError::Busy`] if it changes meanwhile.
    pub fn bytes_by_address(
        &mut self,
        table: &TableKey,
        set: &str,
    ) -> Result<BTreeMap<IpAddr, u64>, NftError> {
        self.counters(
            table,
            set,
            NFTA_COUNTER_BYTES,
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
    /// [`NftError::Rejected`] if the set does not exist; [`NftError::Busy`] if rules change meanwhile.
    pub fn packets_by_key(
        &mut self,
        table: &TableKey,
        set: &str,
        key: &[Type],
    ) -> Result<BTreeMap<Vec<Value>, u64>, NftError> {
        self.counters(table, set, NFTA_COUNTER_PACKETS, |bytes| {
            Value::decode(bytes, key)
        })
    }

    /// Reads either the packet or the byte count of each element, as selected by the attribute
    /// `number`.
    fn counters<K: Ord>(
        &mut self,
        table: &TableKey,
        set: &str,
        number: u16,
        decode: impl Fn(&[u8]) -> Option<K>,
    ) -> Result<BTreeMap<K, u64>, NftError> {
        let mut filter = Attributes::default();
        filter
            .put_str(NFTA_SET_ELEM_LIST_TABLE, &table.name)
            .put_str(NFTA_SET_ELEM_LIST_SET, set);

        let mut counters = BTreeMap::new();
        self.list(
            "read counters",
            NFT_MSG_GETSETELEM,
            table.family.number(),
            &filter,
            |_, message| {
                let elements = find(message, NFTA_SET_ELEM_LIST_ELEMENTS).unwrap_or_default();
                for (_, element) in attributes(elements) {
                    if let Some((key, counter)) = key_and_counter(element) {
                        counters.extend(decode(key).zip(find_u64(counter, number)));
                    }
                }
            },
        )?;
        Ok(counters)
    }
}

/// An element's encoded key and the attributes of its counter. `None` if it has no counter.
fn key_and_counter(element: &[u8]) -> Option<(&[u8], &[u8])> {
    let key = find(find(element, NFTA_SET_ELEM_KEY)?, NFTA_DATA_VALUE)?;
    let counter = find(find(element, NFTA_SET_ELEM_EXPR)?, NFTA_EXPR_DATA)?;
    Some((key, counter))
}
