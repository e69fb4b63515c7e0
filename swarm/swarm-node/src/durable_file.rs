//! Files that a node needs after a restart, also after a power cut.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::Path,
};

use tokio::{
    runtime::{Handle, RuntimeFlavor},
    task,
};

/// Runs code that waits for the disk. The runtime continues its other tasks on another thread, so
/// that heartbeats and the API do not depend on a disk that is slow or hangs.
pub(crate) fn wait_for_disk<T>(work: impl FnOnce() -> T) -> T {
    let flavor = Handle::try_current().map(|runtime| runtime.runtime_flavor());
    let is_in_task = task::try_id().is_some();
    if is_in_task && matches!(flavor, Ok(RuntimeFlavor::MultiThread)) {
        task::block_in_place(work)
    } else {
        work()
    }
}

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
    wait_for_disk(|| {
        remove(path)?;

        let mut file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(mode)
            .open(path)?;
        file.write_all(content)?;
        file.sync_all()
    })
}

/// Renames a file within its directory. Returns when the new name is on disk.
pub(crate) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    wait_for_disk(|| {
        fs::rename(from, to)?;

        // The name is a part of the directory, which needs an fsync of its own.
        if let Some(dir) = to.parent() {
            File::open(dir)?.sync_all()?;
        }
        Ok(())
    })
}

/// Deletes a file if it exists, without an fsync.
pub(crate) fn remove(path: &Path) -> io::Result<()> {
    match wait_for_disk(|| fs::remove_file(path)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::mpsc, time::Duration};

    use super::*;

    #[test]
    fn other_tasks_run_while_one_waits_for_the_disk() {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).build().unwrap();

        let (finish, disk) = mpsc::channel();
        let writer = runtime.spawn(async move {
            tokio::spawn(async move { finish.send(()) });
            wait_for_disk(|| disk.recv_timeout(Duration::from_secs(20)))
        });
        assert_eq!(runtime.block_on(writer).unwrap(), Ok(()));
    }
}
