//! Translates the mounts and files of a task for the engine, and creates its volumes.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use swarm_api::{Image, Volume};
use swarm_io::{blocking, engine::ApiVersion, socket_paths::cleaned};
use swarm_state::spec::{Driver, Mount, MountKind, Rest, TmpfsOptions, VolumeOptions};

use crate::engine::{
    anonymous_volumes,
    create_request::CreateRequest,
    discovery::Engine,
    memory_dir::MemoryDir,
    options::{self, require},
    own_mounts::{EtcDir, MemoryLink},
    pause_process::API_SOCKET,
};
use crate::{
    process::system_error,
    task_runtime::{RuntimeError, engine_error},
};

/// The three `HostConfig` fields that describe mounts. We need all of them, because each supports
/// options that the others lack or that Podman ignores.
#[derive(Debug, Default)]
pub(in crate::engine) struct HostMounts {
    pub(in crate::engine) mounts: Vec<Mount>,
    pub(in crate::engine) binds: Vec<String>,
    pub(in crate::engine) tmpfs: BTreeMap<String, String>,
}

/// Rejects options that this engine does not support, since it would silently ignore them.
pub(in crate::engine) fn check_support(engine: &Engine, mount: &Mount) -> Result<(), RuntimeError> {
    let volume = mount.volume_options.as_ref();
    let bind = mount.bind_options.as_ref();
    let has_subpath = volume.is_some_and(|volume| !volume.subpath.is_empty());
    let forces_recursion = bind.is_some_and(|bind| bind.read_only_force_recursive);
    let is_image = mount.kind() == Some(MountKind::Image);

    let status = &engine.status;
    for (option, is_used, version, release) in [
        ("ReadOnlyForceRecursive", forces_recursion, 44, 25),
        ("Subpath", has_subpath, 45, 26),
        ("type image", is_image, 48, 28),
    ] {
        let is_supported = engine.supports(ApiVersion(version)) && !engine.is_podman();
        require(
            !is_used || is_supported,
            format!(
                "the mount at {} has {option}, which needs Docker {release}; this node has {} {}",
                mount.target, status.name, status.version
            ),
        )?;
    }
    Ok(())
}

impl HostMounts {
    pub(in crate::engine) async fn create(
        request: &CreateRequest<'_>,
    ) -> Result<Self, RuntimeError> {
        let CreateRequest { engine, task, .. } = *request;
        let mounts = &request.container.mounts;
        let files = &request.launch.files;
        let mut result = Self::default();

        for mount in mounts {
            check_support(engine, mount)?;
            result.add(request, mount).await?;
        }

        // As in Docker, a mount hides a secret or a config with the same path.
        let is_mounted = |path: &Path| mounts.iter().any(|mount| cleaned(&mount.target) == path);
        for (index, file) in files.iter().enumerate() {
            if is_mounted(&file.path) {
                continue;
            }
            let source = MemoryLink::new(task.dir.path()).source(&MemoryDir::file_name(index));
            result.add_own_file(engine, &source, &file.path, true);
        }

        // Provide the generated /etc files, unless the service mounts its own.
        for name in EtcDir::FILES {
            let target = Path::new("/etc").join(name);
            let is_replaced = is_mounted(&target) || files.iter().any(|file| file.path == target);
            if !is_replaced {
                let source = EtcDir::new(task.dir.path()).path().join(name);
                let read_only = request.container.read_only;
                result.add_own_file(engine, &source, &target, read_only);
            }
        }
        Ok(result)
    }

    async fn add(
        &mut self,
        request: &CreateRequest<'_>,
        mount: &Mount,
    ) -> Result<(), RuntimeError> {
        let engine = request.engine;

        match mount.kind() {
            Some(MountKind::Bind) => {
                // The daemon recreates its socket on restart, which would break a bind mount of it.
                // The task gets the pause container's proxy socket instead.
                if request.api_sources.contains(&mount.source) {
                    let source = MemoryLink::new(request.task.dir.path()).source(API_SOCKET);
                    self.add_own_file(engine, &source, mount.target.as_ref(), mount.read_only);
                } else {
                    self.add_bind(mount).await?;
                }
            }
            Some(MountKind::Volume) => self.add_volume(request, mount).await?,
            Some(MountKind::Tmpfs) => self.add_tmpfs(engine, mount),
            Some(MountKind::Image) => {
                let mut translated = mount.clone();
                translated.type_name = "image".to_owned();
                self.mounts.push(translated);
            }
            None => options::mounts::check(mount)?,
        }
        Ok(())
    }

    async fn add_bind(&mut self, mount: &Mount) -> Result<(), RuntimeError> {
        // Create the source ourselves, because engines before API 1.42 ignore this option.
        let mut bind_options = mount.bind_options.clone();
        if let Some(options) = &mut bind_options
            && std::mem::take(&mut options.create_mountpoint)
        {
            // The path is user-supplied and may be on a slow network file system.
            let source = PathBuf::from(&mount.source);
            let created = blocking(move || {
                if source.exists() {
                    return Ok(());
                }
                fs::create_dir_all(source)
            });
            created
                .await
                .map_err(system_error("source of a bind mount"))?;
        }

        let mut mount = Mount::bind(&mount.source, &mount.target, mount.read_only);
        mount.bind_options = bind_options;
        self.mounts.push(mount);
        Ok(())
    }

    async fn add_volume(
        &mut self,
        request: &CreateRequest<'_>,
        mount: &Mount,
    ) -> Result<(), RuntimeError> {
        let engine = request.engine;
        let defaults = VolumeOptions::default();
        let options = mount.volume_options.as_ref().unwrap_or(&defaults);

        let name = if mount.source.is_empty() && engine.is_podman() {
            anonymous_volumes::name(&request.task.id, &mount.target)
        } else {
            mount.source.clone()
        };
        if !name.is_empty() {
            create_volume(engine, &name, options).await?;
        }

        if engine.is_podman() {
            let access = if mount.read_only { "ro" } else { "rw" };
            let copy = if options.no_copy { ",nocopy" } else { "" };
            let target = &mount.target;
            self.binds.push(format!("{name}:{target}:{access}{copy}"));
            return Ok(());
        }

        // Without the client's spelling, an empty `DriverConfig` is left out.
        let mut options = options.clone();
        options.rest = Rest::default();
        let mut translated = Mount::default();
        translated.type_name = "volume".to_owned();
        translated.source = name;
        translated.target = mount.target.clone();
        translated.read_only = mount.read_only;
        translated.volume_options = Some(options);
        self.mounts.push(translated);
        Ok(())
    }

    fn add_tmpfs(&mut self, engine: &Engine, mount: &Mount) {
        let defaults = TmpfsOptions::default();
        let options = mount.tmpfs_options.as_ref().unwrap_or(&defaults);

        // Docker's default is `noexec`.
        let exec = options.options.last().map(|option| option.join("="));
        let mut words = vec![exec.unwrap_or_else(|| "noexec".to_owned())];
        if mount.read_only {
            words.push("ro".to_owned());
        }
        if options.size_bytes != 0 {
            words.push(format!("size={}", options.size_bytes));
        }
        if options.mode != 0 {
            words.push(format!("mode={:o}", unix_mode(options.mode)));
        }

        // Unlike Docker, Podman would copy the image's files into the tmpfs.
        if engine.is_podman() {
            words.push("notmpcopyup".to_owned());
        }
        self.tmpfs.insert(mount.target.clone(), words.join(","));
    }

    /// Binds a file that the daemon has created for this task.
    fn add_own_file(&mut self, engine: &Engine, source: &Path, target: &Path, read_only: bool) {
        let source = source.to_string_lossy();
        let target = target.to_string_lossy();

        // `Binds` is colon-separated, so such a path has to go in `Mounts`.
        if source.contains(':') || target.contains(':') {
            return self.mounts.push(Mount::bind(&source, &target, read_only));
        }

        // `z` relabels the file so that SELinux lets containers read it. `exec` is needed because a
        // config may be a script, and Podman would inherit `noexec` from /run.
        let access = if read_only { "ro" } else { "rw" };
        let exec = if engine.is_podman() { ",exec" } else { "" };
        self.binds
            .push(format!("{source}:{target}:{access},z{exec}"));
    }
}

/// The names of the volumes that the engine lacks.
pub(in crate::engine) async fn missing_volumes(
    engine: &Engine,
    mounts: &[Mount],
) -> Result<Vec<String>, RuntimeError> {
    let mut names = Vec::new();
    for mount in mounts {
        if matches!(mount.kind(), Some(MountKind::Volume)) && !mount.source.is_empty() {
            let path = format!("/volumes/{}", mount.source);
            let found = engine.client.get(&path).find::<Volume>().await;
            if found.map_err(engine_error("inspect a volume"))?.is_none() {
                names.push(mount.source.clone());
            }
        }
    }
    Ok(names)
}

/// The paths of the anonymous volumes that the image adds, where the service mounts nothing else.
pub(in crate::engine) fn image_volumes(image: &Image, mounts: &[Mount]) -> Vec<String> {
    let targets: Vec<PathBuf> = mounts.iter().map(|mount| cleaned(&mount.target)).collect();
    image
        .config
        .volumes
        .keys()
        .map(|path| format!("/{}", path.trim_start_matches('/')))
        .filter(|path| !targets.contains(&cleaned(path)))
        .collect()
}

/// Creates a volume, or checks that an existing one matches. Docker would silently reuse a volume
/// with different options.
async fn create_volume(
    engine: &Engine,
    name: &str,
    options: &VolumeOptions,
) -> Result<(), RuntimeError> {
    let client = &engine.client;
    let wanted = &options.driver_config;
    let path = format!("/volumes/{name}");

    let existing = client.get(&path).find::<Volume>().await;
    if let Some(existing) = existing.map_err(engine_error("inspect a volume"))? {
        return check_volume(existing, name, wanted);
    }

    let body = Volume {
        name: name.to_owned(),
        driver: wanted.name.clone(),
        driver_opts: wanted.options.clone(),
        labels: options.labels.clone(),
        ..Volume::default()
    };
    let Err(error) = client.post("/volumes/create").json(&body).send().await else {
        return Ok(());
    };

    // Podman fails if another task created the volume in the meantime.
    match client.get(&path).parse::<Volume>().await {
        Ok(existing) => check_volume(existing, name, wanted),
        Err(_) => Err(engine_error("create a volume")(error)),
    }
}

/// Fails unless the service can use this existing volume.
fn check_volume(mut volume: Volume, name: &str, wanted: &Driver) -> Result<(), RuntimeError> {
    // Podman duplicates parts of the `o` option under its own keys.
    volume
        .options
        .retain(|key, _| wanted.options.contains_key(key) || !PODMAN_KEYS.contains(&key.as_str()));

    let options = &volume.options;
    if volume.suits(wanted)
        && !options.is_empty()
        && !wanted.options.is_empty()
        && wanted.options != *options
    {
        // Log only the keys, since any value could be a credential.
        tracing::warn!(
            volume = name,
            existing = ?options.keys(),
            specified = ?wanted.options.keys(),
            "the volume already exists with different options, which stay in effect"
        );
    }

    let wanted_driver = if wanted.name.is_empty() {
        &volume.driver
    } else {
        &wanted.name
    };

    // We cannot know who else needs the volume's data, so the message never suggests removing it.
    require(
        volume.suits(wanted),
        format!(
            "volume {name} exists on this node with {}, but the service specifies {}; \
                 specify the same driver and options to keep using its data, or use another name \
                 for a new volume",
            describe(&volume.driver, options),
            describe(wanted_driver, &wanted.options),
        ),
    )
}

const PODMAN_KEYS: [&str; 5] = ["UID", "GID", "SIZE", "INODES", "NOQUOTA"];

/// Formats a driver and its options, redacting the passwords that CIFS volumes have in `o`.
fn describe(driver: &str, options: &BTreeMap<String, String>) -> String {
    let mut text = format!("driver {driver}");
    for (key, value) in options {
        let option = format!("{key}={value}");
        let parts = option.split(',').map(|part| match part.split_once("pass") {
            Some((before, _)) => format!("{before}pass…"),
            None => part.to_owned(),
        });
        text += &format!(" {}", parts.collect::<Vec<_>>().join(","));
    }
    text
}

/// Converts Go's `FileMode` bits for setuid, setgid and sticky, while also accepting the Unix bits
/// that most clients send.
fn unix_mode(mode: u32) -> u32 {
    let mut unix = mode & 0o7777;
    for (go_bit, unix_bit) in [(1 << 23, 0o4000), (1 << 22, 0o2000), (1 << 20, 0o1000)] {
        if mode & go_bit != 0 {
            unix |= unix_bit;
        }
    }
    unix
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_options_of_local_volumes_must_agree() {
        let mut of_podman = size("5");
        of_podman.insert("SIZE".to_owned(), "5".to_owned());

        for (driver, options, wanted_driver, is_usable) in [
            ("local", Some(of_podman), "local", true),
            ("a/san:latest", None, "docker.io/a/san", true),
            ("san:latest", None, "san", true),
            ("san", Some(size("4")), "san", true),
            ("local", Some(size("5")), "", true),
            ("local", Some(size("4")), "local", false),
            ("local", None, "local", false),
            ("local", Some(size("5")), "san", false),
        ] {
            let mut wanted = Driver::default();
            wanted_driver.clone_into(&mut wanted.name);
            wanted.options = size("5");

            let existing = Volume {
                driver: driver.to_owned(),
                options: options.unwrap_or_default(),
                ..Volume::default()
            };
            let checked = check_volume(existing, "data", &wanted);
            assert_eq!(checked.is_ok(), is_usable, "{driver}: {checked:?}");
        }
    }

    fn size(value: &str) -> BTreeMap<String, String> {
        BTreeMap::from([("size".to_owned(), value.to_owned())])
    }
}
