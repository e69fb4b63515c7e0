//! Cleans up after a node that will never start again.

use std::path::Path;

use crate::task_dir::TaskDir;

/// Removes the containers and files of all tasks started by the node with this data directory,
/// including files stored elsewhere. Blocks until the engine has removed the containers.
///
/// Use this for a node that was killed and will not be restarted.
pub fn remove_task_files(data_dir: &Path) {
    crate::engine::remove_containers(data_dir);

    for dir in TaskDir::list(&data_dir.join("tasks")).unwrap_or_default() {
        if let Err(error) = dir.remove() {
            tracing::warn!(%error, "cannot delete the files of a task");
        }
    }
}
