//! An ordered map of disjoint prefixes.

use std::ops::RangeInclusive;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};

/// Disjoint IPv4 and IPv6 prefixes, each with a value.
///
/// Keys are stored in sorted chunks of up to 128, indexed by an array of each chunk's first key. A
/// lookup is two binary searches over contiguous memory, whereas a tree would take a cache miss at
/// every level.
#[derive(Clone, Debug, Default)]
pub(crate) struct PrefixMap {
    v4: SortedMap<u64>,
    v6: SortedMap<V6Key>,
}

/// An IPv6 prefix, ordered before any prefixes that it contains.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct V6Key {
    /// The first address.
    first: u128,
    len: u8,
}

impl PrefixMap {
    pub(crate) fn len(&self) -> usize {
        self.v4.len + self.v6.len
    }

    /// Inserts a prefix, which must not overlap any existing one.
    pub(crate) fn insert(&mut self, net: IpNet, value: u32) {
        match net {
            IpNet::V4(net) => self.v4.insert(v4_key(net), value),
            IpNet::V6(net) => self.v6.insert(v6_key(net), value),
        }
    }

    pub(crate) fn remove(&mut self, net: IpNet) -> Option<u32> {
        match net {
            IpNet::V4(net) => self.v4.remove(v4_key(net)),
            IpNet::V6(net) => self.v6.remove(v6_key(net)),
        }
    }

    pub(crate) fn get(&self, net: IpNet) -> Option<u32> {
        match net {
            IpNet::V4(net) => self.v4.get(v4_key(net)),
            IpNet::V6(net) => self.v6.get(v6_key(net)),
        }
    }

    /// All prefixes in order, IPv4 first.
    pub(crate) fn prefixes(&self) -> impl Iterator<Item = IpNet> {
        let v4 = self.v4.range_from(0).map(|(key, _)| v4_net(key));
        let v6 = self
            .v6
            .range_from(V6Key::default())
            .map(|(key, _)| v6_net(key));
        v4.chain(v6)
    }

    /// The entries that overlap `net`, in order.
    pub(crate) fn overlapping(&self, net: IpNet) -> Overlapping<'_> {
        // Stored prefixes are disjoint, so only the immediate predecessor of `net` can contain it.
        // Any other overlapping prefix must start inside `net`.
        match net {
            IpNet::V4(net) => {
                let first = net.network().to_bits();
                let last = net.broadcast().to_bits();
                let key = v4_key(net);
                let covering = self
                    .v4
                    .before(key)
                    .filter(|(before, _)| v4_last(*before) >= first);

                Overlapping::V4(Entries {
                    first: covering,
                    ..self.v4.range(key..=u64::from(last) << 8 | 0xff)
                })
            }
            IpNet::V6(net) => {
                let key = v6_key(net);
                let covering = self
                    .v6
                    .before(key)
                    .filter(|(before, _)| v6_last(*before) >= key.first);
                let end = V6Key {
                    first: net.broadcast().to_bits(),
                    len: u8::MAX,
                };

                Overlapping::V6(Entries {
                    first: covering,
                    ..self.v6.range(key..=end)
                })
            }
        }
    }
}

/// Entries whose prefixes overlap a given one.
#[derive(Debug)]
pub(crate) enum Overlapping<'m> {
    V4(Entries<'m, u64>),
    V6(Entries<'m, V6Key>),
}

impl Iterator for Overlapping<'_> {
    type Item = (IpNet, u32);

    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Self::V4(entries) => entries.next().map(|(key, value)| (v4_net(key), value)),
            Self::V6(entries) => entries.next().map(|(key, value)| (v6_net(key), value)),
        }
    }
}

#[derive(Clone, Debug)]
struct SortedMap<K> {
    /// The first key of each chunk.
    firsts: Vec<K>,
    chunks: Vec<Chunk<K>>,
    len: usize,
}

#[derive(Clone, Debug)]
struct Chunk<K> {
    keys: Vec<K>,
    values: Vec<u32>,
}

/// Index of a chunk, and index of an entry in it.
#[derive(Clone, Copy, Debug)]
struct Position {
    chunk: usize,
    entry: usize,
}

/// Yields `first`, then the entries from `next` up to and including the key `end`.
#[derive(Debug)]
pub(crate) struct Entries<'m, K> {
    map: &'m SortedMap<K>,
    first: Option<(K, u32)>,
    next: Position,
    end: Option<K>,
}

impl<K: Copy + Ord> SortedMap<K> {
    fn insert(&mut self, key: K, value: u32) {
        self.len += 1;
        let at = self.lower_bound(key);
        let Some(chunk) = self.chunks.get_mut(at.chunk) else {
            self.firsts.push(key);
            self.chunks.push(Chunk {
                keys: vec![key],
                values: vec![value],
            });
            return;
        };

        chunk.keys.insert(at.entry, key);
        chunk.values.insert(at.entry, value);
        if at.entry == 0
            && let Some(first) = self.firsts.get_mut(at.chunk)
        {
            *first = key;
        }

        if chunk.keys.len() > MAX_CHUNK_LEN {
            // If keys are inserted in ascending order, a split in the middle would leave all chunks
            // half empty.
            let is_last = at.entry + 1 == chunk.keys.len();
            let middle = if is_last {
                at.entry
            } else {
                chunk.keys.len() / 2
            };
            let upper = Chunk {
                keys: chunk.keys.split_off(middle),
                values: chunk.values.split_off(middle),
            };

            if let Some(first) = upper.keys.first() {
                self.firsts.insert(at.chunk + 1, *first);
                self.chunks.insert(at.chunk + 1, upper);
            }
        }
    }

    fn remove(&mut self, key: K) -> Option<u32> {
        let at = self.lower_bound(key);
        let chunk = self.chunks.get_mut(at.chunk)?;
        if chunk.keys.get(at.entry) != Some(&key) {
            return None;
        }

        chunk.keys.remove(at.entry);
        let value = chunk.values.remove(at.entry);
        self.len -= 1;

        match chunk.keys.first() {
            None => {
                self.chunks.remove(at.chunk);
                self.firsts.remove(at.chunk);
            }
            Some(key) => {
                if let Some(first) = self.firsts.get_mut(at.chunk) {
                    *first = *key;
                }
            }
        }
        Some(value)
    }

    fn get(&self, key: K) -> Option<u32> {
        self.at(self.lower_bound(key))
            .filter(|(found, _)| *found == key)
            .map(|(_, value)| value)
    }

    /// The last entry below the key.
    fn before(&self, key: K) -> Option<(K, u32)> {
        let Position { chunk, entry } = self.lower_bound(key);
        match entry.checked_sub(1) {
            Some(entry) => self.at(Position { chunk, entry }),
            None => {
                let chunk = chunk.checked_sub(1)?;
                self.at(Position {
                    chunk,
                    entry: self.chunks.get(chunk)?.keys.len().checked_sub(1)?,
                })
            }
        }
    }

    fn range_from(&self, key: K) -> Entries<'_, K> {
        Entries {
            map: self,
            first: None,
            next: self.lower_bound(key),
            end: None,
        }
    }

    fn range(&self, keys: RangeInclusive<K>) -> Entries<'_, K> {
        let (start, end) = keys.into_inner();
        Entries {
            map: self,
            first: None,
            next: self.lower_bound(start),
            end: Some(end),
        }
    }

    /// The position of the first key not below `key`, which may be one past the end of a chunk.
    fn lower_bound(&self, key: K) -> Position {
        let chunk = self
            .firsts
            .partition_point(|first| *first <= key)
            .saturating_sub(1);
        let entry = self
            .chunks
            .get(chunk)
            .map_or(0, |chunk| chunk.keys.partition_point(|found| *found < key));
        Position { chunk, entry }
    }

    fn at(&self, at: Position) -> Option<(K, u32)> {
        let chunk = self.chunks.get(at.chunk)?;
        Some((*chunk.keys.get(at.entry)?, *chunk.values.get(at.entry)?))
    }
}

impl<K: Copy + Ord> Iterator for Entries<'_, K> {
    type Item = (K, u32);

    fn next(&mut self) -> Option<Self::Item> {
        if let Some(first) = self.first.take() {
            return Some(first);
        }

        let mut at = self.next;
        let found = match self.map.at(at) {
            Some(found) => found,
            None => {
                // The end of a chunk: continue in the next one.
                at = Position {
                    chunk: at.chunk + 1,
                    entry: 0,
                };
                self.map.at(at)?
            }
        };

        self.next = Position {
            entry: at.entry + 1,
            ..at
        };
        Some(found).filter(|(key, _)| self.end.is_none_or(|end| *key <= end))
    }
}

impl<K> Default for SortedMap<K> {
    fn default() -> Self {
        Self {
            firsts: Vec::new(),
            chunks: Vec::new(),
            len: 0,
        }
    }
}

/// Packs the address above the prefix length, so that keys sort in the same way as [`V6Key`].
fn v4_key(net: Ipv4Net) -> u64 {
    u64::from(net.network().to_bits()) << 8 | u64::from(net.prefix_len())
}

fn v4_net(key: u64) -> IpNet {
    let [.., a, b, c, d, len] = key.to_be_bytes();
    Ipv4Net::new([a, b, c, d].into(), len)
        .unwrap_or_default()
        .into()
}

fn v4_last(key: u64) -> u32 {
    let [.., a, b, c, d, len] = key.to_be_bytes();
    u32::from_be_bytes([a, b, c, d]) | u32::MAX.checked_shr(len.into()).unwrap_or(0)
}

fn v6_key(net: Ipv6Net) -> V6Key {
    V6Key {
        first: net.network().to_bits(),
        len: net.prefix_len(),
    }
}

fn v6_last(key: V6Key) -> u128 {
    key.first | u128::MAX.checked_shr(key.len.into()).unwrap_or(0)
}

fn v6_net(key: V6Key) -> IpNet {
    Ipv6Net::new(key.first.into(), key.len)
        .unwrap_or_default()
        .into()
}

/// A lower value makes `firsts` longer; a higher one makes insertions move more keys.
const MAX_CHUNK_LEN: usize = 128;
