use std::io;

use overlay_linux::link::{LinkError, LinkName};
use overlay_linux::userns::UserNsError;

/// Why the lab could not be created or changed.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages name the fields")]
#[non_exhaustive]
pub enum LabError {
    /// The system does not allow unprivileged users to create namespaces.
    #[error(transparent)]
    UserNamespace(#[from] UserNsError),
    /// A namespace, thread or socket could not be created.
    #[error("{what}: {source}")]
    System {
        what: &'static str,
        source: io::Error,
    },
    /// A link operation failed.
    #[error(transparent)]
    Link(#[from] LinkError),
    /// Part of the link configuration could not be applied.
    #[error("cannot configure the lab's links: {report}")]
    Links { report: String },
    /// A host with this name already exists.
    #[error("host {name} already exists in the lab")]
    Exists { name: String },
    /// There is no host with this name.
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
