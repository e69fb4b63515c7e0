//! Programs that tests run: installed ones, and the examples of the workspace.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::SystemTime;
use std::{env, fs};

use serde_json::Value;

use crate::outcome::{cannot_run, note_scenario};

/// Returns the path of an installed program, or ends the test with [`cannot_run`].
pub fn require_program(name: &str) -> PathBuf {
    note_scenario();

    let search_path = env::var_os("PATH").unwrap_or_default();
    env::split_paths(&search_path)
        .map(|dir| dir.join(name))
        .find(|path| path.is_file())
        .unwrap_or_else(|| cannot_run(format!("needs the program {name}")))
}

/// Ends the test with [`cannot_run`] unless it may create TUN and TAP devices.
pub fn require_tun() {
    let mut options = fs::File::options();
    if let Err(error) = options.read(true).write(true).open(TUN_DEVICE) {
        cannot_run(format!("needs {TUN_DEVICE}: {error}"));
    }
}

/// Returns a folder in which `dev/scripts/runtimes` has unpacked programs, such as `podman5`, or
/// ends the test with [`cannot_run`].
pub fn runtime_layer(name: &str) -> PathBuf {
    let layer = runtimes_dir().join(name);
    if !layer.join("ready").exists() {
        cannot_run(format!(
            "needs {}: run dev/scripts/runtimes and dev/scripts/images",
            layer.display()
        ));
    }
    layer
}

/// The same folder as in `dev/scripts/runtimes`.
fn runtimes_dir() -> PathBuf {
    if let Some(dir) = env::var_os("OVERLAY_RUNTIMES") {
        return dir.into();
    }

    let cache = match env::var_os("XDG_CACHE_HOME") {
        Some(dir) => PathBuf::from(dir),
        None => env::home_dir().unwrap_or_default().join(".cache"),
    };
    cache.join("overlay-runtimes")
}

/// Returns the path of an example of a package. Builds it if it is missing or older than its
/// sources, as after `cargo test --test NAME`.
///
/// # Panics
///
/// If the example cannot be built.
pub fn example(package: &str, name: &str) -> PathBuf {
    // Cargo is not asked first. It selects features for the packages on its command line, so it
    // would compile the dependencies again after `cargo test --workspace`.
    profile_dir()
        .map(|dir| dir.join("examples").join(name))
        .filter(|program| is_up_to_date(program))
        .unwrap_or_else(|| build_example(package, name))
}

/// `target/debug`, for a test below `target/debug/build`. `None` if the test has been copied elsewhere.
fn profile_dir() -> Option<PathBuf> {
    let test = env::current_exe().expect("the path of the test");
    let dir = test
        .ancestors()
        .find(|dir| dir.ends_with("build"))?
        .parent()?;

    // With `build.build-dir`, tests are not in the target directory.
    match (env::var_os("CARGO_TARGET_DIR"), dir.file_name()) {
        (Some(target), Some(profile)) => Some(Path::new(&target).join(profile)),
        _ => Some(dir.to_owned()),
    }
}

/// Compares a program with the sources that Cargo lists in its dep-info file.
fn is_up_to_date(program: &Path) -> bool {
    let Some(built) = modified(program) else {
        return false;
    };
    let rule = fs::read_to_string(program.with_extension("d")).unwrap_or_default();
    let Some((_, sources)) = rule.split_once(": ") else {
        return false;
    };

    sources
        .split_whitespace()
        .all(|source| modified(source.as_ref()).is_some_and(|changed| changed <= built))
}

fn modified(path: &Path) -> Option<SystemTime> {
    fs::metadata(path).ok()?.modified().ok()
}

fn build_example(package: &str, name: &str) -> PathBuf {
    // A test that was started by hand needs rustup's proxy, which selects the toolchain.
    let program = env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut cargo = Command::new(program);
    cargo
        .args(["build", "--package", package, "--example", name])
        .args(["--all-features", "--message-format=json-render-diagnostics"])
        .stderr(Stdio::inherit());

    // Cargo sets these for the test. Build scripts that read them run again if they change.
    for (variable, _) in env::vars_os() {
        let text = variable.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            cargo.env_remove(&variable);
        }
    }

    let output = cargo.output().expect("start cargo");
    assert!(output.status.success(), "cannot build the example {name}");

    // The example is built last.
    String::from_utf8_lossy(&output.stdout)
        .lines()
        .rev()
        .find_map(executable)
        .expect("cargo names the executable")
}

fn executable(cargo_message: &str) -> Option<PathBuf> {
    let message: Value = serde_json::from_str(cargo_message).ok()?;
    message.get("executable")?.as_str().map(PathBuf::from)
}

pub(crate) const TUN_DEVICE: &str = "/dev/net/tun";
