//! Files that a node needs after a restart, also after a power cut.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::Path,
};

/// Creates or replaces a file. Returns when it is on disk. After a power cut meanwhile, it has the
/// old or the new content.
pub(crate) fn replace(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let mut draft = path.as_os_str().to_owned();
    draft.push(".draft");
    create(draft.as_ref(), content, mode)?;
    rename(draft.as_ref(), path)
}

/// Creates a file and fsyncs it. An existing one is deleted first, so that the mode is always set.
pub(crate) fn create(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    remove(path)?;

    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(path)?;
    file.write_all(content)?;
    file.sync_all()
}

/// Renames a file within its directory. Returns when the new name is on disk.
pub(crate) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;

    // The name is a part of the directory, which needs an fsync of its own.
    if let Some(dir) = to.parent() {
        File::open(dir)?.sync_all()?;
    }
    Ok(())
}

/// Deletes a file if it exists, without an fsync.
pub(crate) fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
