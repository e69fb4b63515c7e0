//! A JSON file to which changes are appended, one per line, so that a small change is a small write.
//!
//! Appended lines are not fsynced, which lets the kernel write many of them together. They survive a crash of the
//! daemon, but a power cut can take the file back to an earlier version.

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
    type Changes: Default + DeserializeOwned + PartialEq + Serialize;

    /// Returns `None` if the file has to be rewritten.
    fn changes_since(&self, saved: &Self) -> Option<Self::Changes>;

    fn apply(&mut self, changes: Self::Changes);

    /// Writes the whole content to a new file.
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
        let saved = self.saved.take().filter(|_| room > 0);
        let next = Arc::clone(&content);

        let written = files::with(&self.path, move |path| {
            if let Some(changes) = saved.and_then(|saved| next.changes_since(&saved))
                && let Ok(len) = append::<T>(path, &changes)
            {
                return Ok(room.saturating_sub(len));
            }
            rewrite(path, &*next).map(|len| len.max(MIN_ROOM))
        });
        self.room = written.await?;
        self.saved = Some(content);
        Ok(())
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
fn append<T: Incremental>(path: &Path, changes: &T::Changes) -> io::Result<u64> {
    if *changes == T::Changes::default() {
        return Ok(0);
    }

    let mut line = vec![b'\n'];
    serde_json::to_writer(&mut line, changes)?;
    File::options().append(true).open(path)?.write_all(&line)?;
    Ok(line.len() as u64)
}

/// Returns the length of the new file.
fn rewrite(path: &Path, content: &impl Incremental) -> io::Result<u64> {
    let draft = path.with_extension("draft");
    content.create(&draft)?;
    fs::rename(&draft, path)?;
    Ok(fs::metadata(path)?.len())
}

const MIN_ROOM: u64 = 64 << 10;
