//! What reads return.

use std::{fmt, num::ParseIntError, str::FromStr};

use serde::{Deserialize, Serialize};
use swarm_state::store::Entry;

/// A point in the store's history. Each write that changes something has a higher revision than all before
/// it. Revisions are not consecutive: after a restore they jump ahead, so that none is used twice.
/// Only a node that joins the other side of a recovery conflict can see them go back.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(transparent)]
pub struct Revision(pub(super) u64);

/// A key with its value. `Debug` omits the value, because it may be a secret.
#[derive(Clone, Eq, PartialEq)]
#[non_exhaustive]
pub struct KeyValue {
    /// The whole key, including the prefix that you asked for.
    pub key: String,
    /// The value.
    pub value: Vec<u8>,
    /// The revision of the last write to this key, which etcd calls `mod_revision`.
    pub revision: Revision,
}

/// The result of [`Store::list`](super::Store::list) and [`Store::cached`](super::Store::cached).
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Snapshot {
    /// The keys with the prefix, in order.
    pub entries: Vec<KeyValue>,
    /// The revision at which the store had this content.
    pub revision: Revision,
    /// Whether the content may be arbitrarily old, because this node has no leader or does not keep up with it, for
    /// example on a slow link or disk. It takes a node about five seconds to notice that. A manager whose store is
    /// still empty only starts to look when you first read it.
    pub is_stale: bool,
}

impl KeyValue {
    /// Creates an entry, for example as input for a unit test of your scheduler.
    ///
    /// ```
    /// use swarm_node::store::{KeyValue, Revision};
    ///
    /// let job = KeyValue::new("jobs/web", "nginx", Revision::from(1));
    /// assert_eq!(job.value, b"nginx");
    /// ```
    #[must_use]
    pub fn new(key: impl Into<String>, value: impl Into<Vec<u8>>, revision: Revision) -> Self {
        Self {
            key: key.into(),
            value: value.into(),
            revision,
        }
    }

    pub(super) fn of(key: &str, entry: &Entry) -> Self {
        Self::new(key, &*entry.value.0, Revision(entry.revision))
    }
}

impl fmt::Debug for KeyValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyValue")
            .field("key", &self.key)
            .field("revision", &self.revision)
            .finish_non_exhaustive()
    }
}

impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for Revision {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, ParseIntError> {
        text.parse().map(Self)
    }
}

impl From<u64> for Revision {
    fn from(number: u64) -> Self {
        Self(number)
    }
}

impl From<Revision> for u64 {
    fn from(revision: Revision) -> Self {
        revision.0
    }
}
