//! Keeps a worker's copy of the store on disk, at a cost proportional to its changes.
//!
//! The file has one JSON value per line: the node's id, the complete content, and then each update. It is
//! rewritten once the updates take more space than the content.

use std::{
    fs::File,
    io::{self, Write},
    path::{Path, PathBuf},
};

use serde::Serialize;
use swarm_io::files;
use swarm_state::{
    NodeId,
    store::{Changes, Store},
};

pub(super) struct Journal {
    path: PathBuf,
    node: NodeId,
    /// How many bytes may be appended before the file is rewritten.
    room: usize,
    has_failed: bool,
}

impl Journal {
    pub(super) fn new(data_dir: &Path, node: NodeId) -> Self {
        Self {
            path: data_dir.join(FILE_NAME),
            node,
            room: 0, // a crash may have left half a line
            has_failed: false,
        }
    }

    /// Returns the saved content, or `None` if it is unknown.
    pub(super) async fn load(&self) -> Option<Store> {
        let node = self.node;
        files::with(&self.path, move |path| match files::sync::read(path) {
            Ok(text) => replay(&text?, node),
            Err(error) => {
                tracing::warn!(%error, "the store is unavailable until a leader sends it");
                None
            }
        })
        .await
    }

    /// Makes an update durable. `before` returns the complete content that it applies to.
    pub(super) async fn record(
        &mut self,
        changes: &Changes,
        before: impl FnOnce() -> Option<Changes>,
    ) {
        if !changes.is_complete && changes.keys.is_empty() {
            return;
        }

        // If this write fails or is cancelled, no room is left, so the next one starts a new file.
        let room = std::mem::take(&mut self.room);
        let changes = changes.clone();
        let written = if room > 0 && !changes.is_complete {
            files::with(&self.path, move |path| append(path, &changes, room)).await
        } else {
            let node = self.node;
            let before = before();
            files::with(&self.path, move |path| rewrite(path, node, before, changes)).await
        };

        let had_failed = std::mem::replace(&mut self.has_failed, written.is_err());
        match written {
            Ok(room) => self.room = room,
            Err(_) if had_failed => {}
            Err(error) => {
                tracing::warn!(file = %self.path.display(), %error, "cannot save the store for the next start");
            }
        }
    }
}

pub(in crate::worker) async fn delete(data_dir: &Path) {
    files::discard(&data_dir.join(FILE_NAME)).await;
}

/// Stops at a damaged line, which leaves the content of an earlier revision.
fn replay(text: &[u8], node: NodeId) -> Option<Store> {
    let mut lines = text.split(|byte| *byte == b'\n');
    if serde_json::from_slice::<NodeId>(lines.next()?).ok()? != node {
        return None;
    }

    let mut store: Option<Store> = None;
    for changes in lines.map_while(|line| serde_json::from_slice(line).ok()) {
        store.get_or_insert_default().update(changes);
    }
    store
}

/// Returns the room that is left.
fn append(path: &Path, changes: &Changes, room: usize) -> io::Result<usize> {
    let line = to_line(changes)?;
    let mut file = File::options().append(true).open(path)?;
    file.write_all(&line)?;
    file.sync_data()?;
    Ok(room.saturating_sub(line.len()))
}

/// Returns the room in the new file.
fn rewrite(
    path: &Path,
    node: NodeId,
    before: Option<Changes>,
    changes: Changes,
) -> io::Result<usize> {
    let mut text = to_line(&node)?;
    if let Some(before) = before
        && !changes.is_complete
    {
        text.append(&mut to_line(&before)?);
    }
    text.append(&mut to_line(&changes)?);

    files::sync::replace(path, &text, 0o600)?;
    Ok(text.len().max(MIN_ROOM))
}

fn to_line(value: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut line = serde_json::to_vec(value)?;
    line.push(b'\n');
    Ok(line)
}

const FILE_NAME: &str = "store.jsonl";
const MIN_ROOM: usize = 64 << 10;

#[cfg(test)]
mod tests {
    use std::fs;

    use swarm_state::store::Entry;

    use super::*;

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn the_file_stays_small_and_survives_a_torn_write() {
        let dir = tempfile::tempdir().unwrap();
        let node = NodeId::from_random([1; 16]);
        let mut journal = Journal::new(dir.path(), node);
        let mut store = Store::default();

        for revision in 1..100 {
            let entry = Entry {
                value: [7; 4096][..].into(),
                revision,
            };
            let changes = Changes {
                revision,
                is_complete: revision == 1,
                keys: vec![((revision % 3).to_string().into(), Some(entry))],
            };
            journal
                .record(&changes, || Some(store.changes_since(None, |_| true)))
                .await;
            store.update(changes);

            if revision == 10 {
                let mut file = File::options().append(true).open(&journal.path).unwrap();
                file.write_all(b"{\"revis").unwrap();
                journal = Journal::new(dir.path(), node);
            }
            assert_eq!(journal.load().await.as_ref(), Some(&store));
            assert!(fs::read(&journal.path).unwrap().len() < 2 * MIN_ROOM);
        }

        let stranger = Journal::new(dir.path(), NodeId::from_random([2; 16]));
        assert_eq!(stranger.load().await, None);
    }
}
