//! Several writes as one.

use swarm_state::store::{self, Area, Condition};

use super::{entry::Revision, leadership::Leadership};
use crate::model::Term;

/// Writes that [`Store::commit`](super::Store::commit) applies together if all conditions hold, and
/// otherwise not at all. If a key is written twice, the later call wins.
///
/// ```
/// use swarm_node::store::Batch;
///
/// let claim = Batch::new()
///     .if_revision("running/backup", None)
///     .put("running/backup", "host-2")
///     .delete("queued/backup");
/// ```
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[must_use = "a batch does nothing until it is committed"]
pub struct Batch {
    pub(super) inner: store::Batch,
    pub(super) leader: Option<Term>,
}

impl Batch {
    /// Creates an empty batch.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the value of a key.
    pub fn put(mut self, key: impl AsRef<str>, value: impl AsRef<[u8]>) -> Self {
        self.inner
            .writes
            .insert(key.as_ref().into(), Some(value.as_ref().into()));
        self
    }

    /// Deletes a key, if it exists.
    pub fn delete(mut self, key: impl AsRef<str>) -> Self {
        self.inner.writes.insert(key.as_ref().into(), None);
        self
    }

    /// Deletes all keys that start with `prefix`. The prefix must itself be a valid key, and only affects the
    /// [area](super#areas) that it lies in.
    pub fn delete_prefix(mut self, prefix: impl AsRef<str>) -> Self {
        let prefix = prefix.as_ref();
        self.inner
            .writes
            .retain(|key, _| !key.starts_with(prefix) || Area::of(key) != Area::of(prefix));
        self.inner.deleted_prefixes.insert(prefix.into());
        self
    }

    /// Requires that a key was last written at `revision` or, with `None`, that it does not exist.
    pub fn if_revision(mut self, key: impl AsRef<str>, revision: Option<Revision>) -> Self {
        self.inner.conditions.push(Condition {
            key: key.as_ref().into(),
            revision: revision.map(u64::from),
        });
        self
    }

    /// Requires that this node still has this leadership, so that a scheduler which was paused or cut off
    /// cannot overwrite the decisions of its successor.
    pub const fn if_leading(mut self, leadership: &Leadership) -> Self {
        self.leader = Some(leadership.term);
        self
    }

    /// Returns whether the batch has no writes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.inner.writes.is_empty() && self.inner.deleted_prefixes.is_empty()
    }
}
