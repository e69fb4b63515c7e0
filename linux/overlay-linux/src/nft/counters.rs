//! Reads the counters of the elements of a set.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::error::NftError;
use super::handle::Nft;
use super::ruleset::TableKey;
use super::uapi::*;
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
        let mut filter = Attributes::default();
        filter
            .put_str(NFTA_SET_ELEM_LIST_TABLE, &table.name)
            .put_str(NFTA_SET_ELEM_LIST_SET, set);

        let mut bytes = BTreeMap::new();
        self.list(
            "read counters",
            NFT_MSG_GETSETELEM,
            table.family.number(),
            &filter,
            |_, message| {
                let elements = find(message, NFTA_SET_ELEM_LIST_ELEMENTS).unwrap_or_default();
                for (_, element) in attributes(elements) {
                    bytes.extend(address(element).zip(counted_bytes(element)));
                }
            },
        )?;
        Ok(bytes)
    }
}

fn address(element: &[u8]) -> Option<IpAddr> {
    let key = find(find(element, NFTA_SET_ELEM_KEY)?, NFTA_DATA_VALUE)?;

    match <[u8; 4]>::try_from(key) {
        Ok(ipv4) => Some(ipv4.into()),
        Err(_) => <[u8; 16]>::try_from(key).ok().map(IpAddr::from),
    }
}

fn counted_bytes(element: &[u8]) -> Option<u64> {
    let counter = find(find(element, NFTA_SET_ELEM_EXPR)?, NFTA_EXPR_DATA)?;
    find_u64(counter, NFTA_COUNTER_BYTES)
}
