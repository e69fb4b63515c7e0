//! Keeps a worker's copy of the store on disk, at a cost proportional to its changes.
//!
//! The file has one JSON value per line: the node's id, the complete content, and then each update. It is
//! rewritten once the updates take more space than the content, and to purge values that the store no longer has.

use std::{
    fs::File,
    io::{self, Write},
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use serde::Serialize;
use swarm_io::files;
use swarm_state::{
    NodeId,
    store::{Area, Changes, Store},
};

use crate::clock;

pub(super) struct Journal {
    path: PathBuf,
    node: NodeId,
    /// How many bytes may be appended before the file is rewritten.
    room: usize,
    has_failed: bool,
    /// When the file was last rewritten, plus a pause if that was slow.
    rewritten_at: Instant,
    /// The length of the file at that time.
    rewritten_len: usize,
    /// How long after `rewritten_at` to purge the file. `None` if it has nothing to purge.
    purge_after: Option<Duration>,
}

impl Journal {
    pub(super) fn new(data_dir: &Path, node: NodeId) -> Self {
        Self {
            path: data_dir.join(FILE_NAME),
            node,
            room: 0, // a crash may have left half a line
            has_failed: false,
            rewritten_at: clock::instant(),
            rewritten_len: 0,
            purge_after: None,
        }
    }

    /// Returns the saved content, or `None` if it is unknown.
    pub(super) async fn load(&mut self) -> Option<Store> {
        let node = self.node;
        let saved = files::with(&self.path, move |path| match files::sync::read(path) {
            Ok(text) => replay(&text?, node),
            Err(error) => {
                tracing::warn!(%error, "the store is unavailable until a leader sends it");
                None
            }
        });
        let store = saved.await?;

        // The node may have crashed while a purge was due. Only a new store cannot have had any values.
        self.purge_after = (store.revision() > 0).then_some(Duration::ZERO);
        Some(store)
    }

    /// Makes an update durable. `before` returns the complete content that it applies to.
    ///
    /// If that is impossible, as on a full disk, this deletes the file instead, because the next start must
    /// not find older content. It fails only if the older content is still there.
    pub(super) async fn record(
        &mut self,
        changes: &Changes,
        before: impl FnOnce() -> Option<Changes>,
    ) -> io::Result<()> {
        let Err(error) = self.write(changes.clone(), before).await else {
            self.has_failed = false;
            return Ok(());
        };

        if !std::mem::replace(&mut self.has_failed, true) {
            tracing::warn!(file = %self.path.display(), %error, "cannot save the store for the next start");
        }
        files::with(&self.path, files::sync::erase).await
    }

    /// Schedules a purge if these changes delete or replace one of the store's values.
    pub(super) fn plan_purge(&mut self, store: &Store, changes: &Changes) {
        let len = u32::try_from(self.rewritten_len).unwrap_or(u32::MAX);
        let delays = changes
            .keys
            .iter()
            .filter(|(key, _)| store.get(key).is_some())
            .map(|(key, entry)| match (entry, Area::of(key)) {
                (None, _) | (_, Some(Area::Inbox(_))) => PURGE_INTERVAL,
                (Some(_), _) => PURGE_INTERVAL + PURGE_DELAY_PER_BYTE * len,
            });
        self.purge_after = delays.chain(self.purge_after).min();
    }

    pub(super) fn purge_due(&self) -> Option<Instant> {
        Some(self.rewritten_at + self.purge_after?)
    }

    /// Replaces the file with the complete `content`, if a purge is scheduled.
    pub(super) async fn purge(&mut self, content: impl FnOnce() -> Option<Changes>) {
        if self.purge_after.is_some() {
            let content = content().expect("only a copy with content schedules a purge");
            let result = self.record(&content, || None).await;
            self.purge_after = result.is_err().then_some(PURGE_INTERVAL);
        }
    }

    async fn write(
        &mut self,
        changes: Changes,
        before: impl FnOnce() -> Option<Changes>,
    ) -> io::Result<()> {
        // If this write fails or is cancelled, no room is left, so the next one starts a new file.
        let room = std::mem::take(&mut self.room);
        if room > 0 && !changes.is_complete {
            self.room = files::with(&self.path, move |path| append(path, &changes, room)).await?;
            return Ok(());
        }

        let node = self.node;
        let before = if changes.is_complete { None } else { before() };
        self.rewritten_at = clock::instant();
        self.rewritten_len =
            files::with(&self.path, move |path| rewrite(path, node, before, changes)).await?;
        self.room = self.rewritten_len.max(MIN_ROOM);

        // Purges must leave most of a slow disk's time to the updates.
        self.rewritten_at += (self.rewritten_at.elapsed() * 10).min(MAX_PURGE_PAUSE);
        Ok(())
    }
}

pub(in crate::worker) async fn delete(data_dir: &Path) {
    if let Err(error) = files::with(&data_dir.join(FILE_NAME), files::sync::erase).await {
        tracing::warn!(%error, "cannot delete the copy of the store");
    }
}

/// Ignores an unfinished last line, which the program has never seen. Any other damage makes the content unknown.
fn replay(text: &[u8], node: NodeId) -> Option<Store> {
    let mut lines = text
        .split_inclusive(|byte| *byte == b'\n')
        .filter(|line| line.ends_with(b"\n"));
    if serde_json::from_slice::<NodeId>(lines.next()?).ok()? != node {
        return None;
    }

    let mut store: Option<Store> = None;
    for line in lines {
        store
            .get_or_insert_default()
            .update(serde_json::from_slice(line).ok()?);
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

/// Returns the length of the new file.
fn rewrite(
    path: &Path,
    node: NodeId,
    before: Option<Changes>,
    changes: Changes,
) -> io::Result<usize> {
    let mut text = to_line(&node)?;
    if let Some(before) = before {
        text.append(&mut to_line(&before)?);
    }
    text.append(&mut to_line(&changes)?);

    files::sync::replace(path, &text, 0o600)?;
    Ok(text.len())
}

fn to_line(value: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut line = serde_json::to_vec(value)?;
    line.push(b'\n');
    Ok(line)
}

const FILE_NAME: &str = "store.jsonl";
const MIN_ROOM: usize = 64 << 10;
/// The minimum time between two purges, so that a series of deletions does not rewrite the file for each.
const PURGE_INTERVAL: Duration = Duration::from_secs(2);
const MAX_PURGE_PAUSE: Duration = Duration::from_secs(20);
/// Limits the purges of a large file to 100 kB per second, if they are only for routine updates.
const PURGE_DELAY_PER_BYTE: Duration = Duration::from_micros(10);

#[cfg(test)]
mod tests {
    use std::fs;

    use swarm_state::store::Entry;

    use super::*;
    use crate::rpc::samples::fixtures;

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn the_file_of_version_0_3_is_loaded() {
        assert_sample_is_loaded("0.3").await;
    }

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn the_file_of_version_0_4_is_loaded() {
        assert_sample_is_loaded("0.4").await;
    }

    async fn assert_sample_is_loaded(version: &str) {
        let node = "0000000000000000000000004".parse().unwrap();
        let store = Journal::new(&fixtures(version), node).load().await.unwrap();

        assert_eq!(store.revision(), 3);
        assert_eq!(store.get("a").unwrap().value, b"hi"[..].into());
        assert_eq!(store.get("b"), None);
    }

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
                .await
                .unwrap();
            store.update(changes);

            if revision == 10 {
                let mut file = File::options().append(true).open(&journal.path).unwrap();
                file.write_all(b"{\"revis").unwrap();
                journal = Journal::new(dir.path(), node);
            }
            assert_eq!(journal.load().await.as_ref(), Some(&store));
            assert!(fs::read(&journal.path).unwrap().len() < 2 * MIN_ROOM);
        }

        let mut stranger = Journal::new(dir.path(), NodeId::from_random([2; 16]));
        assert_eq!(stranger.load().await, None);

        // The updates before a damaged line would be older than what the program has seen.
        let mut file = File::options().append(true).open(&journal.path).unwrap();
        file.write_all(b"damaged\n").unwrap();
        assert_eq!(journal.load().await, None);
    }
}
