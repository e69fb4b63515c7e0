//! The serialised form of an [`IdPool`].

use serde::{Deserialize, Serialize};

use super::IdPool;
use crate::Quarantine;

#[derive(Serialize, Deserialize)]
pub(super) struct StoredPool {
    first: u32,
    last: u32,
    cursor: u32,
    /// First and last identifier of each range.
    used: Vec<(u32, u32)>,
    /// Tuples of identifier, expiry time and release sequence.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    quarantined: Vec<(u32, u64, u64)>,
}

/// Why a serialised pool was rejected. Skipping the bad part could hand out an identifier twice.
#[derive(Debug, thiserror::Error)]
pub(super) enum InvalidPool {
    #[error("the cursor {cursor} is outside the pool")]
    Cursor { cursor: u32 },
    #[error("the used range {from}..={to} is empty or outside the pool")]
    Used { from: u32, to: u32 },
    #[error("{id} is quarantined twice, or without being used")]
    Quarantined { id: u32 },
}

impl TryFrom<StoredPool> for IdPool {
    type Error = InvalidPool;

    fn try_from(stored: StoredPool) -> Result<Self, InvalidPool> {
        let mut pool = Self::between(stored.first, stored.last);

        // The cursor of an empty pool stays at `first`.
        let cursor = stored.cursor;
        if cursor != pool.first && !(pool.first..=pool.last).contains(&cursor) {
            return Err(InvalidPool::Cursor { cursor });
        }
        pool.cursor = cursor;

        for (from, to) in stored.used {
            if ![pool.first, from, to, pool.last].is_sorted() {
                return Err(InvalidPool::Used { from, to });
            }
            pool.used
                .insert_range((from - pool.first).into(), (to - pool.first).into());
        }

        // This must follow `used`, because only an identifier that is in use can be quarantined.
        for (id, free_at_ms, release_seq) in stored.quarantined {
            let quarantine = Quarantine {
                free_at_ms,
                release_seq,
            };
            if !pool.quarantine(id, quarantine) {
                return Err(InvalidPool::Quarantined { id });
            }
        }
        Ok(pool)
    }
}

impl From<IdPool> for StoredPool {
    fn from(pool: IdPool) -> Self {
        let used = pool
            .used
            .ranges()
            .into_iter()
            .map(|(from, to)| (pool.id_at(from), pool.id_at(to)))
            .collect();
        let quarantined = pool
            .quarantined
            .iter()
            .map(|(id, end)| (id, end.free_at_ms, end.release_seq))
            .collect();

        Self {
            first: pool.first,
            last: pool.last,
            cursor: pool.cursor,
            used,
            quarantined,
        }
    }
}

impl IdPool {
    fn id_at(&self, offset: u128) -> u32 {
        u32::try_from(offset).map_or(self.last, |offset| self.first + offset)
    }
}
