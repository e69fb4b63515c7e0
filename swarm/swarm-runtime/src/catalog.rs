//! Resolves image names to programs of the host.

use std::{os::unix::fs::PermissionsExt, path::Path};

use crate::{
    hello,
    task_runtime::{LaunchSpec, RuntimeError},
};

/// The program of an image.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Program {
    /// Path of the executable; `/proc/self/exe` for the built-in program.
    pub path: String,
    /// Its arguments.
    pub args: Vec<String>,
}

/// The known images: a built-in HTTP program with the names that tutorials use, and
/// `host:///path/to/program` (or `host/path/to/program`) for any program of the host.
///
/// ```
/// use swarm_runtime::{Catalog, LaunchSpec};
///
/// fn launch(image: &str) -> LaunchSpec {
///     LaunchSpec { image: image.into(), ..LaunchSpec::default() }
/// }
///
/// assert!(Catalog.resolve(&launch("huyinghuan/helloworld:latest")).is_ok());
/// assert_eq!(Catalog.resolve(&launch("host:///bin/sh")).unwrap().path, "/bin/sh");
/// assert_eq!(Catalog.resolve(&launch("host/bin/sh:latest")).unwrap().path, "/bin/sh");
/// let refused = Catalog.resolve(&launch("nosuch/image:latest")).unwrap_err();
/// assert_eq!(refused.to_string(), "No such image: nosuch/image:latest");
/// ```
#[derive(Clone, Copy, Debug, Default)]
pub struct Catalog;

/// Names of the built-in HTTP program, without tag and digest.
const HELLO_IMAGES: [&str; 4] = [
    "huyinghuan/helloworld",
    "hello",
    "swarm/hello",
    "builtin/hello",
];

impl Catalog {
    /// The program of a task, with the command and the arguments of its service.
    ///
    /// # Errors
    /// [`RuntimeError::NoSuchImage`] for unknown names, [`RuntimeError::CannotRun`] if the host's
    /// program is missing.
    pub fn resolve(&self, launch: &LaunchSpec) -> Result<Program, RuntimeError> {
        let mut program = match host_path(&launch.image) {
            Some(path) => host_program(&path)?,
            None if HELLO_IMAGES.contains(&name_of(&launch.image)) => hello_program(launch),
            None => {
                return Err(RuntimeError::NoSuchImage {
                    image: launch.image.clone(),
                });
            }
        };

        if let Some((first, rest)) = launch.command.split_first() {
            program = Program {
                path: first.clone(),
                args: rest.to_vec(),
            };
        }
        program.args.extend(launch.args.iter().cloned());
        Ok(program)
    }
}

fn hello_program(launch: &LaunchSpec) -> Program {
    let args = vec![
        hello::COMMAND.to_owned(),
        launch.name.clone(),
        launch.node.clone(),
    ];
    Program {
        path: "/proc/self/exe".to_owned(),
        args,
    }
}

/// The name without digest and tag: `a/b:latest@sha256:…` is `a/b`.
fn name_of(image: &str) -> &str {
    let image = image.split('@').next().unwrap_or(image);

    // A colon before a slash belongs to the port of a registry.
    let name = match image.rsplit_once(':') {
        Some((name, tag)) if !tag.contains('/') => name,
        _ => image,
    };
    name.strip_prefix("docker.io/").unwrap_or(name)
}

/// The path in `host:///bin/sh`, or in `host/bin/sh` for compose files, which accept only valid
/// image names.
fn host_path(image: &str) -> Option<String> {
    if let Some(path) = image.strip_prefix("host://") {
        return Some(path.to_owned());
    }
    let path = image.strip_prefix("host/")?;
    Some(format!("/{path}"))
}

/// Whether the image is a program of the host.
pub(crate) fn is_host_program(image: &str) -> bool {
    host_path(image).is_some()
}

fn host_program(path: &str) -> Result<Program, RuntimeError> {
    // The CLI appends `:latest` to image names without a tag.
    let path = path.strip_suffix(":latest").unwrap_or(path);

    if !Path::new(path).is_absolute() {
        return Err(cannot_run(path, "the path after host:// must be absolute"));
    }

    let meta = std::fs::metadata(path).map_err(|error| cannot_run(path, error.to_string()))?;
    if !meta.is_file() || meta.permissions().mode() & 0o111 == 0 {
        return Err(cannot_run(path, "not an executable file"));
    }

    Ok(Program {
        path: path.to_owned(),
        args: Vec::new(),
    })
}

fn cannot_run(program: &str, reason: impl Into<String>) -> RuntimeError {
    RuntimeError::CannotRun {
        program: program.to_owned(),
        reason: reason.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_lose_tag_digest_and_default_registry_and_keep_a_port() {
        assert_eq!(
            name_of("huyinghuan/helloworld:latest"),
            "huyinghuan/helloworld"
        );
        assert_eq!(
            name_of("docker.io/huyinghuan/helloworld@sha256:00"),
            "huyinghuan/helloworld"
        );
        assert_eq!(name_of("localhost:5000/hello"), "localhost:5000/hello");
    }

    #[test]
    fn the_services_command_replaces_the_program_and_its_args_are_appended() {
        let launch = LaunchSpec {
            image: "host:///bin/sh".into(),
            command: vec!["/bin/echo".into(), "a".into()],
            args: vec!["b".into()],
            ..LaunchSpec::default()
        };
        let program = Catalog.resolve(&launch).unwrap();
        assert_eq!(
            (program.path.as_str(), program.args),
            ("/bin/echo", vec!["a".to_owned(), "b".to_owned()])
        );
    }
}
