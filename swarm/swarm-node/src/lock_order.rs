//! The order in which a thread may take the node's locks. Debug builds check it.
//!
//! Most shared state needs no order, because it is in a [`Publisher`](swarm_io::Publisher) and its readers get a
//! snapshot. What is too large to copy, or private to one type, is in a [`Lock`](swarm_io::Lock) instead:
//!
//! ```text
//!   REPLICATED_STATE ─▶ STORE_COPY ─▶ TABLES ─▶ any one other lock, or a write to a publisher
//! ```
//!
//! A thread may skip ranks, and may read a publisher at any time. The locks inside other crates, such as those of the
//! data plane, the gossip agent and a task group, come last and are not checked. A closure that is passed to the data
//! plane must therefore take no `Lock`.

use swarm_io::Rank;

/// A manager's copy of the cluster state, which Raft locks while it applies entries.
#[cfg(feature = "manager")]
pub(crate) const REPLICATED_STATE: Rank = Rank::new(0);

/// A worker's copy of the store. A read holds it until the revision is recorded as shown, so that revisions
/// never go back.
pub(crate) const STORE_COPY: Rank = Rank::new(1);

/// The inputs of the data plane's desired state. A change holds it until that state has been updated.
pub(crate) const TABLES: Rank = Rank::new(2);
