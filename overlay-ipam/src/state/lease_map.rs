//! Maps a subnet's addresses to their leases.

use std::collections::BTreeMap;

/// Lease ids by address offset. Subnets of up to 2²⁴ addresses use lazily allocated pages, and
/// larger ones a B-tree.
#[derive(Clone, Debug)]
pub(crate) enum LeaseMap {
    Dense(Vec<Option<Box<Page>>>),
    Sparse(BTreeMap<u128, u32>),
}

type Page = [u32; 64];

impl LeaseMap {
    /// An empty map for the offsets `0..=last`.
    pub(crate) fn new(last: u128) -> Self {
        if last < 1 << 24 {
            Self::Dense(Vec::new())
        } else {
            Self::Sparse(BTreeMap::new())
        }
    }

    #[inline]
    pub(crate) fn get(&self, offset: u128) -> Option<u32> {
        match self {
            Self::Sparse(map) => map.get(&offset).copied(),
            Self::Dense(pages) => {
                let (page, index) = split(offset);
                let lease = *pages.get(page)?.as_ref()?.get(index)?;
                (lease != NO_LEASE).then_some(lease)
            }
        }
    }

    #[inline]
    pub(crate) fn insert(&mut self, offset: u128, lease: u32) {
        match self {
            Self::Sparse(map) => {
                map.insert(offset, lease);
            }
            Self::Dense(pages) => {
                let (page, index) = split(offset);
                if pages.len() <= page {
                    pages.resize_with(page + 1, || None);
                }

                let Some(slot) = pages.get_mut(page) else {
                    return;
                };
                let entries = slot.get_or_insert_with(|| Box::new([NO_LEASE; 64]));
                if let Some(entry) = entries.get_mut(index) {
                    *entry = lease;
                }
            }
        }
    }

    #[inline]
    pub(crate) fn remove(&mut self, offset: u128) {
        match self {
            Self::Sparse(map) => {
                map.remove(&offset);
            }
            Self::Dense(pages) => {
                let (page, index) = split(offset);
                let page = pages.get_mut(page).and_then(Option::as_mut);
                if let Some(entry) = page.and_then(|page| page.get_mut(index)) {
                    *entry = NO_LEASE;
                }
            }
        }
    }

    /// Offsets with their leases, in order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u128, u32)> {
        // One of the two is always empty. Chaining them gives both variants the same iterator type.
        let (pages, map) = match self {
            Self::Dense(pages) => (pages.as_slice(), None),
            Self::Sparse(map) => (&[][..], Some(map)),
        };

        let dense = (0_u128..)
            .step_by(64)
            .zip(pages)
            .filter_map(|(start, page)| Some((start, page.as_deref()?)))
            .flat_map(|(start, page)| (start..).zip(page))
            .filter(|(_, lease)| **lease != NO_LEASE)
            .map(|(offset, lease)| (offset, *lease));
        let sparse = map
            .into_iter()
            .flatten()
            .map(|(offset, lease)| (*offset, *lease));
        dense.chain(sparse)
    }
}

/// Page and index of an offset, which is less than 2²⁴.
#[inline]
fn split(offset: u128) -> (usize, usize) {
    let offset = usize::try_from(offset).unwrap_or(usize::MAX);
    (offset / 64, offset % 64)
}

const NO_LEASE: u32 = u32::MAX;
