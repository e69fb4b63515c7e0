//! Substitutes our socket in a create request, and hides that in the engine's responses.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use axum::http::StatusCode;
use serde_json::{Value, json};
use swarm_io::blocking;
use swarm_io::socket_paths::{cleaned, is_engine_socket, socket_id};

use crate::api::app::AppState;
use crate::api::app::sockets::{ContainerSockets, Original};
use crate::api::error::ApiError;
use crate::api::json::Fields as _;
use crate::engine::Engine;

/// Rewrites the mounts through which a new container would reach the engine's socket or the daemon's.
pub(crate) async fn substitute(
    app: &AppState,
    engine: &Engine,
    mut body: Value,
) -> Result<Value, ApiError> {
    // With remapped users, the engine cannot mount anything from our data directory.
    let status = app.node.raw().engine().unwrap_or_default();
    if status.incompatibility.is_some() && body.text("/HostConfig/UsernsMode") != "host" {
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
pub(crate) async fn is_bypassed_by(app: &AppState, engine: &Engine, details: &Value) -> bool {
    let host = Host::new(app, engine);
    let mounts = details.items("/Mounts").to_vec();
    blocking(move || {
        mounts
            .iter()
            .filter_map(Bind::parse)
            .any(|bind| host.original(bind.source).is_some() || host.socket_below(&bind).is_some())
    })
    .await
}

/// Shows the requested mounts in `inspect` output or a list entry, from which tools recreate containers.
pub(crate) fn restore(app: &AppState, container: &mut Value) {
    for place in ["/Mounts", BINDS, MOUNTS] {
        let Some(Value::Array(entries)) = container.pointer_mut(place) else {
            continue;
        };
        entries.retain_mut(|entry| {
            let requested = Bind::parse(entry).and_then(|bind| app.sockets.requested(bind.source));
            let Some(requested) = requested else {
                return true;
            };
            set_source(entry, &requested);
            !requested.is_empty()
        });
    }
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
}

impl<'a> Bind<'a> {
    fn parse(entry: &'a Value) -> Option<Self> {
        let bind = if let Some(text) = entry.as_str() {
            let (source, rest) = text.split_once(':')?;
            let (target, options) = rest.split_once(':').unwrap_or((rest, ""));
            Self {
                source,
                target,
                is_read_only: options.split(',').any(|option| option == "ro"),
                is_shared: options.contains("shared"),
                is_recursive: true,
            }
        } else if entry.text("/Type") == "bind" {
            Self {
                source: entry.text("/Source"),
                target: entry.text("/Target"),
                is_read_only: entry.is_set("/ReadOnly"),
                is_shared: entry.text("/BindOptions/Propagation").contains("shared"),
                is_recursive: !entry.is_set("/BindOptions/NonRecursive"),
            }
        } else {
            return None;
        };

        // Anything else is the name of a volume.
        bind.source.starts_with('/').then_some(bind)
    }
}

impl Host {
    fn new(app: &AppState, engine: &Engine) -> Self {
        Self {
            sockets: Arc::clone(&app.sockets),
            engine: engine.socket().to_owned(),
            is_podman: engine.is_podman(),
        }
    }

    fn rewrite(&self, body: &mut Value) -> io::Result<()> {
        let targets = targets(body);

        for place in [BINDS, MOUNTS] {
            let Some(Value::Array(entries)) = body.pointer_mut(place) else {
                continue;
            };

            let mut added = Vec::new();
            for entry in entries.iter_mut() {
                let Some(bind) = Bind::parse(entry) else {
                    continue;
                };
                if let Some(original) = self.original(bind.source) {
                    let source = self.source_for(original, bind.source)?;
                    set_source(entry, &source);
                } else if let Some(socket) = self.socket_below(&bind)
                    && !is_covered(&socket, &bind, &targets)
                {
                    let source = self.source_for(Original::Engine, "")?;
                    added.push(new_entry(
                        place,
                        &source,
                        &socket.to_string_lossy(),
                        bind.is_read_only,
                    ));
                }
            }
            entries.extend(added);
        }
        Ok(())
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

        is_engine_socket(source, &self.engine, self.is_podman).then_some(Original::Engine)
    }

    /// Where Docker's socket appears in a container that mounts a directory above it.
    fn socket_below(&self, bind: &Bind<'_>) -> Option<PathBuf> {
        // A mount below a shared one would propagate to the host, and hide the engine from us.
        if self.is_podman || bind.is_shared {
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
fn targets(body: &Value) -> Vec<PathBuf> {
    let binds = body
        .texts(BINDS)
        .map(|bind| bind.split(':').nth(1).unwrap_or(bind));
    let mounts = body.items(MOUNTS).iter().map(|mount| mount.text("/Target"));
    let others = body
        .entries("/HostConfig/Tmpfs")
        .chain(body.entries("/Volumes"));
    let all = binds
        .chain(mounts)
        .chain(others.map(|(target, _)| target.as_str()));
    all.map(cleaned).collect()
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

fn new_entry(place: &str, source: &str, target: &str, is_read_only: bool) -> Value {
    if place == MOUNTS {
        return json!({"Type": "bind", "Source": source, "Target": target, "ReadOnly": is_read_only});
    }
    let access = if is_read_only { "ro" } else { "rw" };
    format!("{source}:{target}:{access}").into()
}

fn set_source(entry: &mut Value, source: &str) {
    match entry.text("").split_once(':') {
        Some((_, rest)) => *entry = format!("{source}:{rest}").into(),
        None => entry.set(&["Source"], source),
    }
}

const BINDS: &str = "/HostConfig/Binds";
const MOUNTS: &str = "/HostConfig/Mounts";
