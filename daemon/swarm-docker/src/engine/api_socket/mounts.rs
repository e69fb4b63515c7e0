//! Substitutes our socket in a create request, and hides that in the engine's responses.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use axum::http::StatusCode;
use swarm_api::{ContainerConfig, ContainerDetails, HostConfig};
use swarm_io::blocking;
use swarm_io::socket_paths::{cleaned, is_engine_socket, socket_id};
use swarm_state::spec::Mount;

use crate::api::app::AppState;
use crate::api::app::sockets::{ContainerSockets, Original};
use crate::api::error::ApiError;
use crate::engine::Engine;
use crate::engine::mount_lists::MountLists;

/// Rewrites the mounts through which a new container would reach the engine's socket or the daemon's.
pub(crate) async fn substitute(
    app: &AppState,
    engine: &Engine,
    mut body: ContainerConfig,
) -> Result<ContainerConfig, ApiError> {
    // With remapped users, the engine cannot mount anything from our data directory.
    let status = app.node.raw().engine().unwrap_or_default();
    if status.incompatibility.is_some() && body.host_config.userns_mode != "host" {
        return Ok(body);
    }

    let host = Host::new(app, engine);
    let rewritten = blocking(move || host.rewrite(&mut body).map(|()| body)).await;
    rewritten.map_err(|error| {
        let text = format!(
            "cannot create the container's Docker socket: {error}; check that the daemon can write \
             to its data directory"
        );
        ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, text)
    })
}

/// Whether an existing container has a mount that [`substitute`] would act on.
pub(crate) async fn is_bypassed_by(
    app: &AppState,
    engine: &Engine,
    details: &ContainerDetails,
) -> bool {
    let host = Host::new(app, engine);
    let mounts = details.mounts.clone();
    blocking(move || {
        mounts
            .iter()
            .filter(|mount| mount.kind == "bind")
            .map(|mount| Bind::new(&mount.source, &mount.destination, ""))
            .any(|bind| host.original(bind.source).is_some() || host.socket_below(&bind).is_some())
    })
    .await
}

/// Shows the requested mounts in `inspect` output or a list entry, from which tools recreate containers.
pub(crate) fn restore(app: &AppState, mounts: &mut MountLists<'_>) {
    mounts.rewrite_sources(|source| match app.sockets.requested(source) {
        Some(requested) => (!requested.is_empty()).then_some(requested),
        None => Some(source.to_owned()),
    });
}

/// A bind mount in either of the API's notations.
struct Bind<'a> {
    source: &'a str,
    target: &'a str,
    is_read_only: bool,
    is_shared: bool,
    is_recursive: bool,
}

/// The sockets of this host. Its methods block.
struct Host {
    sockets: Arc<ContainerSockets>,
    engine: PathBuf,
    is_podman: bool,
    /// Whether authorization plugins guard the engine's socket. Ours would lead around them.
    is_guarded: bool,
}

impl<'a> Bind<'a> {
    fn new(source: &'a str, target: &'a str, options: &str) -> Self {
        Self {
            source,
            target,
            is_read_only: options.split(',').any(|option| option == "ro"),
            is_shared: options.contains("shared"),
            is_recursive: true,
        }
    }

    /// Reads an entry of `Binds`, unless its source is the name of a volume.
    fn parse(text: &'a str) -> Option<Self> {
        let (source, rest) = text.split_once(':')?;
        let (target, options) = rest.split_once(':').unwrap_or((rest, ""));
        source
            .starts_with('/')
            .then(|| Self::new(source, target, options))
    }

    fn of(mount: &'a Mount) -> Option<Self> {
        let options = mount.bind_options.clone().unwrap_or_default();
        let is_bind = mount.type_name == "bind" && mount.source.starts_with('/');
        is_bind.then(|| Self {
            is_read_only: mount.read_only,
            is_recursive: !options.non_recursive,
            ..Self::new(&mount.source, &mount.target, &options.propagation)
        })
    }
}

impl Host {
    fn new(app: &AppState, engine: &Engine) -> Self {
        Self {
            sockets: Arc::clone(&app.sockets),
            engine: engine.socket().to_owned(),
            is_podman: engine.is_podman(),
            is_guarded: engine.has_authorization_plugins(),
        }
    }

    fn rewrite(&self, body: &mut ContainerConfig) -> io::Result<()> {
        let targets = targets(body);
        let HostConfig { binds, mounts, .. } = &mut body.host_config;

        let mut added = Vec::new();
        for entry in binds.iter_mut() {
            let Some(bind) = Bind::parse(entry) else {
                continue;
            };
            if let Some(original) = self.original(bind.source) {
                let source = self.source_for(original, bind.source)?;
                entry.replace_range(..bind.source.len(), &source);
            } else if let Some(cover) = self.cover_for(&bind, &targets)? {
                let access = if cover.read_only { "ro" } else { "rw" };
                added.push(format!("{}:{}:{access}", cover.source, cover.target));
            }
        }
        binds.extend(added);

        let mut added = Vec::new();
        for mount in mounts.iter_mut() {
            let Some(bind) = Bind::of(mount) else {
                continue;
            };
            match self.original(bind.source) {
                Some(original) => mount.source = self.source_for(original, bind.source)?,
                None => added.extend(self.cover_for(&bind, &targets)?),
            }
        }
        mounts.extend(added);
        Ok(())
    }

    /// The mount that puts our socket over Docker's, if `bind` would bring that along.
    fn cover_for(&self, bind: &Bind<'_>, targets: &[PathBuf]) -> io::Result<Option<Mount>> {
        match self.socket_below(bind) {
            Some(socket) if !is_covered(&socket, bind, targets) => {
                let source = self.source_for(Original::Engine, "")?;
                let target = socket.to_string_lossy();
                Ok(Some(Mount::bind(&source, &target, bind.is_read_only)))
            }
            Some(_) | None => Ok(None),
        }
    }

    fn source_for(&self, original: Original, requested: &str) -> io::Result<String> {
        self.sockets.open(Some(&self.engine))?;
        match self.sockets.source_for(original, requested) {
            // The requested path is too long for a file name, so `inspect` shows an equivalent one.
            Err(error) if error.kind() == io::ErrorKind::InvalidFilename => {
                let resolved = fs::canonicalize(cleaned(requested))?;
                self.sockets
                    .source_for(original, &resolved.to_string_lossy())
            }
            result => result,
        }
    }

    /// Compares inodes, so that no symlink or spelling makes a difference.
    fn original(&self, source: &str) -> Option<Original> {
        let of_daemon = &self.sockets.of_daemon;
        if let Some(socket) = socket_id(&cleaned(source))
            && of_daemon.iter().any(|own| socket_id(own) == Some(socket))
        {
            return Some(Original::Daemon);
        }

        (!self.is_guarded && is_engine_socket(source, &self.engine, self.is_podman))
            .then_some(Original::Engine)
    }

    /// Where Docker's socket appears in a container that mounts a directory above it.
    fn socket_below(&self, bind: &Bind<'_>) -> Option<PathBuf> {
        // A mount below a shared one would propagate to the host, and hide the engine from us.
        if self.is_podman || self.is_guarded || bind.is_shared {
            return None;
        }

        let dir = fs::canonicalize(cleaned(bind.source)).ok()?;
        let socket = fs::canonicalize(&self.engine).ok()?;
        let rest = socket.strip_prefix(&dir).ok()?;

        let (device, _) = socket_id(&socket)?;
        let is_included = bind.is_recursive || fs::metadata(&dir).ok()?.dev() == device;
        is_included.then(|| cleaned(bind.target).join(rest))
    }
}

/// The targets of all mounts in a request, of whatever type.
fn targets(body: &ContainerConfig) -> Vec<PathBuf> {
    let host = &body.host_config;
    let binds = host
        .binds
        .iter()
        .map(|bind| bind.split(':').nth(1).unwrap_or(bind));
    let mounts = host.mounts.iter().map(|mount| &mount.target);
    let others = mounts.chain(host.tmpfs.keys()).chain(body.volumes.keys());
    binds
        .chain(others.map(String::as_str))
        .map(cleaned)
        .collect()
}

/// Whether another mount hides the socket that `bind` brings along, which is a way to withhold it.
fn is_covered(socket: &Path, bind: &Bind<'_>, targets: &[PathBuf]) -> bool {
    let socket = without_var_run(socket);
    let dir = without_var_run(&cleaned(bind.target));
    targets
        .iter()
        .map(|target| without_var_run(target))
        .any(|target| socket.starts_with(&target) && !dir.starts_with(&target))
}

/// Resolves the symlink from `var/run` to `run`, which hosts and most images have.
fn without_var_run(path: &Path) -> PathBuf {
    format!("{}/", path.display())
        .replace("/var/run/", "/run/")
        .into()
}
