//! The mounts of a service or a container.

use super::Labels;
use crate::api_objects;

api_objects! {
    /// A mount, as it is requested.
    #[non_exhaustive]
    pub struct Mount {
        /// See [`kind`](Self::kind).
        type_name: String = "Type",
        /// A path, a volume or an image. It is empty for an anonymous volume.
        source: String = "Source",
        target: String = "Target",
        read_only: bool = "ReadOnly",
        bind_options: Option<BindOptions> = "BindOptions",
        volume_options: Option<VolumeOptions> = "VolumeOptions",
        tmpfs_options: Option<TmpfsOptions> = "TmpfsOptions",
        image_options: Option<ImageOptions> = "ImageOptions",
    }

    /// The options of a bind mount.
    #[non_exhaustive]
    pub struct BindOptions {
        propagation: String = "Propagation",
        non_recursive: bool = "NonRecursive",
        create_mountpoint: bool = "CreateMountpoint",
        read_only_non_recursive: bool = "ReadOnlyNonRecursive",
        read_only_force_recursive: bool = "ReadOnlyForceRecursive",
    }

    /// The options of a volume.
    #[non_exhaustive]
    pub struct VolumeOptions {
        no_copy: bool = "NoCopy",
        labels: Labels = "Labels",
        subpath: String = "Subpath",
        driver_config: Driver = "DriverConfig",
    }

    /// The options of a tmpfs.
    #[non_exhaustive]
    pub struct TmpfsOptions {
        size_bytes: u64 = "SizeBytes",
        mode: u32 = "Mode",
        /// Each is a name, or a name and a value.
        options: Vec<Vec<String>> = "Options",
    }

    /// The options of a mounted image.
    #[non_exhaustive]
    pub struct ImageOptions {
        subpath: String = "Subpath",
    }

    /// A driver for volumes, logs, networks, secrets or templates.
    pub struct Driver {
        name: String = "Name",
        options: Labels = "Options",
    }
}

/// The types of mounts that a node supports.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum MountKind {
    /// A path on the host.
    Bind,
    /// A volume of the engine.
    Volume,
    /// A file system in memory.
    Tmpfs,
    /// The files of an image.
    Image,
}

impl Mount {
    /// A bind mount without options.
    pub fn bind(source: &str, target: &str, read_only: bool) -> Self {
        Self {
            type_name: "bind".to_owned(),
            source: source.to_owned(),
            target: target.to_owned(),
            read_only,
            ..Self::default()
        }
    }

    /// The type, which defaults to a bind mount; `None` if it is one that we do not support.
    pub fn kind(&self) -> Option<MountKind> {
        match self.type_name.to_lowercase().as_str() {
            "" | "bind" => Some(MountKind::Bind),
            "volume" => Some(MountKind::Volume),
            "tmpfs" => Some(MountKind::Tmpfs),
            "image" => Some(MountKind::Image),
            _ => None,
        }
    }

    /// An option of the volume's driver, unless it is absent or empty.
    pub fn driver_option(&self, key: &str) -> Option<&str> {
        let value = self
            .volume_options
            .as_ref()?
            .driver_config
            .options
            .get(key)?;
        (!value.is_empty()).then_some(value)
    }
}
