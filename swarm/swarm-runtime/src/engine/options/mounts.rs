//! Validates the mounts of a container specification.

use std::path::Path;

use swarm_state::spec::{Mount, MountKind};

use crate::engine::options::{require, unsupported};
use crate::task_runtime::RuntimeError;

pub(in crate::engine) fn check(mount: &Mount) -> Result<(), RuntimeError> {
    let Some(kind) = mount.kind() else {
        return Err(unsupported(format!(
            "mounts of type {:?} are not supported; use volume, bind, tmpfs or image",
            mount.type_name
        )));
    };

    let target = &mount.target;
    require(
        is_absolute(target) && Path::new(target) != Path::new("/"),
        format!("invalid mount target, must be an absolute path below /: {target}"),
    )?;

    let (is_valid, expected) = match kind {
        MountKind::Bind => (is_absolute(&mount.source), "an absolute path"),
        MountKind::Volume => (!mount.source.starts_with('/'), "the name of a volume"),
        MountKind::Tmpfs => (mount.source.is_empty(), "empty"),
        MountKind::Image => (!mount.source.is_empty(), "the name of an image"),
    };
    require(
        is_valid,
        format!("invalid mount source, must be {expected}: {}", mount.source),
    )?;

    for (owner, name, is_present) in [
        (MountKind::Bind, "Bind", mount.bind_options.is_some()),
        (MountKind::Volume, "Volume", mount.volume_options.is_some()),
        (MountKind::Tmpfs, "Tmpfs", mount.tmpfs_options.is_some()),
        (MountKind::Image, "Image", mount.image_options.is_some()),
    ] {
        require(
            !is_present || owner == kind,
            format!("the mount at {target} has {name}Options, which do not apply to its type"),
        )?;
    }

    for option in mount.tmpfs_options.iter().flat_map(|tmpfs| &tmpfs.options) {
        require(
            matches!(option.join("=").as_str(), "exec" | "noexec"),
            format!("invalid tmpfs option {option:?}; use exec or noexec"),
        )?;
    }
    Ok(())
}

/// Gives a path that starts with a template the benefit of the doubt. It is checked again on the
/// node, after expansion.
fn is_absolute(path: &str) -> bool {
    path.starts_with('/') || path.starts_with("{{")
}
