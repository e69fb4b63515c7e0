//! Locks a data directory for exclusive use by one node.

use std::{
    collections::BTreeMap,
    fs::{self, File, TryLockError},
    io,
    os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
    time::Duration,
};

use swarm_io::{Lock, Subscriber, blocking};
use tokio::time::timeout;

use super::lifecycle::Stage;

/// Why a node could not be started.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The data directory cannot be created or used.
    #[error("data directory {}: {source}", .path.display())]
    DataDir {
        /// The directory.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The data directory belongs to a version that is too old or too new. It is unchanged.
    #[error("cannot use the data directory {}: {source}", .path.display())]
    Version {
        /// The directory.
        path: PathBuf,
        /// The two versions.
        source: swarm_state::VersionError,
    },
    /// The data directory is in use by another node, in this process or another one.
    #[error("another node uses the data directory {}", .path.display())]
    DataDirInUse {
        /// The directory.
        path: PathBuf,
    },
}

/// Held while a node runs. The kernel releases it when the process exits.
#[derive(Debug)]
pub(super) struct DataDirLock {
    file: File,
    id: DirId,
}

/// The device and inode of a directory, which are the same under all of its paths.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
struct DirId(u64, u64);

/// The lock holders in this process. A dropped node stops in the background with no handle left to await, so
/// the next node looks it up here and waits for it.
static HOLDERS: Lock<BTreeMap<DirId, Subscriber<Stage>>> = Lock::new(BTreeMap::new());

impl DataDirLock {
    /// Creates and locks the directory. `stage` lets a later node see when this one is stopping.
    pub(super) async fn acquire(dir: &Path, stage: Subscriber<Stage>) -> Result<Self, StartError> {
        let path = dir.to_owned();
        let opened = blocking(move || open_private_dir(&path)).await;

        let path = dir.to_owned();
        let (file, id) = match opened {
            Ok(opened) => opened,
            Err(source) => return Err(StartError::DataDir { path, source }),
        };

        // If a node in this process is still shutting down, give it time to release the lock. We don't wait for one
        // that is running, so `try_lock` fails immediately in that case.
        let holder = HOLDERS.lock().get(&id).cloned();
        if let Some(mut holder) = holder {
            let has_stopped = holder.try_wait_until(|stage| *stage != Stage::Stopping);
            let _ = timeout(STOP_TIMEOUT, has_stopped).await;
        }

        let mut holders = HOLDERS.lock();
        match file.try_lock() {
            Ok(()) => {
                holders.insert(id, stage);
                Ok(Self { file, id })
            }
            Err(TryLockError::WouldBlock) => Err(StartError::DataDirInUse { path }),
            Err(TryLockError::Error(source)) => Err(StartError::DataDir { path, source }),
        }
    }
}

impl Drop for DataDirLock {
    fn drop(&mut self) {
        let mut holders = HOLDERS.lock();
        holders.remove(&self.id);

        // Unlock explicitly. A child process between fork and exec holds a copy of the descriptor, which would keep the
        // lock alive after we close ours.
        let _ = self.file.unlock();
    }
}

/// Opens a directory that only its owner can read, because it contains private keys. This blocks.
fn open_private_dir(dir: &Path) -> io::Result<(File, DirId)> {
    let mut builder = fs::DirBuilder::new();
    builder.recursive(true).mode(0o700).create(dir)?;

    // The directory may have existed with another mode.
    fs::set_permissions(dir, fs::Permissions::from_mode(0o700))?;

    let file = File::open(dir)?;
    let metadata = file.metadata()?;
    Ok((file, DirId(metadata.dev(), metadata.ino())))
}

/// Bounds the wait for the previous holder, which never finishes if its current-thread runtime is no longer driven.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
