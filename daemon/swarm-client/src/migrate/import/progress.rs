//! Remembers which objects have been imported. Without that, an object that the user has removed since would look
//! like one that is still to be imported, and the next import would bring it back.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use swarm_state::spec::SwarmSpec;

use crate::migrate::error::MigrateError;
use crate::migrate::snapshot::Snapshot;
use crate::migrate::swarm::Swarm;
use crate::private_file;

/// The objects of one export that have been imported, by their names in the report.
pub(super) struct Progress {
    /// Those that were complete when this was loaded.
    earlier: BTreeSet<String>,
    store: Store,
}

/// Where the names are kept, each followed by a comma.
enum Store {
    /// A label of the new swarm, so that an import on any manager sees it.
    Label(String),
    /// A file beside the export, because a worker has no access to the swarm's labels.
    File(PathBuf),
}

impl Progress {
    /// The progress in a new swarm, into which nothing has been imported.
    pub(super) fn new(snapshot: &Snapshot) -> Self {
        Self {
            earlier: BTreeSet::new(),
            store: Store::label(snapshot),
        }
    }

    /// Reads what earlier imports of the file `export` have recorded.
    pub(super) async fn load(
        swarm: &Swarm,
        snapshot: &Snapshot,
        export: &Path,
    ) -> Result<Self, MigrateError> {
        let store = if swarm.is_manager {
            Store::label(snapshot)
        } else {
            Store::File(export.with_extension(format!("imported-by-{}", swarm.node_id)))
        };

        let list = match &store {
            Store::Label(key) => {
                let mut labels = swarm.settings().await?.spec.labels;
                labels.remove(key).unwrap_or_default()
            }
            Store::File(path) => read_file(path)?,
        };
        let earlier = names(&list).map(str::to_owned).collect();
        Ok(Self { earlier, store })
    }

    /// Whether an earlier import has completed the object, which is the user's from then on.
    pub(super) fn was_imported(&self, object: &str) -> bool {
        self.earlier.contains(object)
    }

    /// Lets this pass import the object again. The store is not changed.
    pub(super) fn forget(&mut self, object: &str) {
        self.earlier.remove(object);
    }

    /// Records an object for later imports. Each is written at once, because an import may be killed at any time.
    pub(super) async fn record(&self, swarm: &Swarm, object: &str) -> Result<(), MigrateError> {
        match &self.store {
            Store::Label(key) => {
                let change =
                    |spec: &mut SwarmSpec| add(spec.labels.entry(key.clone()).or_default(), object);
                Ok(swarm.update("/swarm", change).await?)
            }
            Store::File(path) => add_to_file(path, object),
        }
    }
}

impl Store {
    fn label(snapshot: &Snapshot) -> Self {
        Self::Label(format!("{LABEL_PREFIX}{}", snapshot.swarm.id))
    }
}

/// Removes the labels of all imports, which leaves the settings that the user has made.
pub(super) fn without_progress(mut spec: SwarmSpec) -> SwarmSpec {
    spec.labels.retain(|key, _| !key.starts_with(LABEL_PREFIX));
    spec
}

fn add_to_file(path: &Path, object: &str) -> Result<(), MigrateError> {
    let mut list = read_file(path)?;
    add(&mut list, object);

    private_file::write(path, list.as_bytes()).map_err(|source| MigrateError::ProgressFile {
        path: path.to_owned(),
        source,
    })
}

fn read_file(path: &Path) -> Result<String, MigrateError> {
    match fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        result => result.map_err(MigrateError::file(path)),
    }
}

fn add(list: &mut String, object: &str) {
    if !names(list).any(|name| name == object) {
        *list += &format!("{object},");
    }
}

fn names(list: &str) -> impl Iterator<Item = &str> {
    list.split_terminator(',')
}

/// The ID of the old swarm follows.
const LABEL_PREFIX: &str = "migrated.from.";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_lists_each_object_once() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("progress");

        for object in ["container/a/db2", "container/a/db", "container/a/db2"] {
            add_to_file(&path, object).unwrap();
        }
        assert_eq!(read_file(&path).unwrap(), "container/a/db2,container/a/db,");
    }

    #[test]
    fn a_failed_write_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let result = add_to_file(&dir.path().join("missing/progress"), "container/a/db");
        assert!(matches!(result, Err(MigrateError::ProgressFile { .. })));
    }
}
