//! The blocking forms of [`files`](super), for code that does not run on a runtime's thread.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, ErrorKind, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use serde::{Serialize, de::DeserializeOwned};

use super::LoadError;

/// The mode of a file that only its owner can read.
pub(super) const PRIVATE: u32 = 0o600;

/// See [`files::load`](super::load).
///
/// # Errors
/// The file cannot be read or parsed.
pub fn load<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, LoadError> {
    let Some(bytes) = read(path)? else {
        return Ok(None);
    };

    serde_json::from_slice(&bytes)
        .map(Some)
        .map_err(|source| LoadError::Unparsable {
            path: path.to_owned(),
            source,
        })
}

/// Reads a file that is not JSON; `None` only if it does not exist.
///
/// # Errors
/// The file cannot be read.
pub fn read(path: &Path) -> Result<Option<Vec<u8>>, LoadError> {
    read_with_retries(path, || fs::read(path))
}

/// See [`files::list`](super::list).
///
/// # Errors
/// The directory cannot be read.
pub fn list(dir: &Path) -> Result<Vec<PathBuf>, LoadError> {
    let entries = read_with_retries(dir, || {
        fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect()
    })?;

    let mut paths: Vec<PathBuf> = entries.unwrap_or_default();
    paths.sort();
    Ok(paths)
}

/// See [`files::save`](super::save).
///
/// # Errors
/// The file cannot be written, in which case it keeps its previous content.
pub fn save<T: Serialize + ?Sized>(path: &Path, value: &T) -> io::Result<()> {
    replace(path, &serde_json::to_vec(value)?, PRIVATE)
}

/// See [`files::replace`](super::replace).
///
/// # Errors
/// The file cannot be written, in which case it keeps its previous content.
pub fn replace(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let draft = draft_of(path);
    create(&draft, content, mode)?;
    rename(&draft, path)
}

/// Creates a file and fsyncs it. An existing one is deleted first, so that the mode is always set.
///
/// # Errors
/// The file cannot be written.
pub fn create(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    ignore_missing(fs::remove_file(path))?;

    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(path)?;
    file.write_all(content)?;
    file.sync_all()
}

/// Renames a file within its directory, and returns when the new name is on disk.
///
/// # Errors
/// The file cannot be renamed, or the directory cannot be synced.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_name(to)
}

/// Deletes a file and whatever an interrupted [`replace`] has left of it, so that no power cut brings it back.
///
/// # Errors
/// A file cannot be deleted, or the directory cannot be synced.
pub fn erase(path: &Path) -> io::Result<()> {
    for file in [&draft_of(path), path] {
        if file.try_exists()? {
            remove(file)?;
            sync_name(file)?;
        }
    }
    Ok(())
}

fn draft_of(path: &Path) -> PathBuf {
    let mut draft = path.as_os_str().to_owned();
    draft.push(".draft");
    draft.into()
}

fn sync_name(path: &Path) -> io::Result<()> {
    // The name is part of the directory, which needs an fsync of its own. The parent of a bare file name is
    // the empty path, which cannot be opened.
    if let Some(dir) = std::path::absolute(path)?.parent() {
        File::open(dir)?.sync_all()?;
    }
    Ok(())
}

/// See [`files::remove`](super::remove).
///
/// # Errors
/// Something cannot be deleted.
pub fn remove(path: &Path) -> io::Result<()> {
    ignore_missing(match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::IsADirectory => fs::remove_dir_all(path),
        result => result,
    })
}

/// Like [`remove`], for callers that carry on in any case. A failure is logged.
pub fn discard(path: &Path) {
    if let Err(error) = remove(path) {
        tracing::warn!(file = %path.display(), %error, "cannot delete a file");
    }
}

/// Tries `read` a few times, because errors such as `EMFILE` and `ENOMEM` are often transient.
fn read_with_retries<T>(
    path: &Path,
    read: impl Fn() -> io::Result<T>,
) -> Result<Option<T>, LoadError> {
    let mut retries = READ_RETRIES;
    loop {
        match read() {
            Ok(content) => return Ok(Some(content)),
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(source) if retries == 0 => {
                let path = path.to_owned();
                return Err(LoadError::Unreadable { path, source });
            }
            Err(_) => retries -= 1,
        }
        thread::sleep(READ_RETRY_INTERVAL);
    }
}

fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

const READ_RETRIES: u32 = 3;
const READ_RETRY_INTERVAL: Duration = Duration::from_millis(50);
