//! Detach requests that clients leave on disk when the daemon is down or unresponsive.
//!
//! Each *note* is a symlink in the directory `SOCKET.detach`. Its name is arbitrary and its target is
//! `NETWORK/OWNER`.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use swarm_io::{blocking, tick};
use swarm_node::Node;
use tokio::sync::Mutex;

/// The notes next to a socket. The default has no socket, and so no notes.
#[derive(Debug, Default)]
pub(crate) struct DetachNotes {
    socket: Option<PathBuf>,
    /// Held while processing notes, so that a concurrent run cannot replay one after the workload has been
    /// attached again.
    lock: Mutex<()>,
}

impl DetachNotes {
    pub(crate) fn next_to(socket: Option<&Path>) -> Self {
        Self {
            socket: socket.map(Path::to_owned),
            lock: Mutex::default(),
        }
    }

    /// Processes and deletes all notes. Any that fail are kept for the next call.
    pub(crate) async fn execute(&self, node: &Node) {
        let Some(socket) = &self.socket else { return };
        let _lock = self.lock.lock().await;

        let socket = socket.clone();
        for (path, target) in blocking(move || list(&socket)).await.unwrap_or_default() {
            if let Some((network, owner)) =
                target.to_str().and_then(|target| target.split_once('/'))
                && let Err(error) = node.detach(owner, network).await
            {
                tracing::debug!(owner, network, error = %format_args!("{error:#}"), "cannot detach yet");
                continue;
            }
            let _ = blocking(move || fs::remove_file(path)).await; // a note that stays is executed again
        }
    }

    /// Polls for notes forever, because a client may write one just after the daemon has started or been unfrozen.
    pub(crate) async fn execute_regularly(&self, node: &Node) {
        loop {
            self.execute(node).await;
            tick(INTERVAL).await;
        }
    }
}

/// Returns the path and the target of each note.
fn list(socket: &Path) -> io::Result<Vec<(PathBuf, PathBuf)>> {
    let mut directory = socket.as_os_str().to_owned();
    directory.push(".detach");

    // Check the owner and mode: if the socket is somewhere like /tmp, any user could have created this directory.
    let metadata = fs::symlink_metadata(&directory)?;
    let is_trusted = metadata.is_dir()
        && metadata.mode() & 0o022 == 0
        && metadata.uid() == fs::metadata(socket)?.uid();
    if !is_trusted {
        return Ok(Vec::new());
    }

    let mut notes = Vec::new();
    for entry in fs::read_dir(directory)?.take(MAX_NOTES) {
        let path = entry?.path();
        match fs::read_link(&path) {
            Ok(target) => notes.push((path, target)),
            // Not a symlink. Return it with an empty target so that it is just deleted.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                notes.push((path, PathBuf::new()))
            }
            // The next call tries again.
            Err(_) => {}
        }
    }
    Ok(notes)
}

const INTERVAL: Duration = Duration::from_secs(2);
/// Bounds the directory scan, well above the number of attachments that a node can have.
const MAX_NOTES: usize = 100_000;

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    #[test]
    fn notes_in_a_directory_that_others_can_write_are_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("a.sock");
        let notes = dir.path().join("a.sock.detach");
        fs::write(&socket, "").unwrap();
        fs::create_dir(&notes).unwrap();
        symlink("app/db", notes.join("note")).unwrap();

        for (mode, count) in [(0o700, 1), (0o777, 0)] {
            fs::set_permissions(&notes, fs::Permissions::from_mode(mode)).unwrap();
            assert_eq!(list(&socket).unwrap().len(), count);
        }
    }
}
