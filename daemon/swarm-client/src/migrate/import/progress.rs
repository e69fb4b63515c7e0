//! Records the imported objects. Without that, an object that the user has removed would look like one that is still
//! to be imported.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use swarm_state::spec::SwarmSpec;

use crate::migrate::error::MigrateError;
use crate::migrate::snapshot::Snapshot;
use crate::migrate::swarm::Swarm;
use crate::{out, private_file};

/// Where the comma-separated list of the imported objects is kept.
pub(super) enum Progress {
    /// A label of the new swarm.
    Label(String),
    /// A file beside the export, because a worker has no access to the swarm's labels.
    File(PathBuf),
}

impl Progress {
    pub(super) fn new(swarm: &Swarm, snapshot: &Snapshot, export: &Path) -> Self {
        if swarm.is_manager {
            return Self::in_label(snapshot);
        }
        Self::File(export.with_extension(format!("imported-by-{}", swarm.node_id)))
    }

    pub(super) fn in_label(snapshot: &Snapshot) -> Self {
        Self::Label(format!("{PREFIX}{}", snapshot.swarm.id))
    }

    pub(super) async fn read(&self, swarm: &Swarm) -> Result<BTreeSet<String>, MigrateError> {
        let list = match self {
            Self::Label(label) => swarm
                .settings()
                .await?
                .spec
                .labels
                .remove(label)
                .unwrap_or_default(),
            Self::File(path) => read_list(path)?,
        };
        Ok(list.split_terminator(',').map(str::to_owned).collect())
    }

    pub(super) async fn record(&self, swarm: &Swarm, object: &str) -> Result<(), MigrateError> {
        match self {
            Self::Label(label) => {
                let change = |spec: &mut SwarmSpec| {
                    add(spec.labels.entry(label.clone()).or_default(), object)
                };
                swarm.update("/swarm", change).await?;
            }
            Self::File(path) => {
                let mut list = read_list(path)?;
                add(&mut list, object);

                // An export on a read-only medium is no reason to leave the other containers disconnected.
                if let Err(error) = private_file::write(path, list.as_bytes()) {
                    out::stderr_line(format_args!(
                        "cannot write {}: {error}; another import would connect {object} again",
                        path.display()
                    ));
                }
            }
        }
        Ok(())
    }
}

/// The settings that the user has made.
pub(super) fn without_record(mut spec: SwarmSpec) -> SwarmSpec {
    spec.labels.retain(|key, _| !key.starts_with(PREFIX));
    spec
}

fn read_list(path: &Path) -> Result<String, MigrateError> {
    match fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        result => result.map_err(MigrateError::file(path)),
    }
}

fn add(list: &mut String, object: &str) {
    if !list.split(',').any(|known| known == object) {
        *list += &format!("{object},");
    }
}

const PREFIX: &str = "migrated.from.";
