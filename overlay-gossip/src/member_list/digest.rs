//! A digest of the member list: two nodes with the same digest have the same view of the cluster.

use std::sync::Arc;

use super::MemberList;
use super::index::hash_addr;
use crate::hash::hash;
use crate::{Member, MemberState, NodeName};

impl MemberList {
    /// Splits the members into `count` buckets by name and returns a digest of each.
    pub(crate) fn digest_buckets(&self, count: usize) -> Vec<u32> {
        let mut buckets = vec![0u32; count];
        let up = self
            .entries
            .iter()
            .filter(|entry| entry.member.state.is_up());
        for entry in up {
            if let Some(bucket) = buckets.get_mut(bucket_of(&entry.member.name, count)) {
                let [a, b, c, d, ..] = fingerprint(&entry.member).to_be_bytes();
                *bucket = bucket.wrapping_add(u32::from_be_bytes([a, b, c, d]));
            }
        }
        buckets
    }

    /// Adds a member to the counters and the digest.
    pub(super) fn add_to_totals(&mut self, member: &Member) {
        if member.state.is_up() {
            self.up += 1;
            self.up_with_extensions += usize::from(member.versions.has_extensions());
            // Summing makes the digest independent of order and lets us subtract a member later.
            self.digest = self.digest.wrapping_add(fingerprint(member));
        } else if member.state == MemberState::Dead {
            self.dead.insert(member.name.clone());
        }
    }

    /// Removes a member from the counters and the digest and, if `addr_changed`, from the index of
    /// addresses.
    pub(super) fn remove_from_totals(&mut self, id: u32, addr_changed: bool) {
        let Some(old) = self.entry(id).map(|entry| Arc::clone(&entry.member)) else {
            return;
        };

        if addr_changed {
            let hash = hash_addr(self.salt, old.addr);
            if let Ok(entry) = self.by_addr.find_entry(hash, |other| *other == id) {
                entry.remove();
            }
        }

        if old.state.is_up() {
            self.up -= 1;
            self.up_with_extensions -= usize::from(old.versions.has_extensions());
            self.digest = self.digest.wrapping_sub(fingerprint(&old));
        } else if old.state == MemberState::Dead {
            let was_listed = self.dead.remove(&old.name);
            debug_assert!(was_listed, "every dead member is in `dead`");
        }
    }
}

/// The digest bucket that a member falls into.
pub(crate) fn bucket_of(name: &NodeName, count: usize) -> usize {
    let hash = hash(&[name.as_str().as_bytes()]);
    usize::try_from(hash >> 32).unwrap_or(0) % count.max(1)
}

/// Leaves out the state, so that a pending suspicion does not make the digests of two nodes differ.
fn fingerprint(member: &Member) -> u64 {
    hash(&[
        member.name.as_str().as_bytes(),
        &member.incarnation.to_be_bytes(),
    ])
}
