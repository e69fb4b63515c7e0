//! The errors of [`Conntrack`](super::Conntrack).

use std::io;

use nix::errno::Errno;

use crate::netlink::{RequestError, explanation};

/// Why connection tracking could not be read or changed.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum ConntrackError {
    /// The kernel lacks ctnetlink, so stale entries cannot be deleted and have to time out.
    #[error(
        "the kernel lacks the conntrack netlink interface (module nf_conntrack_netlink): {errno:?}"
    )]
    Unsupported { errno: Errno },
    /// The netlink socket failed.
    #[error("{operation}: {source}")]
    Io {
        operation: &'static str,
        source: io::Error,
    },
    /// The kernel rejected an operation. `EPERM` means that the process lacks `CAP_NET_ADMIN` in
    /// the namespace.
    #[error("{operation}: {errno:?} ({}){}", errno.desc(), explanation(reason))]
    Rejected {
        operation: &'static str,
        errno: Errno,
        reason: String,
    },
    /// The dump is incomplete because the table changed while it was being read.
    #[error("{operation}: the conntrack table changed while it was being read")]
    Interrupted { operation: &'static str },
    /// The kernel's reply is malformed.
    #[error("{operation}: malformed reply from the kernel")]
    Malformed { operation: &'static str },
}

impl ConntrackError {
    pub(super) fn new(operation: &'static str, error: impl Into<RequestError>) -> Self {
        match error.into() {
            RequestError::Io(source) => Self::Io { operation, source },
            RequestError::Rejected { errno, reason } => Self::Rejected {
                operation,
                errno,
                reason,
            },
            RequestError::Interrupted => Self::Interrupted { operation },
            RequestError::TooMany | RequestError::Malformed => Self::Malformed { operation },
        }
    }

    /// Classifies a failure to open a socket.
    pub(super) fn open(error: io::Error) -> Self {
        match error.raw_os_error().map(Errno::from_raw) {
            Some(errno @ (Errno::EPROTONOSUPPORT | Errno::EAFNOSUPPORT)) => {
                Self::Unsupported { errno }
            }
            _ => Self::new("open connection tracking", error),
        }
    }

    /// Classifies a failed dump. The request has no argument that could be invalid, so `EINVAL`
    /// means that ctnetlink is missing.
    pub(super) fn list(operation: &'static str, error: RequestError) -> Self {
        if let RequestError::Rejected {
            errno: errno @ (Errno::EINVAL | Errno::EOPNOTSUPP),
            ..
        } = error
        {
            return Self::Unsupported { errno };
        }
        Self::new(operation, error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_ctnetlink_is_reported_as_unsupported() {
        assert!(is_unsupported(&ConntrackError::list(
            "list",
            rejected(Errno::EINVAL)
        )));
        assert!(is_unsupported(&ConntrackError::open(
            Errno::EPROTONOSUPPORT.into()
        )));
        assert!(!is_unsupported(&ConntrackError::list(
            "list",
            rejected(Errno::EPERM)
        )));
        assert!(!is_unsupported(&ConntrackError::open(Errno::EMFILE.into())));
        assert!(!is_unsupported(&ConntrackError::new(
            "delete",
            rejected(Errno::EINVAL)
        )));
    }

    fn is_unsupported(error: &ConntrackError) -> bool {
        matches!(error, ConntrackError::Unsupported { .. })
    }

    fn rejected(errno: Errno) -> RequestError {
        RequestError::Rejected {
            errno,
            reason: String::new(),
        }
    }
}
