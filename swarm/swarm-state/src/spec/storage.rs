//! Decides which mounts hold data, and where. Scheduling, outage handling, migration and diagnosis all ask here.

use std::path::{Component, Path};

use super::{Mount, MountKind};

/// Where the content of a mount is.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Storage {
    /// A tmpfs or an image, of which nothing outlives the task.
    Ephemeral,
    /// An engine's socket, or something else that every host has for itself, such as `/proc` or `/etc/localtime`.
    System,
    /// Other files of the host that the task only reads, such as its configuration, or the socket of a server there.
    ReadOnlyPath,
    /// A path or a device of the host that the task can write to.
    WritablePath,
    /// A named volume, which the engine creates empty on a host that lacks it.
    LocalVolume,
    /// A volume that belongs to a single task.
    AnonymousVolume,
    /// A plugin's volume. Nothing tells us whether other hosts can reach it.
    PluginVolume,
    /// A network file system or a cluster volume, which is the same on all hosts.
    Shared,
}

impl Storage {
    /// Classifies a mount by its specification alone.
    pub fn of(mount: &Mount) -> Self {
        match mount.kind() {
            Some(MountKind::Bind) => Self::of_path(&mount.source, mount.read_only),
            Some(MountKind::Volume) => Self::of_volume(mount),
            None if mount.type_name.eq_ignore_ascii_case("cluster") => Self::Shared,
            Some(MountKind::Tmpfs | MountKind::Image) | None => Self::Ephemeral,
        }
    }

    /// Whether a task keeps data here. Replacing it while it may still run would then leave the data
    /// behind, or put two writers on it.
    pub const fn holds_data(self) -> bool {
        !matches!(self, Self::Ephemeral | Self::System | Self::ReadOnlyPath)
    }

    /// Whether a new task finds this content on the same host, but perhaps on no other.
    pub const fn is_tied_to_host(self) -> bool {
        matches!(
            self,
            Self::ReadOnlyPath | Self::WritablePath | Self::LocalVolume | Self::PluginVolume
        )
    }

    /// Whether a task leaves data on its node's disk that the next task there finds again.
    pub(crate) const fn is_on_local_disk(self) -> bool {
        matches!(self, Self::WritablePath | Self::LocalVolume)
    }

    fn of_volume(mount: &Mount) -> Self {
        let options = mount.volume_options.as_ref();
        let driver = options.map_or("", |options| &options.driver_config.name);
        let is_plugin = !matches!(driver, "" | "local");
        let file_system = mount.driver_option("type").unwrap_or_default();

        // With a device, the local driver mounts something that already exists.
        match mount.driver_option("device") {
            _ if NETWORK_FILE_SYSTEMS.contains(&file_system.trim_start_matches("fuse.")) => {
                Self::Shared
            }
            _ if is_plugin => Self::PluginVolume,
            _ if matches!(file_system, "tmpfs" | "ramfs") => Self::Ephemeral,
            Some(device) => Self::of_path(device, mount.read_only),
            None if mount.source.is_empty() => Self::AnonymousVolume,
            None => Self::LocalVolume,
        }
    }

    fn of_path(path: &str, is_read_only: bool) -> Self {
        let is_socket = Path::new(path)
            .extension()
            .is_some_and(|extension| extension == "sock" || extension == "socket");
        if is_system_path(Path::new(path), is_read_only) {
            Self::System
        } else if is_read_only || is_socket {
            Self::ReadOnlyPath
        } else {
            Self::WritablePath
        }
    }
}

fn is_system_path(path: &Path, is_read_only: bool) -> bool {
    if path.ends_with("docker.sock")
        || path.ends_with("podman.sock")
        || path.ends_with("swarm-bin.sock")
    {
        return true;
    }
    if path.components().any(|part| part == Component::ParentDir) {
        return false;
    }

    let path = match path.strip_prefix("/var/run") {
        Ok(rest) => Path::new("/run").join(rest),
        Err(_) => path.to_owned(),
    };
    SYSTEM_TREES.iter().any(|tree| path.starts_with(tree))
        || SYSTEM_PATHS.map(Path::new).contains(&&*path)
        || (is_read_only && MONITORED_PATHS.map(Path::new).contains(&&*path))
}

const NETWORK_FILE_SYSTEMS: [&str; 8] = [
    "ceph",
    "cifs",
    "glusterfs",
    "lustre",
    "nfs",
    "nfs4",
    "smb3",
    "sshfs",
];

/// Everything below these belongs to the system.
const SYSTEM_TREES: [&str; 12] = [
    "/lib/modules",
    "/proc",
    "/run/containerd",
    "/run/dbus",
    "/run/docker",
    "/run/podman",
    "/run/systemd",
    "/run/udev",
    "/sys",
    "/usr/lib/modules",
    "/usr/share/zoneinfo",
    "/var/lib/docker/containers",
];

/// These count only as a whole, because `/dev/sdb` and `/run/media/disk` do hold data.
const SYSTEM_PATHS: [&str; 18] = [
    "/dev",
    "/dev/log",
    "/dev/null",
    "/dev/random",
    "/dev/shm",
    "/dev/urandom",
    "/etc/group",
    "/etc/hostname",
    "/etc/hosts",
    "/etc/localtime",
    "/etc/machine-id",
    "/etc/os-release",
    "/etc/passwd",
    "/etc/resolv.conf",
    "/etc/ssl/certs",
    "/etc/timezone",
    "/run",
    "/usr/bin/docker",
];

/// What an agent reads in order to monitor whichever host it runs on.
const MONITORED_PATHS: [&str; 5] = ["/", "/dev/disk", "/etc", "/var/lib/docker", "/var/log"];

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::Storage::*;
    use super::*;

    #[test]
    fn a_bind_mount_is_classified_by_its_path_and_access() {
        for (source, if_writable, if_read_only) in [
            ("/var/run/docker.sock", System, System),
            ("/srv/php.socket", ReadOnlyPath, ReadOnlyPath),
            ("/var/run/", System, System),
            ("/var/run/dbus/system_bus_socket", System, System),
            ("/etc//localtime", System, System),
            ("/sys/fs/cgroup", System, System),
            ("/", WritablePath, System),
            ("/var/log", WritablePath, System),
            ("/etc/nginx", WritablePath, ReadOnlyPath),
            ("/system", WritablePath, ReadOnlyPath),
            ("/sys/../srv", WritablePath, ReadOnlyPath),
            ("/run/media/disk", WritablePath, ReadOnlyPath),
            ("/var/lib/docker/volumes/db", WritablePath, ReadOnlyPath),
        ] {
            let found =
                [false, true].map(|read_only| Storage::of(&Mount::bind(source, "/a", read_only)));
            assert_eq!(found, [if_writable, if_read_only], "{source}");
        }
    }

    #[test]
    fn other_mounts_are_classified_by_their_type_and_driver() {
        for (kind, source, driver, file_system, device, expected) in [
            ("", "/srv", "", "", "", WritablePath),
            ("tmpfs", "", "", "", "", Ephemeral),
            ("image", "nginx", "", "", "", Ephemeral),
            ("cluster", "db", "", "", "", Shared),
            ("VOLUME", "db", "local", "", "", LocalVolume),
            ("volume", "", "", "", "", AnonymousVolume),
            ("volume", "", "", "nfs", ":/db", Shared),
            ("volume", "db", "", "fuse.sshfs", "a:/db", Shared),
            ("volume", "db", "", "tmpfs", "tmpfs", Ephemeral),
            ("volume", "db", "", "ext4", "/dev/sdb", WritablePath),
            ("volume", "db", "", "none", "/srv", WritablePath),
            ("volume", "db", "local-persist", "", "", PluginVolume),
        ] {
            let driver =
                json!({"Name": driver, "Options": {"type": file_system, "device": device}});
            let mount =
                json!({"Type": kind, "Source": source, "VolumeOptions": {"DriverConfig": driver}});
            assert_eq!(
                Storage::of(&from_value(mount.clone()).unwrap()),
                expected,
                "{mount}"
            );
        }
    }

    #[test]
    fn an_outage_waits_for_data_and_a_migration_pins_what_other_hosts_may_lack() {
        for (storage, waits, is_pinned) in [
            (Ephemeral, false, false),
            (System, false, false),
            (ReadOnlyPath, false, true),
            (WritablePath, true, true),
            (LocalVolume, true, true),
            (AnonymousVolume, true, false),
            (PluginVolume, true, true),
            (Shared, true, false),
        ] {
            assert_eq!(storage.holds_data(), waits, "{storage:?}");
            assert_eq!(storage.is_tied_to_host(), is_pinned, "{storage:?}");
        }
    }
}
