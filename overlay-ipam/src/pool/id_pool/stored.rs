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

impl From<StoredPool> for IdPool {
    fn from(stored: StoredPool) -> Self {
        // This conversion cannot fail, so out-of-range values are clamped or skipped.
        let mut pool = Self::between(stored.first, stored.last);

        pool.cursor = stored.cursor.clamp(pool.first, pool.last);

        for (from, to) in stored.used {
            if from >= pool.first && from <= to {
                pool.used
                    .insert_range((from - pool.first).into(), (to - pool.first).into());
            }
        }

        // This must follow `used`, because only an identifier that is in use can be quarantined.
        for (id, free_at_ms, release_seq) in stored.quarantined {
            let quarantine = Quarantine {
                free_at_ms,
                release_seq,
            };
            pool.quarantine(id, quarantine);
        }
        pool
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
