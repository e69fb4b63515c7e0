//! The key-value store in which an embedding program keeps its own state.
//!
//! ```text
//!   Batch ──▶ log ──▶ Store of each manager ── changes_since ──▶ Changes ── update ──▶ Store of a worker
//! ```
//!
//! A key's prefix selects its [`Area`], which determines who may read and write it. Each area has its own quota,
//! so no node can use up another's space.

mod area;
mod batch;
mod changes;
mod content;
mod history;
mod value;

pub use area::{Area, INBOXES_PREFIX, MANAGERS_PREFIX, OUTBOXES_PREFIX};
pub use batch::{
    Batch, Condition, KEY_OVERHEAD, MAX_BATCH_SIZE, MAX_KEY_LEN, MAX_VALUE_LEN, Sequence,
};
pub use changes::{Changes, STALE_AFTER};
pub use content::Store;
pub use value::{Entry, Value};
