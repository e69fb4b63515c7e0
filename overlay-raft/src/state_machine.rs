use std::collections::BTreeMap;

use crate::MemberId;

/// The application: it applies the commands of the log, the same ones in the same order on every
/// member.
///
/// ```
/// use overlay_raft::{ApplyError, RestoreError, StateMachine};
///
/// #[derive(Default)]
/// struct Counter(u64);
///
/// impl StateMachine for Counter {
///     fn apply(&mut self, _index: u64, command: &[u8]) -> Result<Vec<u8>, ApplyError> {
///         self.0 += command.len() as u64;
///         Ok(self.0.to_be_bytes().to_vec())
///     }
///     fn snapshot(&self) -> Vec<u8> {
///         self.0.to_be_bytes().to_vec()
///     }
///     fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
///         let bytes = snapshot.try_into().map_err(|_| RestoreError::new("expected 8 bytes"))?;
///         self.0 = u64::from_be_bytes(bytes);
///         Ok(())
///     }
/// }
/// ```
pub trait StateMachine: Send + 'static {
    /// Applies a committed command and returns the reply to its proposer.
    ///
    /// The result must depend only on the state and the arguments: no clock, no random numbers, no
    /// I/O. An invalid command must have the same effect on every member too, usually none.
    ///
    /// # Errors
    ///
    /// This member cannot apply the command although others may, for example because a newer
    /// version has written it. The member stops before its state differs from theirs.
    fn apply(&mut self, index: u64, command: &[u8]) -> Result<Vec<u8>, ApplyError>;

    /// Serialises the whole state; at most [`MAX_SNAPSHOT_LEN`](crate::MAX_SNAPSHOT_LEN) bytes.
    fn snapshot(&self) -> Vec<u8>;

    /// Copies the state, and returns a function that serialises the copy as
    /// [`snapshot`](Self::snapshot) does. The driver of the feature `tokio` calls it on another
    /// thread while this one applies further commands. Without an implementation, the state is
    /// serialised at once.
    fn start_snapshot(&self) -> Box<dyn FnOnce() -> Vec<u8> + Send> {
        let snapshot = self.snapshot();
        Box::new(move || snapshot)
    }

    /// Replaces the whole state by a [`snapshot`](Self::snapshot) of this or another member.
    ///
    /// # Errors
    ///
    /// The bytes are not a valid snapshot. The member stops, because it cannot continue without the
    /// state.
    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError>;

    /// The members changed. `members` contains all of them with their contexts.
    fn members_changed(&mut self, index: u64, members: &BTreeMap<MemberId, Vec<u8>>) {
        let _ = (index, members);
    }
}

/// A command cannot be applied.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("the command at index {index} cannot be applied: {reason}")]
pub struct ApplyError {
    index: u64,
    reason: String,
}

impl ApplyError {
    /// Creates an error with the index of the command and a short description of what is unknown.
    pub fn new(index: u64, reason: impl Into<String>) -> Self {
        Self {
            index,
            reason: reason.into(),
        }
    }
}

/// A snapshot cannot be restored.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("the snapshot cannot be restored: {reason}")]
pub struct RestoreError {
    reason: String,
}

impl RestoreError {
    /// Creates an error with a short description of the invalid bytes.
    pub fn new(reason: impl Into<String>) -> Self {
        Self {
            reason: reason.into(),
        }
    }
}
