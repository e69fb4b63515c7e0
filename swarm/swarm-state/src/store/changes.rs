//! The difference between two revisions of the store.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::batch::KEY_OVERHEAD;
use super::value::Entry;

/// Brings a copy of the store up to date.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct Changes {
    /// The revision that the copy has afterwards.
    pub revision: u64,
    /// Whether `keys` is the whole content, so that all other keys have been deleted.
    pub is_complete: bool,
    /// The changed keys in order, each with its entry, or with `None` if it was deleted.
    pub keys: Vec<(Arc<str>, Option<Entry>)>,
}

impl Changes {
    /// Splits the keys into at least one page of roughly 256 KiB. The receiver must join the pages before
    /// it uses them, or it would see half of a batch.
    pub fn into_pages(mut self) -> Vec<Self> {
        let keys = std::mem::take(&mut self.keys);
        let mut pages = Vec::new();
        let mut page = self.clone();
        let mut size = 0;

        for (key, entry) in keys {
            if size >= PAGE_SIZE {
                pages.push(std::mem::replace(&mut page, self.clone()));
                size = 0;
            }
            size += key.len() + KEY_OVERHEAD;
            size += entry.as_ref().map_or(0, |entry| entry.value.0.len());
            page.keys.push((key, entry));
        }

        pages.push(page);
        pages
    }
}

/// A copy is stale unless it was known to have all acknowledged writes less than this long ago.
pub const STALE_AFTER: Duration = Duration::from_secs(5);
const PAGE_SIZE: usize = 256 << 10;
