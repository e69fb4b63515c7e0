//! An atomic write, and the checks that do not depend on the store's content.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::area::{Area, INBOXES_PREFIX, MANAGERS_PREFIX, OUTBOXES_PREFIX, PRIVATE_PREFIX};
use super::value::Value;
use crate::{NodeId, RequestError, RequestErrorKind};

/// Writes that take effect together if all conditions hold, and otherwise not at all.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct Batch {
    /// The new value of each key, or `None` to delete it.
    pub writes: BTreeMap<Arc<str>, Option<Value>>,
    /// Deletes the keys that have one of these prefixes and lie in its area, unless they are in `writes`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub deleted_prefixes: BTreeSet<Arc<str>>,
    /// What must be true before the writes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition>,
    /// The Raft term in which the writer leads. The batch is rejected after one with a later term.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub term: Option<u64>,
}

/// Requires that a key has not changed.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Condition {
    /// The key.
    pub key: Arc<str>,
    /// The revision of its last write, or `None` if it must not exist.
    pub revision: Option<u64>,
}

/// The place of a write among those of its node. A write that the node has given up on can still be on its way,
/// and is rejected if it arrives after a later one.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Sequence {
    /// Chosen at random when the node starts.
    pub run: u64,
    /// Increases with each write of that run.
    pub number: u64,
}

impl Batch {
    /// Returns the size in bytes, as [`MAX_BATCH_SIZE`] counts it.
    pub fn size(&self) -> usize {
        let keys: usize = self.keys().map(|key| key.len() + KEY_OVERHEAD).sum();
        let values = self.writes.values().flatten().map(|value| value.0.len());
        keys + values.sum::<usize>()
    }

    /// Checks the keys and the sizes.
    ///
    /// # Errors
    /// `InvalidArgument`, with the limit that was exceeded.
    pub fn check(&self) -> Result<(), RequestError> {
        self.keys().try_for_each(check_key)?;

        for (key, value) in &self.writes {
            let len = value.as_ref().map_or(0, |value| value.0.len());
            if len > MAX_VALUE_LEN {
                return Err(invalid(format!(
                    "the value of {key:?} has {len} bytes, but the limit is {MAX_VALUE_LEN}"
                )));
            }
        }

        let size = self.size();
        if size > MAX_BATCH_SIZE {
            return Err(invalid(format!(
                "the batch has {size} bytes, but the limit is {MAX_BATCH_SIZE}; split it up"
            )));
        }
        Ok(())
    }

    /// Like [`check`](Self::check), for a batch that comes from a worker.
    ///
    /// # Errors
    /// Also `PermissionDenied`, if the batch reaches beyond what that worker may write or read.
    pub fn check_for_worker(&self, worker: NodeId) -> Result<(), RequestError> {
        self.check()?;

        // A high term would lock out the real leader.
        if self.term.is_some() {
            return Err(denied("a worker cannot write as the leader".to_owned()));
        }

        let own = Area::Outbox(worker).prefix();
        if let Some(key) = self.changed_keys().find(|key| !key.starts_with(&own)) {
            return Err(denied(format!(
                "cannot write {key:?}: a worker can only write keys that start with {own:?}"
            )));
        }

        // The outcome of a condition reveals whether its key exists.
        match self.keys().find(|key| !Area::is_visible(key, worker)) {
            Some(key) => Err(denied(format!("this worker may not read {key:?}"))),
            None => Ok(()),
        }
    }

    fn keys(&self) -> impl Iterator<Item = &str> {
        let compared = self.conditions.iter().map(|condition| &*condition.key);
        self.changed_keys().chain(compared)
    }

    /// Includes the deleted prefixes, which follow the same rules as keys.
    fn changed_keys(&self) -> impl Iterator<Item = &str> {
        self.writes
            .keys()
            .chain(&self.deleted_prefixes)
            .map(|key| &**key)
    }
}

fn check_key(key: &str) -> Result<(), RequestError> {
    let len = key.len();
    if !(1..=MAX_KEY_LEN).contains(&len) {
        return Err(invalid(format!(
            "a key must have 1 to {MAX_KEY_LEN} bytes, but this one has {len}"
        )));
    }
    if key.contains(char::is_control) {
        return Err(invalid(format!("{key:?} contains a control character")));
    }
    if Area::of(key).is_none() {
        return Err(invalid(format!(
            "{key:?} is invalid, because the only areas below {PRIVATE_PREFIX} are {MANAGERS_PREFIX}, \
             {INBOXES_PREFIX}ID/ and {OUTBOXES_PREFIX}ID/"
        )));
    }
    Ok(())
}

fn invalid(text: String) -> RequestError {
    RequestError::new(RequestErrorKind::InvalidArgument, text)
}

fn denied(text: String) -> RequestError {
    RequestError::new(RequestErrorKind::PermissionDenied, text)
}

/// The maximum length of a key in bytes.
pub const MAX_KEY_LEN: usize = 512;
/// The maximum length of a value in bytes.
pub const MAX_VALUE_LEN: usize = 128 << 10;
/// The maximum size of a batch in bytes. JSON at most doubles it, so it always fits into one log entry.
pub const MAX_BATCH_SIZE: usize = 512 << 10;
/// The bytes that each key counts in addition to its length, so that sizes also limit the number of keys.
pub const KEY_OVERHEAD: usize = 64;
