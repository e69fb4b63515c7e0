//! The key-value store in which an embedding program keeps its own state.
//!
//! ```text
//!   Batch ──▶ log ──▶ Store of each manager ── changes_since ──▶ Changes ── update ──▶ Store of a worker
//! ```
//!
//! Keys below `private/ID/` are the *area* of the node with that id, which other workers never see. All
//! remaining keys form the shared area. Each area has its own quota, so no node can use up another's space.

mod area;
mod batch;
mod changes;
mod content;
mod history;
mod value;
mod write_budget;

pub use area::{Area, MAX_PRIVATE_SIZE, MAX_SHARED_SIZE, PRIVATE_PREFIX};
pub use batch::{Batch, Condition, KEY_OVERHEAD, MAX_BATCH_SIZE, MAX_KEY_LEN, MAX_VALUE_LEN};
pub use changes::Changes;
pub use content::Store;
pub use value::{Entry, Value};
pub use write_budget::WriteBudget;
