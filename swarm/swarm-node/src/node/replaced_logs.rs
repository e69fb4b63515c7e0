//! Keeps the log of a manager that a recovery has replaced, until an operator deletes it.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use swarm_diagnosis::findings::{Cause, Finding};
use swarm_io::files;
use swarm_state::{RequestError, object::Epoch};

use crate::{
    errors::cannot,
    state_file::{StateFile, identity_dir, raft_dir},
};

/// Creates a data directory of its own for the manager `state`, which would not give way to `successor` again.
pub(super) async fn set_aside(
    data_dir: &Path,
    mut state: StateFile,
    successor: Epoch,
) -> Result<(), RequestError> {
    let Some(raft_id) = state.raft_id else {
        return Ok(());
    };
    let kept = folder(data_dir).join(format!(
        "{}-{raft_id:x}-{successor}",
        state.epoch.chain.epoch
    ));

    let target = kept.clone();
    let linked = files::with(data_dir, move |dir| {
        // An interrupted attempt has left links to the same log.
        files::sync::discard(&target);
        link_all(&raft_dir(dir), &raft_dir(&target))?;
        link_all(&identity_dir(dir), &identity_dir(&target))?;
        fs::File::open(folder(dir))?.sync_all()
    });
    linked
        .await
        .map_err(cannot("keep a copy of the Raft log"))?;

    state.epoch.left.push(successor);
    state.save(&kept).await
}

/// Reports the logs that are set aside. This blocks.
pub(super) fn findings(data_dir: &Path) -> Vec<Finding> {
    let kept = files::sync::list(&folder(data_dir)).unwrap_or_default();
    kept.iter().map(|dir| describe(dir)).collect()
}

/// Hard links need no space, and the log never disappears from one place before it is in the other.
fn link_all(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            link_all(&entry.path(), &target)?;
        } else {
            fs::hard_link(entry.path(), target)?;
        }
    }
    fs::File::open(to)?.sync_all()
}

fn describe(dir: &Path) -> Finding {
    let dir = dir.display();
    Finding::new(
        Cause::FormerManager,
        format!("this node has given way to other managers after a recovery or a rollback; its former state is kept in {dir}"),
        "That directory contains the cluster's secrets. Delete it, but only if nothing is missing",
    )
    .about(dir.to_string())
}

fn folder(data_dir: &Path) -> PathBuf {
    data_dir.join("replaced")
}
