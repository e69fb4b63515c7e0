//! Recognizes the engine's socket as the source of a bind mount, for tasks and other containers alike.

use std::{
    fs,
    os::unix::fs::{FileTypeExt as _, MetadataExt as _},
    path::{Component, Path, PathBuf},
};

/// Whether mounting `source` asks for Docker's API, on a host whose engine listens at `engine`.
/// Compares inodes, so that no symlink or spelling makes a difference. Blocks.
pub fn is_engine_socket(source: &str, engine: &Path, is_podman: bool) -> bool {
    let path = cleaned(source);
    let Some(socket) = socket_id(&path) else {
        // A host with Podman has no such socket, but programs ask for it all the same.
        return is_default_socket(source);
    };

    // Whoever asks for Podman's socket by name may need its own API, which we do not forward.
    let wants_podman = is_podman && path.ends_with("podman.sock");
    socket_id(engine) == Some(socket) && !wants_podman
}

/// Whether `source` is the usual path of Docker's socket, whatever is there.
pub fn is_default_socket(source: &str) -> bool {
    let path = cleaned(source);
    DEFAULT_SOCKETS.map(Path::new).contains(&path.as_path())
}

/// Resolves `.` and `..` without following symlinks, as the engine does.
pub fn cleaned(path: &str) -> PathBuf {
    let mut cleaned = PathBuf::new();
    for component in Path::new(path).components() {
        if component == Component::ParentDir {
            cleaned.pop();
        } else {
            cleaned.push(component);
        }
    }
    cleaned
}

/// The device and inode of a socket. Blocks.
pub fn socket_id(path: &Path) -> Option<(u64, u64)> {
    let metadata = fs::metadata(path).ok()?;
    metadata
        .file_type()
        .is_socket()
        .then(|| (metadata.dev(), metadata.ino()))
}

const DEFAULT_SOCKETS: [&str; 2] = ["/var/run/docker.sock", "/run/docker.sock"];
