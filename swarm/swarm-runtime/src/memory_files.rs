//! Makes secrets and configs visible to a host process without touching the host's files.
//!
//! To have somewhere writable for each file, we cover its nearest existing directory with a tmpfs
//! and bind mount the original entries back in. All of this happens in the task's own mount
//! namespace, so the memory is freed when the task exits.

use std::{
    collections::BTreeSet,
    fs::{self, File, Permissions},
    io::{self, BufRead, Read, Seek, Write},
    os::unix::fs::{MetadataExt, PermissionsExt, chown, chroot, fchown, symlink},
    path::{Path, PathBuf},
};

use nix::{
    mount::{MntFlags, MsFlags, mount, umount2},
    sys::memfd::{MFdFlags, memfd_create},
};

use crate::launch::TaskFile;

/// Serializes the files into a memfd for [`parse`]: one line of JSON metadata, then the raw
/// contents. Parsing megabytes of content as JSON could exceed the task's start timeout.
pub(crate) fn to_memory(files: &[TaskFile]) -> io::Result<File> {
    let descriptions = files.iter().map(|file| {
        let description = TaskFile {
            path: file.path.clone(),
            content: Vec::new(),
            ..*file
        };
        (description, file.content.len())
    });

    let mut memory = File::from(memfd_create("task-files", MFdFlags::MFD_CLOEXEC)?);
    memory.write_all(&serde_json::to_vec(&Vec::from_iter(descriptions))?)?;
    memory.write_all(b"\n")?;
    for file in files {
        memory.write_all(&file.content)?;
    }

    memory.rewind()?;
    Ok(memory)
}

/// Parses what [`to_memory`] has written.
pub(crate) fn parse(mut bytes: &[u8]) -> io::Result<Vec<TaskFile>> {
    let mut line = String::new();
    bytes.read_line(&mut line)?;
    let descriptions: Vec<(TaskFile, usize)> = serde_json::from_str(&line)?;

    let mut files = Vec::new();
    for (mut file, len) in descriptions {
        file.content = vec![0; len];
        bytes.read_exact(&mut file.content)?;
        files.push(file);
    }
    Ok(files)
}

/// Creates the files in this process's mount namespace. `scratch` is the absolute path of an empty
/// directory.
pub(crate) fn install(files: &[TaskFile], scratch: &Path) -> io::Result<()> {
    let mut own_devices = BTreeSet::new();
    for file in files {
        install_one(file, scratch, &mut own_devices).map_err(|error| {
            io::Error::other(format!("create {}: {error}", file.path.display()))
        })?;
    }
    Ok(())
}

fn install_one(file: &TaskFile, scratch: &Path, own_devices: &mut BTreeSet<u64>) -> io::Result<()> {
    let parent = file.path.parent().ok_or(io::ErrorKind::InvalidInput)?;
    let existing = parent
        .ancestors()
        .find(|dir| dir.is_dir())
        .ok_or(io::ErrorKind::NotFound)?
        .canonicalize()?;

    // `own_devices` lists the tmpfs mounts that we have created. Anywhere else, a write would reach the host's file
    // system, so cover the directory first.
    if !own_devices.contains(&existing.metadata()?.dev()) {
        cover(&existing, scratch)?;
        own_devices.insert(existing.metadata()?.dev());
    }

    // Create missing parents with an explicit mode, so that the umask cannot lock the task's user out.
    let missing: Vec<PathBuf> = parent
        .ancestors()
        .take_while(|dir| !dir.is_dir())
        .map(Path::to_owned)
        .collect();
    for dir in missing.iter().rev() {
        fs::create_dir(dir)?;
        fs::set_permissions(dir, Permissions::from_mode(0o755))?;
    }

    // A host file of the same name is only a bind mount here, so removing it does not affect the host.
    while umount2(&file.path, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW).is_ok() {}
    let _ = fs::remove_file(&file.path);

    let mut created = File::create_new(&file.path)?;
    created.write_all(&file.content)?;
    created.set_permissions(Permissions::from_mode(file.mode))?;
    match fchown(&created, Some(file.uid), Some(file.gid)) {
        // An unprivileged user namespace maps only one id, which is the one that the task runs as
        // anyway.
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => {}
        result => result?,
    }
    drop(created);

    make_read_only(&file.path)
}

/// Covers a directory with a tmpfs that has the same entries.
fn cover(dir: &Path, scratch: &Path) -> io::Result<()> {
    cover_with(dir, scratch, || {
        fs::read_dir(dir)?.try_for_each(|entry| mirror(&entry?, scratch))
    })
}

/// Makes a directory entry appear in `target` as well.
pub(crate) fn mirror(entry: &fs::DirEntry, target: &Path) -> io::Result<()> {
    let copy = target.join(entry.file_name());
    let copied = if entry.file_type()?.is_symlink() {
        fs::read_link(entry.path()).and_then(|target| symlink(target, copy))
    } else {
        overlay_linux::mount::bind(&entry.path(), &copy)
    };

    match copied {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()), // deleted meanwhile
        result => result,
    }
}

/// Mounts a tmpfs at `scratch`, lets `fill` populate it, and moves it over `dir`.
pub(crate) fn cover_with(
    dir: &Path,
    scratch: &Path,
    fill: impl FnOnce() -> io::Result<()>,
) -> io::Result<()> {
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    mount(Some("tmpfs"), scratch, Some("tmpfs"), flags, NONE)?;

    // One of the entries may contain `scratch`, which must not be bind mounted into itself.
    mount(NONE, scratch, NONE, MsFlags::MS_UNBINDABLE, NONE)?;
    fill()?;
    mount(NONE, scratch, NONE, MsFlags::MS_PRIVATE, NONE)?;

    let original = dir.metadata()?;
    fs::set_permissions(scratch, original.permissions())?;
    let _ = chown(scratch, Some(original.uid()), Some(original.gid())); // the ids may be unmapped

    // Mounting over `/` takes effect only after a chroot, so keep hold of the new mount as our
    // working directory.
    std::env::set_current_dir(scratch)?;
    mount(Some("."), dir, NONE, MsFlags::MS_MOVE, NONE)?;
    if dir == Path::new("/") {
        chroot(".")?;
    }
    std::env::set_current_dir("/")
}

fn make_read_only(path: &Path) -> io::Result<()> {
    // The kernel ignores `MS_RDONLY` when it creates a bind mount, so this takes a second call to remount it.
    mount(Some(path), path, NONE, MsFlags::MS_BIND, NONE)?;

    let flags = MsFlags::MS_BIND | MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY;
    mount(
        NONE,
        path,
        NONE,
        flags | MsFlags::MS_NOSUID | MsFlags::MS_NODEV,
        NONE,
    )?;
    Ok(())
}

/// An unused argument of `mount(2)`.
const NONE: Option<&str> = None;
