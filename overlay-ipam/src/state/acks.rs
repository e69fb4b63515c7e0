//! Tracks which releases each node has acknowledged.

use std::collections::BTreeMap;

use crate::OwnerKey;

/// The last release acknowledged by each participating node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Acks {
    nodes: BTreeMap<OwnerKey, u64>,
    /// How many nodes are at each sequence number, so that the minimum can be found quickly.
    counts: BTreeMap<u64, usize>,
}

impl Acks {
    pub(crate) fn len(&self) -> usize {
        self.nodes.len()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&OwnerKey, u64)> {
        self.nodes.iter().map(|(node, acked)| (node, *acked))
    }

    pub(crate) fn get(&self, node: &OwnerKey) -> Option<u64> {
        self.nodes.get(node).copied()
    }

    /// The last release that all nodes have acknowledged; `None` without nodes.
    pub(crate) fn acked_by_all(&self) -> Option<u64> {
        self.counts.first_key_value().map(|(acked, _)| *acked)
    }

    /// Replaces the set of nodes. Existing nodes keep their progress, and new ones start at 0.
    pub(crate) fn set_nodes(&mut self, nodes: &[OwnerKey]) {
        let before = std::mem::take(self);
        for node in nodes {
            self.insert(node.clone(), before.get(node).unwrap_or(0));
        }
    }

    pub(crate) fn insert(&mut self, node: OwnerKey, acked: u64) {
        if let Some(before) = self.nodes.insert(node, acked) {
            self.decrement(before);
        }
        *self.counts.entry(acked).or_default() += 1;
    }

    /// Records an acknowledgement. Nodes that are not in the set are ignored.
    pub(crate) fn ack(&mut self, node: &OwnerKey, release_seq: u64) {
        let Some(acked) = self.nodes.get_mut(node) else {
            return;
        };

        // Acknowledgements can arrive out of order, so never move a node backwards.
        let before = *acked;
        if before < release_seq {
            *acked = release_seq;
            self.decrement(before);
            *self.counts.entry(release_seq).or_default() += 1;
        }
    }

    pub(crate) fn is_consistent(&self) -> bool {
        let mut counts = BTreeMap::new();
        for acked in self.nodes.values() {
            *counts.entry(*acked).or_default() += 1;
        }
        counts == self.counts
    }

    fn decrement(&mut self, acked: u64) {
        if let Some(count) = self.counts.get_mut(&acked) {
            *count -= 1;
            if *count == 0 {
                self.counts.remove(&acked);
            }
        }
    }
}
