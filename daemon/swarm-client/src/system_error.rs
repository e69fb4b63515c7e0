//! Failed calls to the operating system.

use std::io;

/// A call to the operating system failed.
#[derive(Debug, thiserror::Error)]
#[error("cannot {action}: {source}")]
pub struct SystemError {
    action: &'static str,
    source: io::Error,
}

/// Annotates an [`io::Error`] with the action that failed.
pub trait Context<T> {
    /// `action` completes the sentence "cannot …", such as "mount /proc".
    fn context(self, action: &'static str) -> Result<T, SystemError>;
}

impl<T> Context<T> for io::Result<T> {
    fn context(self, action: &'static str) -> Result<T, SystemError> {
        self.map_err(|source| SystemError { action, source })
    }
}
