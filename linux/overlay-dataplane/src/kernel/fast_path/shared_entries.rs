//! A map to which several fragments of the layout contribute.

use std::collections::BTreeMap;

/// Keeps a key for as long as any fragment has it. Their values differ only while one workload replaces
/// another, and then the latest counts.
#[derive(Debug)]
pub(super) struct SharedEntries<K, V>(BTreeMap<K, Vec<V>>);

impl<K: Clone + Ord, V: Copy + PartialEq> SharedEntries<K, V> {
    pub(super) fn get(&self, key: &K) -> Option<V> {
        self.0.get(key)?.last().copied()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (K, V)> {
        let entries = self.0.iter();
        entries.filter_map(|(key, values)| Some((key.clone(), *values.last()?)))
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Replaces contributions, and returns the keys whose value has changed.
    pub(super) fn replace(&mut self, removed: &[(K, V)], added: &[(K, V)]) -> Vec<K> {
        let keys = removed.iter().chain(added).map(|(key, _)| key);
        let before: BTreeMap<_, _> = keys.map(|key| (key, self.get(key))).collect();

        for (key, value) in removed {
            let Some(values) = self.0.get_mut(key) else {
                continue;
            };
            if let Some(position) = values.iter().rposition(|other| other == value) {
                values.remove(position);
            }
            if values.is_empty() {
                self.0.remove(key);
            }
        }
        for (key, value) in added {
            self.0.entry(key.clone()).or_default().push(*value);
        }

        let changed = before
            .into_iter()
            .filter(|(key, value)| self.get(key) != *value);
        changed.map(|(key, _)| key.clone()).collect()
    }
}

impl<K, V> Default for SharedEntries<K, V> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_lasts_as_long_as_any_of_its_contributions() {
        let mut entries = SharedEntries::default();
        assert_eq!(entries.replace(&[], &[(1, 'a'), (1, 'a')]), [1]);
        assert_eq!(entries.replace(&[(1, 'a')], &[(2, 'b')]), [2]);
        assert_eq!(entries.replace(&[], &[(1, 'c')]), [1]);
        assert_eq!(entries.replace(&[(1, 'c'), (2, 'b')], &[]), [1, 2]);
        assert!(entries.iter().eq([(1, 'a')]));
    }
}
