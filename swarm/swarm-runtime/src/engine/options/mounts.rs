//! The mounts of a container specification.

use std::{collections::BTreeMap, path::Path};

use serde::{Deserialize, Serialize};

use crate::engine::options::{Driver, require, unsupported};
use crate::task_runtime::RuntimeError;

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(in crate::engine) struct Mount {
    r#type: String,
    pub(in crate::engine) source: String,
    pub(in crate::engine) target: String,
    pub(in crate::engine) read_only: bool,
    pub(in crate::engine) bind_options: Option<BindOptions>,
    pub(in crate::engine) volume_options: Option<VolumeOptions>,
    pub(in crate::engine) tmpfs_options: Option<TmpfsOptions>,
    pub(in crate::engine) image_options: Option<ImageOptions>,
}

/// The types of mounts that a node supports.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(in crate::engine) enum MountKind {
    Bind,
    Volume,
    Tmpfs,
    Image,
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub(in crate::engine) struct BindOptions {
    propagation: String,
    non_recursive: bool,
    #[serde(skip_serializing)]
    pub(in crate::engine) create_mountpoint: bool,
    read_only_non_recursive: bool,
    pub(in crate::engine) read_only_force_recursive: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(in crate::engine) struct VolumeOptions {
    pub(in crate::engine) no_copy: bool,
    pub(in crate::engine) labels: BTreeMap<String, String>,
    pub(in crate::engine) subpath: String,
    pub(in crate::engine) driver_config: Driver,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(in crate::engine) struct TmpfsOptions {
    pub(in crate::engine) size_bytes: u64,
    pub(in crate::engine) mode: u32,
    pub(in crate::engine) options: Vec<Vec<String>>,
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub(in crate::engine) struct ImageOptions {
    subpath: String,
}

impl Mount {
    pub(in crate::engine) fn kind(&self) -> Option<MountKind> {
        match self.r#type.to_lowercase().as_str() {
            "" | "bind" => Some(MountKind::Bind),
            "volume" => Some(MountKind::Volume),
            "tmpfs" => Some(MountKind::Tmpfs),
            "image" => Some(MountKind::Image),
            _ => None,
        }
    }

    pub(in crate::engine) fn check(&self) -> Result<(), RuntimeError> {
        let Some(kind) = self.kind() else {
            return Err(unsupported(format!(
                "mounts of type {:?} are not supported; use volume, bind, tmpfs or image",
                self.r#type
            )));
        };

        let target = &self.target;
        require(
            is_absolute(target) && Path::new(target) != Path::new("/"),
            format!("invalid mount target, must be an absolute path below /: {target}"),
        )?;

        let (is_valid, expected) = match kind {
            MountKind::Bind => (is_absolute(&self.source), "an absolute path"),
            MountKind::Volume => (!self.source.starts_with('/'), "the name of a volume"),
            MountKind::Tmpfs => (self.source.is_empty(), "empty"),
            MountKind::Image => (!self.source.is_empty(), "the name of an image"),
        };
        require(
            is_valid,
            format!("invalid mount source, must be {expected}: {}", self.source),
        )?;

        for (owner, name, is_present) in [
            (MountKind::Bind, "Bind", self.bind_options.is_some()),
            (MountKind::Volume, "Volume", self.volume_options.is_some()),
            (MountKind::Tmpfs, "Tmpfs", self.tmpfs_options.is_some()),
            (MountKind::Image, "Image", self.image_options.is_some()),
        ] {
            require(
                !is_present || owner == kind,
                format!("the mount at {target} has {name}Options, which do not apply to its type"),
            )?;
        }

        for option in self.tmpfs_options.iter().flat_map(|tmpfs| &tmpfs.options) {
            require(
                matches!(option.join("=").as_str(), "exec" | "noexec"),
                format!("invalid tmpfs option {option:?}; use exec or noexec"),
            )?;
        }
        Ok(())
    }
}

/// Gives a path that starts with a template the benefit of the doubt. It is checked again on the
/// node, after expansion.
fn is_absolute(path: &str) -> bool {
    path.starts_with('/') || path.starts_with("{{")
}
