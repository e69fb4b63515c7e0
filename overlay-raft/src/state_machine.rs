use std::collections::BTreeMap;

use crate::MemberId;

/// The application state that Raft replicates. Every member applies the same commands to it in the
/// same order.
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
    /// This must be deterministic, so it may not depend on clocks, randomness or I/O. That includes
    /// invalid commands, which must have the same effect (usually none) on every member.
    ///
    /// # Errors
    ///
    /// Return an error only if this member cannot apply a command that others might, for example
    /// one written by a newer version. The member then stops rather than let its state diverge.
    fn apply(&mut self, index: u64, command: &[u8]) -> Result<Vec<u8>, ApplyError>;

    /// Serialises the whole state into at most [`MAX_SNAPSHOT_LEN`](crate::MAX_SNAPSHOT_LEN) bytes.
    fn snapshot(&self) -> Vec<u8>;

    /// Captures the state and returns a closure that serialises it like
    /// [`snapshot`](Self::snapshot).
    ///
    /// The tokio driver runs the closure on another thread, so override this if copying your state
    /// is much cheaper than serialising it. The default serialises immediately, which blocks
    /// commands.
    fn start_snapshot(&self) -> Box<dyn FnOnce() -> Vec<u8> + Send> {
        let snapshot = self.snapshot();
        Box::new(move || snapshot)
    }

    /// Replaces the whole state with a [`snapshot`](Self::snapshot), possibly from another member.
    ///
    /// # Errors
    ///
    /// The bytes are not a valid snapshot. The member stops, because it cannot continue without the
    /// state.
    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError>;

    /// Called after a membership change, with all current members and their contexts.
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
    /// Creates an error from the command's index and a short reason.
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
    /// Creates an error with a short reason.
    pub fn new(reason: impl Into<String>) -> Self {
        Self {
            reason: reason.into(),
        }
    }
}
