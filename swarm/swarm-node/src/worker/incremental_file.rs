//! A JSON file to which changes are appended, one per line, so that a small change is a small write.
//!
//! Every line survives a crash of the daemon. The content decides which lines are fsynced as well. A power cut can
//! take the file back to an earlier version, but not beyond the last of those.

use std::{
    fs::{self, File},
    io::{self, Write},
    path::{Path, PathBuf},
    sync::Arc,
};

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use swarm_io::files::{self, LoadError};

/// The content of an [`IncrementalFile`].
pub(super) trait Incremental: DeserializeOwned + Send + Sync + 'static {
    /// The default changes nothing.
    type Changes: Default + DeserializeOwned + PartialEq + Send + Serialize;

    /// Whether the file has to survive a power cut at all.
    const IS_DURABLE: bool;

    /// Returns `None` if the file has to be rewritten.
    fn changes_since(&self, saved: &Self) -> Option<Self::Changes>;

    /// Whether a power cut must not undo these changes to `self`.
    fn needs_fsync(&self, _changes: &Self::Changes) -> bool {
        Self::IS_DURABLE
    }

    fn apply(&mut self, changes: Self::Changes);

    /// Writes the whole content to a new file, and fsyncs it if it is durable.
    fn create(&self, path: &Path) -> io::Result<()>;
}

pub(super) struct IncrementalFile<T> {
    pub(super) path: PathBuf,
    /// `None` at first and after a failed or cancelled write, when the file may end with half a line.
    saved: Option<Arc<T>>,
    /// How many bytes may be appended before the file is rewritten.
    room: u64,
}

impl<T: Incremental> IncrementalFile<T> {
    pub(super) fn new(path: PathBuf) -> Self {
        Self {
            path,
            saved: None,
            room: 0,
        }
    }

    /// Returns `None` if the file does not exist.
    pub(super) async fn load(&self) -> Result<Option<T>, LoadError> {
        files::with(&self.path, |path| {
            let content = files::sync::read(path)?.map(|text| replay(&text));
            content.transpose().map_err(|source| LoadError::Unparsable {
                path: path.to_owned(),
                source,
            })
        })
        .await
    }

    pub(super) async fn save(&mut self, content: Arc<T>) -> io::Result<()> {
        let room = self.room;
        let appendable = self.saved.take().filter(|_| room > 0).and_then(|saved| {
            let changes = content.changes_since(&saved)?;
            let needs_fsync = saved.needs_fsync(&changes);
            Some((changes, needs_fsync))
        });

        let is_unchanged = appendable
            .as_ref()
            .is_some_and(|(changes, _)| *changes == T::Changes::default());
        if !is_unchanged {
            let next = Arc::clone(&content);
            let written = files::with(&self.path, move |path| {
                if let Some((changes, needs_fsync)) = appendable
                    && let Ok(len) = append(path, &changes, needs_fsync)
                {
                    return Ok(room.saturating_sub(len));
                }
                rewrite(path, &*next).map(|len| len.max(MIN_ROOM))
            });
            self.room = written.await?;
        }

        self.saved = Some(content);
        Ok(())
    }

    /// Makes the next [`save`](Self::save) replace the file, so that it keeps nothing of earlier versions.
    pub(super) fn forget_history(&mut self) {
        self.saved = None;
    }
}

/// Stops at the first change that is incomplete.
fn replay<T: Incremental>(text: &[u8]) -> serde_json::Result<T> {
    let mut values = serde_json::Deserializer::from_slice(text);
    let mut content = T::deserialize(&mut values)?;
    while let Ok(changes) = T::Changes::deserialize(&mut values) {
        content.apply(changes);
    }
    Ok(content)
}

/// Returns how many bytes were written.
fn append(path: &Path, changes: &impl Serialize, needs_fsync: bool) -> io::Result<u64> {
    let mut line = vec![b'\n'];
    serde_json::to_writer(&mut line, changes)?;

    let mut file = File::options().append(true).open(path)?;
    file.write_all(&line)?;
    if needs_fsync {
        file.sync_data()?;
    }
    Ok(line.len() as u64)
}

/// Returns the length of the new file.
fn rewrite<T: Incremental>(path: &Path, content: &T) -> io::Result<u64> {
    let draft = path.with_extension("draft");
    content.create(&draft)?;

    // If a power cut undid the rename, it would also undo every later line.
    if T::IS_DURABLE {
        files::sync::rename(&draft, path)?;
    } else {
        fs::rename(&draft, path)?;
    }
    Ok(fs::metadata(path)?.len())
}

const MIN_ROOM: u64 = 64 << 10;
