//! Resolves built-in image names to executables on the host.

use std::{os::unix::fs::PermissionsExt, path::Path};

use swarm_state::spec::BuiltInImage;

use crate::{hello, launch::LaunchSpec, task_runtime::RuntimeError};

/// The command line that an image resolves to.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Program {
    /// Path of the executable; `/proc/self/exe` for the built-in program.
    pub path: String,
    /// The arguments, excluding the program name.
    pub args: Vec<String>,
}

/// The images that run without a container engine: a built-in HTTP server, under the names that
/// tutorials use, and `host:///path/to/program` (or `host/path/to/program`) for any executable on
/// the host.
///
/// ```
/// use swarm_runtime::{Catalog, LaunchSpec};
///
/// fn launch(image: &str) -> LaunchSpec {
///     let mut launch = LaunchSpec::default();
///     launch.image = image.into();
///     launch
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

impl Catalog {
    /// Resolves a task's image, command and arguments to a command line. This blocks while it
    /// checks that a host executable exists.
    ///
    /// # Errors
    /// [`RuntimeError::NoSuchImage`] for unknown names, [`RuntimeError::CannotRun`] if the host's
    /// program is missing.
    pub fn resolve(&self, launch: &LaunchSpec) -> Result<Program, RuntimeError> {
        let mut program = match BuiltInImage::parse(&launch.image) {
            Some(BuiltInImage::HostProgram { path }) => host_program(&path)?,
            Some(BuiltInImage::Hello | BuiltInImage::HelloWorld) => hello_program(launch),
            None => {
                return Err(RuntimeError::NoSuchImage {
                    image: launch.image.clone(),
                });
            }
        };

        // As in Docker, a command replaces the image's entrypoint, and the arguments are appended either way.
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
        launch.user.clone(),
    ];
    Program {
        path: "/proc/self/exe".to_owned(),
        args,
    }
}

/// Whether the task runs the built-in server, rather than overriding it with a command from the host.
pub(crate) fn runs_built_in_program(launch: &LaunchSpec) -> bool {
    let is_built_in_image = matches!(
        BuiltInImage::parse(&launch.image),
        Some(BuiltInImage::Hello | BuiltInImage::HelloWorld)
    );
    is_built_in_image && launch.command.is_empty()
}

fn host_program(path: &str) -> Result<Program, RuntimeError> {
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
