//! The daemon under test: the `swarm-bin` that is linked into this program, or another executable.
//!
//! Nodes, daemons and tasks start as `/proc/self/exe COMMAND`, so this program must also understand
//! the commands of `swarm-bin` that they use.

use std::env;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, ExitCode};

use clap::CommandFactory;
use swarm_client::out;

/// The environment variable that passes `--swarm-bin` on to the processes of the nodes.
pub(crate) const EXECUTABLE_VAR: &str = "SWARM_BENCH_EXECUTABLE";

/// The name of a link through which `swarm-bin` is a CNI plugin.
pub(crate) const PLUGIN_NAME: &str = "overlay";

/// Whether the command line is one of `swarm-bin`, not of the benchmarks that `Cli` parses.
pub(crate) fn is_requested<Cli: CommandFactory>() -> bool {
    let program = PathBuf::from(env::args_os().next().unwrap_or_default());
    if program.ends_with(PLUGIN_NAME) {
        return true;
    }

    let Some(command) = env::args_os().nth(1) else {
        return false;
    };

    let is_option = command.as_encoded_bytes().starts_with(b"-");
    let is_ours = command == "help" || Cli::command().find_subcommand(&command).is_some();
    !is_option && !is_ours
}

/// Runs the command line as `swarm-bin`.
pub(crate) fn run() -> ExitCode {
    let Some(executable) = other_executable() else {
        return swarm_bin::run();
    };

    // `exec` keeps the PID, which the benchmarks use for signals and to read the CPU time.
    let error = Command::new(&executable)
        .args(env::args_os().skip(1))
        .exec();
    out::stderr_line(format_args!("cannot run {}: {error}", executable.display()));
    ExitCode::FAILURE
}

/// The executable of `--swarm-bin`, in the supervisor and its descendants.
pub(crate) fn other_executable() -> Option<PathBuf> {
    env::var_os(EXECUTABLE_VAR).map(PathBuf::from)
}
