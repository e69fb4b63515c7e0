//! Reads and writes files that a container controls, such as its `resolv.conf`.
//!
//! The container can make such a file huge or hold a lease on it. If it has mounted the directory too, it
//! can put a FIFO or a symlink to a file of the host in its place.

use std::{
    fs::{File, OpenOptions},
    io::{self, Read, Write},
    os::unix::fs::OpenOptionsExt,
    path::Path,
};

use nix::libc;

/// Reads the lines within the first 64 KiB of a file, replacing invalid UTF-8.
///
/// # Errors
/// The path is not a regular file, or cannot be read without waiting for another process.
pub fn read(path: &Path) -> io::Result<String> {
    read_up_to(path, 64 << 10)
}

/// Like [`read`], with a limit of `max_len` bytes.
///
/// # Errors
/// As [`read`].
pub fn read_up_to(path: &Path, max_len: u64) -> io::Result<String> {
    let mut file = open(path, File::options().read(true))?.take(max_len);
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;

    if file.limit() == 0 {
        let last_newline = bytes.iter().rposition(|byte| *byte == b'\n');
        bytes.truncate(last_newline.map_or(0, |index| index + 1));
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Replaces the content of a file in place, so that its bind mounts see the change.
///
/// # Errors
/// The path is not a regular file, or cannot be written without waiting for another process.
pub fn overwrite(path: &Path, content: &str) -> io::Result<()> {
    // Truncate last, so that a reader never finds the file empty.
    let mut file = open(path, File::options().write(true))?;
    file.write_all(content.as_bytes())?;
    file.set_len(content.len() as u64)
}

fn open(path: &Path, options: &mut OpenOptions) -> io::Result<File> {
    let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK | libc::O_NOCTTY;
    let file = options.custom_flags(flags).open(path)?;
    if !file.metadata()?.is_file() {
        return Err(io::Error::other(format!(
            "{} is not a regular file",
            path.display()
        )));
    }
    Ok(file)
}
