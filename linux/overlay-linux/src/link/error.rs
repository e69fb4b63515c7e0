use std::io;

use nix::errno::Errno;
use overlay_core::Vni;

use super::name::LinkName;
use crate::netlink::{RequestError, explanation};

/// Why links, addresses or routes could not be read or changed.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum LinkError {
    /// The kernel rejected an operation. `EPERM` means that the process lacks `CAP_NET_ADMIN` in
    /// the namespace.
    #[error("{operation}: {errno:?} ({}){}", errno.desc(), explanation(reason))]
    Rejected {
        operation: String,
        #[source]
        errno: Errno,
        reason: String,
    },
    /// Another VXLAN device of the namespace has the same VNI and port, and is not ours to delete.
    #[error("{operation}: link {holder:?} already uses VNI {vni} on port {port}")]
    VniTaken {
        operation: String,
        vni: Vni,
        port: u16,
        holder: LinkName,
    },
    /// The name of a desired link is taken by a foreign link, which was left untouched.
    #[error("{operation}: link {name:?} already exists and belongs to another program")]
    NameTaken { operation: String, name: LinkName },
    /// The link does not exist.
    #[error("{operation}: no link {name:?}")]
    NoLink { operation: String, name: LinkName },
    /// An operation on a socket, namespace or file failed.
    #[error("{operation}: {source}")]
    Io {
        operation: String,
        source: io::Error,
    },
    /// Another namespace has more links or addresses than [are read](super::Netlink::open_in).
    #[error("{operation}: the namespace has too many of them")]
    TooMany { operation: String },
    /// The kernel's reply is malformed.
    #[error("{operation}: malformed reply from the kernel")]
    Malformed { operation: String },
}

impl LinkError {
    /// `link` is the link that the operation needs: `ENODEV` means that it does not exist.
    pub(super) fn new(
        operation: impl Into<String>,
        link: Option<&LinkName>,
        error: impl Into<RequestError>,
    ) -> Self {
        let operation = operation.into();
        match (error.into(), link) {
            (
                RequestError::Rejected {
                    errno: Errno::ENODEV,
                    ..
                },
                Some(name),
            ) => Self::NoLink {
                operation,
                name: name.clone(),
            },
            (RequestError::Rejected { errno, reason }, _) => Self::Rejected {
                operation,
                errno,
                reason,
            },
            (RequestError::Io(source), _) => Self::Io { operation, source },
            (RequestError::TooMany, _) => Self::TooMany { operation },
            (RequestError::Interrupted | RequestError::Malformed, _) => {
                Self::Malformed { operation }
            }
        }
    }
}
