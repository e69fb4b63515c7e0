//! Whether the node can write to its data directory.

use std::path::Path;

use nix::{
    sys::statvfs::{FsFlags, Statvfs, statvfs},
    unistd::geteuid,
};

use super::{Cause, Finding};

/// With less free space, the next write of the Raft log or of an assignment may fail.
const MIN_FREE_BYTES: u128 = 1 << 20;

/// Examines the file system of the data directory. Blocks while a network file system is away.
pub(crate) fn examine(data_dir: &Path) -> Option<Finding> {
    let file_system = statvfs(data_dir).ok()?;
    let dir = data_dir.display();

    if file_system.flags().contains(FsFlags::ST_RDONLY) {
        return Some(Finding::new(
            Cause::ReadOnlyDisk,
            format!("the disk of {dir} is read-only, so this node cannot save its state"),
            "Look for disk errors with \"dmesg\", and mount the file system for writing",
        ));
    }

    let missing = missing_resource(&file_system)?;
    Some(Finding::new(
        Cause::FullDisk,
        format!("the disk of {dir} is full ({missing}), so this node cannot save its state"),
        "Delete other files on that disk; the node then continues by itself",
    ))
}

/// What the file system has run out of, if anything.
fn missing_resource(file_system: &Statvfs) -> Option<&'static str> {
    // Root may also use the blocks that the file system reserves.
    let free_blocks = if geteuid().is_root() {
        file_system.blocks_free()
    } else {
        file_system.blocks_available()
    };
    let free_bytes = u128::from(free_blocks) * u128::from(file_system.fragment_size());

    // A file system without a limit reports a total of 0.
    if file_system.blocks() > 0 && free_bytes < MIN_FREE_BYTES {
        Some("no space left")
    } else if file_system.files() > 0 && file_system.files_free() == 0 {
        Some("no inodes left")
    } else {
        None
    }
}
