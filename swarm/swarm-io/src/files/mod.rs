//! State files: one loader, and writes that survive a power cut.
//!
//! All functions run on a blocking thread. Operations on the same path, or on a directory and
//! something inside it, take effect in the order in which they were first polled. That holds even if
//! a future is dropped, so an aborted write can never overwrite a later one.
//!
//! Code that is already on a blocking thread uses [`sync`], which does not take part in this order.

mod order;
pub mod sync;

use std::{
    io,
    path::{Path, PathBuf},
};

use serde::{Serialize, de::DeserializeOwned};

pub use self::order::{SLOW_OPERATION, were_slow_within};

/// A file exists, but its content is not available. This never means that the thing it describes is
/// gone, so callers must not delete or stop anything because of it.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages name the fields")]
pub enum LoadError {
    /// Reading failed several times, for example because the process is out of descriptors. A later
    /// attempt may succeed.
    #[error("cannot read {}: {source}", path.display())]
    Unreadable { path: PathBuf, source: io::Error },
    /// The file is corrupt, or was written by an incompatible version.
    #[error("cannot parse {}: {source}", path.display())]
    Unparsable {
        path: PathBuf,
        source: serde_json::Error,
    },
}

/// Loads a JSON file; `None` only if it does not exist.
///
/// # Errors
/// The file cannot be read or parsed.
pub async fn load<T: DeserializeOwned + Send + 'static>(
    path: &Path,
) -> Result<Option<T>, LoadError> {
    with(path, sync::load).await
}

/// Lists the entries of a directory in sorted order; empty if it does not exist.
///
/// # Errors
/// The directory cannot be read.
pub async fn list(dir: &Path) -> Result<Vec<PathBuf>, LoadError> {
    with(dir, sync::list).await
}

/// Saves a value as JSON that only the owner can read. See [`replace`].
///
/// # Errors
/// The file cannot be written, in which case it keeps its previous content.
pub async fn save<T: Serialize + ?Sized>(path: &Path, value: &T) -> io::Result<()> {
    replace(path, serde_json::to_vec(value)?, sync::PRIVATE).await
}

/// Creates or replaces a file, and returns when it is on disk. After a power cut, the file has
/// either its old or its new content.
///
/// # Errors
/// The file cannot be written, in which case it keeps its previous content.
pub async fn replace(path: &Path, content: Vec<u8>, mode: u32) -> io::Result<()> {
    with(path, move |path| sync::replace(path, &content, mode)).await
}

/// Deletes a file, or a directory with everything in it. It need not exist.
///
/// # Errors
/// Something cannot be deleted.
pub async fn remove(path: &Path) -> io::Result<()> {
    with(path, sync::remove).await
}

/// See [`sync::discard`].
pub async fn discard(path: &Path) {
    with(path, sync::discard).await;
}

/// Waits until all earlier operations on `dir` and the files inside it have finished.
pub async fn settle(dir: &Path) {
    order::wait_for_turn(dir).await;
}

/// Runs other blocking work on `path`, in order with the functions of this module.
pub async fn with<T: Send + 'static>(
    path: &Path,
    work: impl FnOnce(&Path) -> T + Send + 'static,
) -> T {
    // The turn moves into the closure, so it is held until the work is done even if this future is
    // dropped.
    let turn = order::wait_for_turn(path).await;
    crate::blocking(move || work(turn.path())).await
}

#[cfg(test)]
mod tests {
    use std::{fs, sync::mpsc, time::Duration};

    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn missing_unreadable_and_unparsable_files_differ() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state.json");
        assert_eq!(load::<u8>(&path).await.unwrap(), None);

        fs::write(&path, "{").unwrap();
        let corrupt = load::<u8>(&path).await;
        assert!(matches!(corrupt, Err(LoadError::Unparsable { .. })));

        let directory = load::<u8>(dir.path()).await;
        assert!(matches!(directory, Err(LoadError::Unreadable { .. })));
        assert!(list(&path).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_operation_shows_while_it_runs_and_for_a_while_afterwards() {
        let period = Duration::from_secs(4);
        let turn = order::wait_for_turn(Path::new("/slow")).await;
        tokio::time::advance(SLOW_OPERATION).await;
        assert!(were_slow_within(period));

        drop(turn);
        assert!(were_slow_within(period));
    }

    #[tokio::test]
    async fn a_cancelled_write_does_not_overtake_later_operations() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state.json");

        let (finish, slow_disk) = mpsc::channel();
        let cancelled = with(&path, move |path| {
            slow_disk.recv().unwrap();
            sync::save(path, &1)
        });
        assert!(cancelled.now_or_never().is_none());

        let waiting = tokio::time::timeout(Duration::from_millis(50), settle(dir.path()));
        assert!(waiting.await.is_err());

        let (saved, _) = tokio::join!(save(&path, &2), async { finish.send(()) });
        saved.unwrap();
        assert_eq!(load(&path).await.unwrap(), Some(2));
    }
}
