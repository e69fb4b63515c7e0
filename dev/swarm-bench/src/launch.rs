//! Starts the supervisor of a benchmark, and prints its report.

use std::path::Path;
use std::process::ExitCode;

use nix::unistd::geteuid;
use swarm_client::out;
use swarm_client::system_error::Context as _;
use swarm_demo::sandbox::Sandbox;

use crate::daemon::EXECUTABLE_VAR;
use crate::error::BenchError;
use crate::process::own_program;
use crate::rows::build_kind;

/// Runs this command line again in a [`Sandbox`], which appends `--dir`.
///
/// # Errors
///
/// The benchmark did not start.
pub(crate) fn launch(swarm_bin: Option<&Path>) -> Result<ExitCode, BenchError> {
    if !geteuid().is_root() {
        return Err(BenchError::NotRoot);
    }

    let mut command = own_program();
    command.args(std::env::args_os().skip(1));
    if let Some(path) = swarm_bin {
        let path = path
            .canonicalize()
            .context("find the file of --swarm-bin")?;
        command.env(EXECUTABLE_VAR, path);
    }

    let sandbox = Sandbox::create("swarm-bench")?;
    let Some(mut supervisor) = sandbox.run(command)? else {
        return Ok(ExitCode::from(EXIT_INTERRUPTED));
    };
    if !supervisor.output.is_empty() {
        out::line(&supervisor.output);
    }
    let status = supervisor
        .process
        .wait()
        .context("wait for the supervisor")?;

    if build_kind() != "optimised" {
        out::stderr_line(
            "this build is not optimised for speed; for comparable results use --release",
        );
    }
    if !status.success() {
        return Ok(ExitCode::FAILURE);
    }
    Ok(ExitCode::SUCCESS)
}

/// 128 + SIGINT, as shells report it.
const EXIT_INTERRUPTED: u8 = 130;
