//! Tracks changes so that readers can update incrementally.

use std::collections::{BTreeMap, BTreeSet};

use crate::{NetworkId, NodeName};

/// What has changed since the last call of
/// [`Membership::take_changes`](crate::Membership::take_changes).
///
/// Until they are taken, the names of the changed tables count towards
/// [`Config::max_table_bytes`](crate::Config::max_table_bytes).
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Changes {
    /// Members, or the networks that they are attached to, have changed.
    pub members: bool,
    /// Changed tables by network and name.
    pub tables: BTreeSet<(NetworkId, String)>,
    /// The owners and keys of changed records, for tables with only a few changes.
    #[cfg_attr(feature = "serde", serde(skip))]
    records: BTreeMap<(NetworkId, String), Vec<(NodeName, String)>>,
    /// How many records have been listed, in all tables together.
    #[cfg_attr(feature = "serde", serde(skip))]
    listed: usize,
}

impl Changes {
    /// Returns the owner and key of each changed record in one of [`tables`](Self::tables), for use
    /// with [`Membership::record`](crate::Membership::record). Returns `None` if the whole table
    /// must be reread, for example after more than 256 changes.
    #[must_use]
    pub fn records(&self, network: &NetworkId, table: &str) -> Option<&[(NodeName, String)]> {
        self.records
            .get(&(network.clone(), table.to_owned()))
            .map(Vec::as_slice)
    }

    pub(super) fn add_record(
        &mut self,
        network: &NetworkId,
        table: &str,
        owner: &NodeName,
        key: &str,
    ) {
        let table = (network.clone(), table.to_owned());
        if !self.tables.contains(&table) {
            self.tables.insert(table.clone());
            self.records.insert(table.clone(), Vec::new());
        }

        // The list has already overflowed, so the reader will reread the whole table.
        let Some(records) = self.records.get_mut(&table) else {
            return;
        };
        if records.len() < MAX_RECORDS && self.listed < MAX_TOTAL_RECORDS {
            self.listed += 1;
            records.push((owner.clone(), key.to_owned()));
        } else {
            self.records.remove(&table);
        }
    }
}

const MAX_RECORDS: usize = 256;
/// Other members can invent tables, so the limit for each one is not enough.
const MAX_TOTAL_RECORDS: usize = 4096;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lists_of_all_tables_together_are_bounded() {
        let network = NetworkId::new("net").unwrap();
        let owner = NodeName::new("x").unwrap();
        let mut changes = Changes::default();
        for number in 0..10_000 {
            changes.add_record(&network, &(number / 100).to_string(), &owner, "k");
        }

        assert_eq!(changes.tables.len(), 100);
        assert!(changes.records.values().flatten().count() <= MAX_TOTAL_RECORDS);
        assert_eq!(changes.records(&network, "99"), None);
    }
}
