//! The unix socket of the Engine API.

use std::fs;
use std::io;
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::os::unix::net::UnixStream;
use std::path::Path;

use tokio::net::UnixListener;

/// Binds a unix socket that only its owner and group can use, because any client can run code as this
/// process's user. Creates the parent directory and replaces a stale socket. See [`serve`](crate::serve) for
/// an example.
///
/// # Errors
///
/// `AddrInUse` if another server is listening there, `AlreadyExists` if the path is not a socket, or any file
/// system error.
///
/// # Panics
///
/// If called outside a tokio runtime.
pub fn listen(socket: impl AsRef<Path>) -> io::Result<UnixListener> {
    let socket = socket.as_ref();
    remove_stale(socket)?;
    if let Some(parent) = socket.parent() {
        fs::create_dir_all(parent)?;
    }

    let listener = UnixListener::bind(socket)?;
    fs::set_permissions(socket, fs::Permissions::from_mode(0o660))?;
    Ok(listener)
}

/// Removes a socket that no server is listening on. Fails if anything else is at the path.
fn remove_stale(socket: &Path) -> io::Result<()> {
    let metadata = match fs::symlink_metadata(socket) {
        Ok(metadata) => metadata,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    };

    if !metadata.file_type().is_socket() {
        return Err(io::Error::new(
            io::ErrorKind::AlreadyExists,
            "the file exists and is not a socket",
        ));
    }
    if UnixStream::connect(socket).is_ok() {
        return Err(io::Error::new(
            io::ErrorKind::AddrInUse,
            "another daemon listens there",
        ));
    }
    fs::remove_file(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn only_the_socket_of_an_ended_daemon_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("new").join("docker.sock");
        let listener = listen(&socket).unwrap();
        let mode = fs::metadata(&socket).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o660);
        assert_eq!(
            listen(&socket).unwrap_err().kind(),
            io::ErrorKind::AddrInUse
        );
        drop(listener);
        drop(listen(&socket).unwrap());
        fs::remove_file(&socket).unwrap();
        fs::write(&socket, "").unwrap();
        assert_eq!(
            listen(&socket).unwrap_err().kind(),
            io::ErrorKind::AlreadyExists
        );
    }
}
