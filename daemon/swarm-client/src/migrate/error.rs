//! The errors of a migration.

use std::io;
use std::path::{Path, PathBuf};

use crate::api::ApiError;
use crate::encryption::EncryptionError;

/// Why an export or an import failed.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
#[non_exhaustive]
pub enum MigrateError {
    #[error("{0}")]
    Api(#[from] ApiError),
    #[error("{}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error(
        "{host} is not a manager of a swarm; create the swarm first, or select a manager with -H (Docker's own is unix:///var/run/docker.sock)"
    )]
    NotManager { host: String },
    #[error(
        "--node {host} is not in this swarm; let it join, or give the path of its other socket, as in ssh://HOST/var/run/docker.sock"
    )]
    ForeignNode { host: String },
    #[error("the file is damaged, or is not an export; nothing was changed, so try another copy")]
    Damaged,
    #[error("the file has version {version}; import it with the swarm-bin that wrote it")]
    Version { version: u32 },
    #[error(
        "the swarm has autolock, and a plain export would give away its secrets; add --encrypt or --passphrase-file"
    )]
    NeedsEncryption,
    #[error(transparent)]
    Encryption(#[from] EncryptionError),
    #[error("{} exists, and may be all that is left of another swarm; choose another name, or give its passphrase if it is an encrypted export of this one", path.display())]
    OtherFile { path: PathBuf },
    #[error("{object} matches nothing; use a name from the report, such as service/web")]
    UnknownObject { object: String },
    #[error("the helper task failed: {reason}")]
    Helper { reason: String },
    #[error("it needs {object}, which does not exist; create that first")]
    MissingDependency { object: String },
    #[error(
        "something would be lost, so no file was written; correct the above, or do without it by adding {options}"
    )]
    WouldLose { options: String },
    #[error(
        "nothing was changed, because the swarm has different objects of the same names; remove them, or keep them by adding {options}"
    )]
    Conflict { options: String },
    #[error("cannot record the import's progress in {}: {source}; copy the export to a writable directory, and import the copy", path.display())]
    ProgressFile { path: PathBuf, source: io::Error },
    #[error("the swarm does not match the file yet; see above, and then run the import again")]
    Incomplete,
    #[error("the command has not finished; run it again")]
    Interrupted,
}

impl MigrateError {
    pub(super) fn file(path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::File {
            path: path.to_owned(),
            source,
        }
    }
}
