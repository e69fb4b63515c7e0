//! Keeps the memory of the tables within [`Config::max_table_bytes`](crate::Config::max_table_bytes).
//!
//! Any member can invent records, owners, tables and networks, and a tiny record occupies many times its length. So
//! each is charged for what it really takes, with the allocator's overhead, B-tree nodes that are only half full, and
//! its copy in a [`TableSnapshot`](crate::TableSnapshot).

use super::Tables;
use super::store::TABLE_BYTES;

impl Tables {
    /// The memory that counts towards the limit.
    pub(super) fn bytes(&self) -> usize {
        // Changes pile up if the application never takes them, even after their tables are gone.
        self.store.bytes()
            + self.generations.len() * OWNER_BYTES
            + self.attached.len() * NETWORK_BYTES
            + self.changes.tables.len() * TABLE_BYTES
    }

    /// Whether another member may make the tables grow by `growth` bytes.
    pub(super) fn has_room(&self, growth: usize) -> bool {
        // Our own records can exceed the limit, and even then a withdrawal must be applied.
        growth == 0 || self.bytes() + growth <= self.settings.max_bytes
    }

    /// Whether there may be no room for the next record.
    pub(super) fn is_full(&self) -> bool {
        let value = self.settings.max_value_len.saturating_mul(2);
        let largest_record = value.saturating_add(MAX_OVERHEAD);

        // A limit that is too small for the largest record must not make empty tables count as full.
        !self.has_room(largest_record.min(self.settings.max_bytes / 2))
    }
}

/// An owner's name, its generations and its entry in a digest.
pub(super) const OWNER_BYTES: usize = 1024;
/// A network's name and the set of its nodes.
const NETWORK_BYTES: usize = 1024;
/// More than a record with the longest names takes apart from its value, even with a new owner and table.
const MAX_OVERHEAD: usize = 4096;
