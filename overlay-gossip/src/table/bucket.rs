//! Divides an owner's records into ever smaller groups, so that two nodes can find the few that
//! differ without sending the others.

use std::collections::BTreeMap;

use super::store::{StoredRecord, TableKey};
use crate::hash::hash;

/// The keys whose 32-bit hash starts with certain hexadecimal digits. The number is a 1 followed by
/// those digits, so `0x1` has all keys and `0x1a` a sixteenth of them. Other numbers have no keys.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct Bucket(pub(super) u64);

impl Bucket {
    pub(super) const ROOT: Self = Self(1);

    pub(super) fn has_children(self) -> bool {
        self.0 < 1 << HASH_BITS
    }

    pub(super) fn children(self) -> impl Iterator<Item = Self> {
        (0..1 << DIGIT_BITS).map(move |digit| Self((self.0 << DIGIT_BITS) | digit))
    }

    /// The buckets that contain a key, from the root down.
    fn containing(key: &TableKey) -> impl Iterator<Item = Self> {
        let hash = hash(&[key.table.as_bytes(), key.key.as_bytes()]);
        let smallest = (1 << HASH_BITS) | (hash >> (u64::BITS - HASH_BITS));
        (0..=HASH_BITS / DIGIT_BITS)
            .rev()
            .map(move |digits| Self(smallest >> (digits * DIGIT_BITS)))
    }
}

/// Sorts records into `buckets`. Each goes into at most one, so that a peer cannot inflate our reply
/// by naming buckets that overlap.
pub(super) fn group<'a>(
    records: impl IntoIterator<Item = (&'a TableKey, &'a StoredRecord)>,
    buckets: impl Iterator<Item = Bucket>,
) -> BTreeMap<Bucket, Vec<(&'a TableKey, &'a StoredRecord)>> {
    let mut groups: BTreeMap<_, _> = buckets.map(|bucket| (bucket, Vec::new())).collect();
    for (key, record) in records {
        for bucket in Bucket::containing(key) {
            if let Some(group) = groups.get_mut(&bucket) {
                group.push((key, record));
                break;
            }
        }
    }
    groups
}

const HASH_BITS: u32 = 32;
const DIGIT_BITS: u32 = 4;
