use std::io;

use overlay_linux::link::{LinkError, LinkName};
use overlay_linux::userns::UserNsError;

/// Why the lab could not be created or changed.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum LabError {
    /// An ordinary user is not allowed to create namespaces.
    #[error(transparent)]
    UserNamespace(#[from] UserNsError),
    /// The kernel refused a namespace, a thread or a socket.
    #[error("{what}: {source}")]
    System {
        what: &'static str,
        source: io::Error,
    },
    /// The kernel refused a link.
    #[error(transparent)]
    Link(#[from] LinkError),
    /// The kernel refused a part of the configuration.
    #[error("the links of the lab: {report}")]
    Links { report: String },
    /// The lab has a host of this name already.
    #[error("the lab has a host {name} already")]
    Exists { name: String },
    /// The lab has no host of this name.
    #[error("the lab has no host {name}")]
    NoHost { name: String },
}

pub(crate) fn interface_name(name: &str) -> Result<LinkName, LabError> {
    LinkName::new(name).map_err(|error| LabError::Links {
        report: error.to_string(),
    })
}

pub(crate) fn system_error(what: &'static str) -> impl FnOnce(io::Error) -> LabError {
    move |source| LabError::System { what, source }
}
