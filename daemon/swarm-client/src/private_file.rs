//! Writes exports and backups, which hold all secrets of a swarm.

use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;

use crate::encryption::is_encrypted;

/// Writes or replaces a file that only its owner can read.
///
/// Follows symbolic links and writes into pipes and devices, unless they belong to another user. Never replaces an
/// encrypted file by a plain one.
pub(crate) fn write(path: &Path, content: &[u8]) -> io::Result<()> {
    let mut path = std::path::absolute(path)?;
    for _ in 0..MAX_LINKS {
        let existing = match fs::symlink_metadata(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return replace(&path, content);
            }
            result => result?,
        };
        if existing.is_file() {
            check_stays_encrypted(&path, content)?;
            return replace(&path, content);
        }

        // The caller has chosen our descriptors, although under `sudo` its pipes belong to someone else.
        if is_own_descriptor(&path) && !path.is_file() {
            return OpenOptions::new()
                .write(true)
                .open(&path)?
                .write_all(content);
        }

        check_owner(&existing)?;
        if !existing.is_symlink() {
            // It may have been exchanged since we looked.
            let mut file = OpenOptions::new().write(true).open(&path)?;
            let opened = file.metadata()?;
            check_owner(&opened)?;
            if (opened.dev(), opened.ino()) == (existing.dev(), existing.ino()) {
                return file.write_all(content);
            }
            continue;
        }
        path.set_file_name(fs::read_link(&path)?);
    }
    Err(rustix::io::Errno::LOOP.into())
}

fn is_own_descriptor(path: &Path) -> bool {
    let dirs = [path.with_file_name("."), "/proc/self/fd".into()].map(fs::canonicalize);
    matches!(dirs, [Ok(dir), Ok(own)] if dir == own)
}

fn check_owner(existing: &Metadata) -> io::Result<()> {
    // In a user namespace, root's files do not have the ID 0.
    let trusted = [
        rustix::process::geteuid().as_raw(),
        fs::metadata("/proc")?.uid(),
    ];
    if trusted.contains(&existing.uid()) {
        return Ok(());
    }
    Err(io::Error::new(
        io::ErrorKind::PermissionDenied,
        "it belongs to another user, who could read the secrets; choose another path",
    ))
}

fn check_stays_encrypted(path: &Path, content: &[u8]) -> io::Result<()> {
    let mut start = Vec::new();
    File::open(path)?.take(64).read_to_end(&mut start)?;
    if is_encrypted(content) || !is_encrypted(&start) {
        return Ok(());
    }
    Err(io::Error::new(
        io::ErrorKind::AlreadyExists,
        "it is encrypted, and the new file would not be; add --encrypt, or choose another name",
    ))
}

fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    // Write a temporary file, fsync it and rename it, so that a crash cannot destroy the previous backup.
    let mut draft = path.as_os_str().to_owned();
    draft.push(".draft");
    let _ = fs::remove_file(&draft); // it could have other permissions
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&draft)?;

    file.write_all(content)?;
    file.sync_all()?;
    fs::rename(&draft, path)?;

    // Without an fsync of the directory, a power cut could bring the previous backup back.
    File::open(path.with_file_name("."))?.sync_all()
}

/// As in Linux.
const MAX_LINKS: usize = 40;

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd as _;
    use std::os::unix::fs::{lchown, symlink};
    use std::process::Command;

    use super::*;

    #[test]
    fn an_encrypted_file_is_only_replaced_by_another() {
        let file = tempfile::NamedTempFile::new().unwrap();
        write(file.path(), b"age-encryption.org/1").unwrap();
        write(file.path(), b"age-encryption.org/2").unwrap();
        write(file.path(), b"plain").unwrap_err();
        assert_eq!(fs::read(&file).unwrap(), b"age-encryption.org/2");
    }

    #[test(root)]
    fn the_pipes_and_links_of_another_user_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let [pipe, link, own_link] = ["pipe", "link", "own"].map(|name| dir.path().join(name));
        assert!(
            Command::new("mkfifo")
                .arg(&pipe)
                .status()
                .unwrap()
                .success()
        );
        let _reader = OpenOptions::new()
            .read(true)
            .write(true)
            .open(&pipe)
            .unwrap();
        symlink("victim", &link).unwrap();
        symlink(&pipe, &own_link).unwrap();
        for path in [&pipe, &link] {
            lchown(path, Some(1234), None).unwrap();
        }

        for path in [pipe, link, own_link] {
            assert_eq!(
                write(&path, b"secret").unwrap_err().kind(),
                io::ErrorKind::PermissionDenied
            );
        }
    }

    #[test]
    fn a_backup_is_written_into_pipes_and_through_links() {
        let (mut reader, writer) = io::pipe().unwrap();
        write(
            format!("/proc/self/fd/{}", writer.as_raw_fd()).as_ref(),
            b"backup",
        )
        .unwrap();
        drop(writer);
        let mut received = String::new();
        reader.read_to_string(&mut received).unwrap();
        assert_eq!(received, "backup");

        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("file");
        let link = dir.path().join("link");
        symlink(&file, &link).unwrap();
        fs::write(&file, "former backup").unwrap();
        write(&link, b"backup").unwrap();
        assert!(link.is_symlink());
        assert_eq!(fs::read(&file).unwrap(), b"backup");
    }
}
