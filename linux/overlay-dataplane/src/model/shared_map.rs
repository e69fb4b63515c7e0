//! A copy-on-write ordered map.

use std::{borrow::Borrow, collections::BTreeSet, iter, ops::Index, slice, sync::Arc};

/// An ordered map for large tables that exist in several versions at a time: the current one, a
/// pass's snapshot, and the one last applied.
///
/// Cloning copies nothing. A change copies one chunk and the pointers to the others, and a
/// comparison skips the chunks that both maps share.
#[derive(Clone, Debug)]
pub(crate) struct SharedMap<K, V>(Arc<Vec<Chunk<K, V>>>);

/// Sorted entries; never empty.
type Chunk<K, V> = Arc<Vec<(K, V)>>;
type EntriesOf<'m, K, V> = fn(&'m Chunk<K, V>) -> slice::Iter<'m, (K, V)>;

type Iter<'m, K, V> = iter::Map<
    iter::FlatMap<slice::Iter<'m, Chunk<K, V>>, slice::Iter<'m, (K, V)>, EntriesOf<'m, K, V>>,
    fn(&'m (K, V)) -> (&'m K, &'m V),
>;

impl<K: Clone + Ord, V: Clone + PartialEq> SharedMap<K, V> {
    pub(crate) fn len(&self) -> usize {
        self.0.iter().map(|chunk| chunk.len()).sum()
    }

    pub(crate) fn iter(&self) -> Iter<'_, K, V> {
        self.into_iter()
    }

    pub(crate) fn values(&self) -> impl DoubleEndedIterator<Item = &V> + Clone {
        self.iter().map(|(_, value)| value)
    }

    pub(crate) fn keys(&self) -> impl DoubleEndedIterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    pub(crate) fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let chunk = self.0.get(self.chunk_of(key))?;
        let position = chunk.binary_search_by(|(other, _)| other.borrow().cmp(key));
        Some(&chunk.get(position.ok()?)?.1)
    }

    pub(crate) fn contains_key(&self, key: &K) -> bool {
        self.get(key).is_some()
    }

    /// The entries with this key and all greater ones.
    pub(crate) fn iter_from<'m>(
        &'m self,
        key: &K,
    ) -> impl Iterator<Item = (&'m K, &'m V)> + use<'m, K, V> {
        let mut chunks = self.0.iter().skip(self.chunk_of(key));
        let first = chunks.next().map_or(&[][..], |chunk| chunk.as_slice());
        let start = first.partition_point(|(other, _)| other < key);

        let rest = chunks.flat_map(|chunk| chunk.iter());
        let entries = first.iter().skip(start).chain(rest);
        entries.map(|(key, value)| (key, value))
    }

    /// Adds, replaces or, with `None`, removes an entry.
    pub(crate) fn set(&mut self, key: K, value: Option<V>) {
        // Writing an unchanged value would still copy its chunk, which would end the sharing.
        if self.get(&key) == value.as_ref() {
            return;
        }

        let index = self.chunk_of(&key);
        let chunks = Arc::make_mut(&mut self.0);
        let Some(chunk) = chunks.get_mut(index).map(Arc::make_mut) else {
            // The map is empty.
            if let Some(value) = value {
                chunks.push(Arc::new(vec![(key, value)]));
            }
            return;
        };

        // The range holds the old entry or is empty, so one splice inserts, replaces or removes.
        let start = chunk.partition_point(|(other, _)| *other < key);
        let end = chunk.partition_point(|(other, _)| *other <= key);
        chunk.splice(start..end, value.map(|value| (key, value)));

        if chunk.is_empty() {
            chunks.remove(index);
        } else if chunk.len() > MAX_CHUNK_LEN {
            let second_half = chunk.split_off(chunk.len() / 2);
            chunks.insert(index + 1, Arc::new(second_half));
        }
    }

    /// The keys that only one of the maps has, or whose values differ.
    pub(crate) fn changed_keys<'m>(&'m self, other: &'m Self) -> BTreeSet<&'m K> {
        let mut keys = BTreeSet::new();
        if Arc::ptr_eq(&self.0, &other.0) {
            return keys;
        }

        // Both lists are sorted, so we advance whichever is behind.
        let mut others = other.entries_not_shared_with(self).peekable();
        for (key, value) in self.entries_not_shared_with(other) {
            while let Some((only_there, _)) = others.next_if(|(next, _)| next < key) {
                keys.insert(only_there);
            }
            let counterpart = others.next_if(|(next, _)| next == key);
            if counterpart.is_none_or(|(_, other)| other != value) {
                keys.insert(key);
            }
        }
        keys.extend(others.map(|(key, _)| key));
        keys
    }

    fn entries_not_shared_with<'m>(&'m self, other: &'m Self) -> impl Iterator<Item = &'m (K, V)> {
        let mut others = other.0.iter().peekable();
        let own = self.0.iter().filter(move |chunk| {
            // Skip ahead to the only chunk that could be shared with this one.
            while others
                .next_if(|next| last_key(next) < last_key(chunk))
                .is_some()
            {}
            others.next_if(|next| Arc::ptr_eq(next, chunk)).is_none()
        });
        own.flat_map(|chunk| chunk.iter())
    }

    /// The index of the chunk to which a key belongs.
    fn chunk_of<Q: Ord + ?Sized>(&self, key: &Q) -> usize
    where
        K: Borrow<Q>,
    {
        self.0
            .partition_point(|chunk| last_key(chunk).map(K::borrow) < Some(key))
            .min(self.0.len().saturating_sub(1))
    }
}

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<K: Clone + Ord, V: Clone + PartialEq> PartialEq for SharedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.changed_keys(other).is_empty()
    }
}

impl<K: Clone + Ord, V: Clone + Eq> Eq for SharedMap<K, V> {}

impl<K: Clone + Ord, V: Clone + PartialEq> FromIterator<(K, V)> for SharedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::default();
        for (key, value) in entries {
            map.set(key, Some(value));
        }
        map
    }
}

impl<K: Clone + Ord, V: Clone + PartialEq, const N: usize> From<[(K, V); N]> for SharedMap<K, V> {
    fn from(entries: [(K, V); N]) -> Self {
        Self::from_iter(entries)
    }
}

impl<'m, K, V> IntoIterator for &'m SharedMap<K, V> {
    type Item = (&'m K, &'m V);
    type IntoIter = Iter<'m, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        let entries: EntriesOf<'m, K, V> = |chunk| chunk.iter();
        let chunks = self.0.iter();
        chunks.flat_map(entries).map(|(key, value)| (key, value))
    }
}

impl<K: Borrow<Q> + Clone + Ord, V: Clone + PartialEq, Q: Ord + ?Sized> Index<&Q>
    for SharedMap<K, V>
{
    type Output = V;

    fn index(&self, key: &Q) -> &V {
        self.get(key).expect("the map has this key")
    }
}

fn last_key<K, V>(chunk: &[(K, V)]) -> Option<&K> {
    chunk.last().map(|(key, _)| key)
}

const MAX_CHUNK_LEN: usize = 64;

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;

    #[test]
    fn it_behaves_like_a_map_and_finds_the_differences_between_versions() {
        let mut rng = StdRng::seed_from_u64(1);
        let mut map = SharedMap::<u16, u8>::default();
        let mut model = BTreeMap::new();

        for round in 0..400 {
            let old_map = map.clone();
            let old_model = model.clone();
            for _ in 0..rng.random_range(0..60) {
                let key = rng.random_range(0..1000);
                let value = (round < 200 && rng.random_bool(0.8)).then(|| rng.random_range(0..3));
                map.set(key, value);
                model.remove(&key);
                model.extend(value.map(|value| (key, value)));
                assert!(map.iter_from(&(key + 1)).eq(model.range(key + 1..)));
            }

            assert!(map.iter().eq(&model));
            let changed = (0..1000).filter(|key| model.get(key) != old_model.get(key));
            assert!(
                map.changed_keys(&old_map).into_iter().copied().eq(changed),
                "round {round}"
            );
        }
    }

    #[test]
    fn a_change_copies_one_chunk() {
        let old: SharedMap<u32, ()> = (0..100_000).map(|key| (key, ())).collect();
        let mut new = old.clone();
        new.set(70_000, None);
        assert_eq!(
            new.0
                .iter()
                .filter(|chunk| Arc::strong_count(chunk) == 1)
                .count(),
            1
        );
    }
}
