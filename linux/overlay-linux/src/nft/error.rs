//! The errors of [`Nft`](super::Nft).

use std::io;

use nix::errno::Errno;

use super::plan::PlanError;
use crate::netlink::{RequestError, explanation};

/// Why nf_tables could not be read or changed. Nothing was changed.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum NftError {
    /// The netlink socket failed.
    #[error("{operation}: {source}")]
    Io {
        operation: String,
        source: io::Error,
    },
    /// The desired state is invalid.
    #[error(transparent)]
    Plan(#[from] PlanError),
    /// The kernel rejected an operation. `EPERM` means that the process lacks `CAP_NET_ADMIN` in
    /// the namespace.
    #[error("{operation}: {errno:?} ({}){}", errno.desc(), explanation(reason))]
    Rejected {
        operation: String,
        #[source]
        errno: Errno,
        reason: String,
    },
    /// Another process may have changed the tables that the operation is about.
    #[error("{operation}: another program has changed the rules")]
    Busy { operation: String },
    /// The namespace has more than a [limited](super::Nft::with_read_limit) handle reads. That handle is
    /// now unusable.
    #[error("{operation}: the namespace has too many entries")]
    TooMany { operation: String },
    /// The kernel's reply is malformed.
    #[error("{operation}: malformed reply from the kernel")]
    Malformed { operation: String },
    /// A name or a list in the operation is longer than a netlink attribute can be.
    #[error("{operation}: too long for a netlink message")]
    TooLong { operation: String },
}

impl NftError {
    /// Whether a concurrent change of the same table can cause this error.
    pub(super) const fn may_be_conflict(&self) -> bool {
        matches!(
            self,
            Self::Busy { .. }
                | Self::Rejected {
                    errno: Errno::ENOENT | Errno::EEXIST | Errno::EBUSY,
                    ..
                }
        )
    }

    pub(super) fn new(operation: impl ToString, error: impl Into<RequestError>) -> Self {
        let operation = operation.to_string();
        match error.into() {
            RequestError::Io(source) => Self::Io { operation, source },
            RequestError::Rejected { errno, reason } => Self::Rejected {
                operation,
                errno,
                reason,
            },
            RequestError::Interrupted => Self::Busy { operation },
            RequestError::TooMany => Self::TooMany { operation },
            RequestError::Malformed => Self::Malformed { operation },
        }
    }
}
