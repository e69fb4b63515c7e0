//! Creates and removes our symlinks and configuration files, without ever touching anyone else's.

use std::io::{self, Read as _};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::{env, fs};

use serde_json::Value;

use super::InstallError;
use crate::PLUGIN_NAME;

/// What happened to a file.
#[derive(Clone, Debug)]
pub(super) struct Change {
    pub(super) action: Action,
    pub(super) path: PathBuf,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Action {
    Created,
    Updated,
    Unchanged,
    /// The user has their own configuration for this network and plugin, which we leave alone.
    Kept,
    /// A file that we did not create is in the way.
    Conflict,
    Removed,
}

impl Action {
    pub(super) const fn as_str(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Updated => "updated",
            Self::Unchanged => "unchanged",
            Self::Kept => "kept",
            Self::Conflict => "conflict",
            Self::Removed => "removed",
        }
    }

    fn at(self, path: &Path) -> Change {
        Change {
            action: self,
            path: path.to_owned(),
        }
    }
}

/// Makes `path` a symlink to this binary.
pub(super) fn link(path: &Path) -> Result<Change, InstallError> {
    let program = env::current_exe().map_err(at("/proc/self/exe".as_ref()))?;
    let action = if !exists(path) {
        Action::Created
    } else if fs::read_link(path).is_ok_and(|target| target == program) {
        return Ok(Action::Unchanged.at(path));
    } else if is_own_link(path) {
        Action::Updated
    } else {
        return Ok(Action::Conflict.at(path));
    };

    replace(path, |draft| symlink(&program, draft))?;
    Ok(action.at(path))
}

/// Whether `path` links to this binary or to another copy of `swarm-bin`.
pub(super) fn is_own_link(path: &Path) -> bool {
    let program = env::current_exe().unwrap_or_default();
    fs::read_link(path).is_ok_and(|target| target == program || target.ends_with("swarm-bin"))
}

/// Writes a network's configuration, unless someone else's file already uses its path or network
/// name.
pub(super) fn write_config(path: &Path, config: &Value) -> Result<Change, InstallError> {
    for other in configs(path.parent().unwrap_or(path))? {
        let content = read(&other);
        let has_same_name = content.get("name") == config.get("name");
        // Our own file may be overwritten, so it is not in the way.
        if other == path && is_marked(&content) {
            continue;
        }
        if has_same_name && uses_plugin(&content) {
            return Ok(Action::Kept.at(&other));
        }
        if has_same_name || other == path {
            return Ok(Action::Conflict.at(&other));
        }
    }

    let action = if !exists(path) {
        Action::Created
    } else if read(path) == *config {
        return Ok(Action::Unchanged.at(path));
    } else {
        Action::Updated
    };

    // Without the fsync, a power cut could leave an empty file, which we would not recognise as ours.
    replace(path, |draft| {
        fs::write(draft, format!("{config:#}\n"))?;
        fs::File::open(draft)?.sync_all()
    })?;
    Ok(action.at(path))
}

/// The files in a directory that [`write_config`] has written.
pub(super) fn own_configs(directory: &Path) -> Result<Vec<PathBuf>, InstallError> {
    let mut paths = configs(directory)?;
    paths.retain(|path| is_marked(&read(path)));
    Ok(paths)
}

pub(super) fn remove(path: &Path) -> Result<Change, InstallError> {
    fs::remove_file(path).map_err(at(path))?;
    Ok(Action::Removed.at(path))
}

/// The files in a directory that runtimes read, in the order of their names.
fn configs(directory: &Path) -> Result<Vec<PathBuf>, InstallError> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(at(directory))?,
    };

    let mut paths = Vec::new();
    for entry in entries {
        let path = entry.map_err(at(directory))?.path();
        let extension = path.extension().and_then(|text| text.to_str());
        if matches!(extension, Some("conf" | "conflist" | "json")) {
            paths.push(path);
        }
    }
    paths.sort();
    Ok(paths)
}

/// Reads a JSON file, returning `Null` on any error.
fn read(path: &Path) -> Value {
    let mut content = Vec::new();
    let result = fs::File::open(path).and_then(|file| file.take(1 << 20).read_to_end(&mut content));
    let value = result
        .ok()
        .and_then(|_| serde_json::from_slice(&content).ok());
    value.unwrap_or_default()
}

fn is_marked(config: &Value) -> bool {
    let labels = config.get("labels").unwrap_or(config);
    labels.get(MARK_KEY).is_some_and(|mark| mark == MARK_VALUE)
}

fn uses_plugin(config: &Value) -> bool {
    let chained = config.get("plugins").and_then(Value::as_array);
    let types = chained
        .into_iter()
        .flatten()
        .chain([config])
        .filter_map(|plugin| plugin.get("type"));
    types
        .chain(config.get("driver"))
        .any(|name| name == PLUGIN_NAME)
}

/// Like [`Path::exists`], but also true for a dangling symlink.
fn exists(path: &Path) -> bool {
    path.symlink_metadata().is_ok()
}

/// Replaces a file atomically by renaming a temporary one, because a runtime may read it at any
/// time.
fn replace(path: &Path, create: impl FnOnce(&Path) -> io::Result<()>) -> Result<(), InstallError> {
    let directory = path.parent().unwrap_or(path);
    fs::create_dir_all(directory).map_err(at(directory))?;

    let draft = directory.join(format!(".swarm-bin-{}.draft", std::process::id()));
    let result = create(&draft).and_then(|()| fs::rename(&draft, path));
    if result.is_err() {
        let _ = fs::remove_file(&draft);
    }
    result.map_err(at(path))?;

    let synced = fs::File::open(directory).and_then(|directory| directory.sync_all());
    synced.map_err(at(directory))
}

fn at(path: &Path) -> impl FnOnce(io::Error) -> InstallError {
    move |source| InstallError::File {
        path: path.to_owned(),
        source,
    }
}

/// The key or label that marks a file as ours to replace or remove.
pub(super) const MARK_KEY: &str = "managed-by";
pub(super) const MARK_VALUE: &str = "swarm-bin plugins install";
