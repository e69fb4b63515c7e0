//! The errors shared by both plugins.

use std::io;
use std::path::PathBuf;

/// Why a runtime's request failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PluginError {
    #[error("input or output failed: {0}")]
    Io(io::Error),
    #[error("the input is longer than {limit} bytes")]
    TooLong { limit: u64 },
    #[error("cannot decode the input: {0}")]
    Decode(serde_json::Error),
    #[error("CNI version {version:?} is not supported{needed_by}; use {supported}")]
    Version {
        version: String,
        needed_by: String,
        supported: String,
    },
    #[error("{name} {problem}")]
    Variable { name: &'static str, problem: String },
    #[error("{option} is not supported; {remedy}")]
    Unsupported {
        option: String,
        remedy: &'static str,
    },
    #[error("{value:?} is not {expected}")]
    Invalid {
        value: String,
        expected: &'static str,
    },
    #[error("the configuration has no {key:?}")]
    Missing { key: &'static str },
    #[error(
        "the swarm already has a network {network}, but {difference}; leave out that option, or use another name"
    )]
    NetworkDiffers { network: String, difference: String },
    #[error("the network namespace {path} does not exist")]
    NoNamespace { path: String },
    #[error("the container's network is broken: {reason}")]
    Broken { reason: String },
    #[error(
        "overlay networks need root, and rootless containers are not supported: run the command with sudo"
    )]
    Rootless,
    /// The request was not sent, so it is safe to retry.
    #[error(
        "cannot reach the daemon at {}: {source}; start it with `swarm-bin daemon`, or name its socket with the network's option \"socket\"",
        socket.display()
    )]
    Unreachable { socket: PathBuf, source: io::Error },
    /// No usable response arrived, but the daemon may have executed the request.
    #[error("the daemon at {} did not answer ({reason}); try again", socket.display())]
    NoAnswer { socket: PathBuf, reason: String },
    #[error("{message}")]
    Refused { status: u16, message: String },
}

impl PluginError {
    pub(crate) fn invalid(value: &str, expected: &'static str) -> Self {
        Self::Invalid {
            value: truncated(value),
            expected,
        }
    }

    pub(crate) fn unsupported(option: &str, remedy: &'static str) -> Self {
        Self::Unsupported {
            option: truncated(option),
            remedy,
        }
    }

    /// Whether the same request can succeed later.
    pub(crate) const fn is_temporary(&self) -> bool {
        matches!(
            self,
            Self::Unreachable { .. } | Self::NoAnswer { .. } | Self::Refused { status: 503, .. }
        )
    }

    /// Whether the requested object was not found.
    pub(crate) const fn is_not_found(&self) -> bool {
        matches!(self, Self::Refused { status: 404, .. })
    }
}

/// Truncates untrusted input for quoting in a message.
pub(crate) fn truncated(text: &str) -> String {
    text.chars().take(200).collect()
}
