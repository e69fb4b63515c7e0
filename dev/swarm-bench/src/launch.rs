//! Starts the supervisor of a benchmark, and prints its report.

use std::ffi::OsString;
use std::process::ExitCode;

use nix::unistd::geteuid;
use swarm_client::out;
use swarm_client::system_error::Context as _;
use swarm_demo::sandbox::{Sandbox, Supervisor};

use crate::error::BenchError;
use crate::rows::build_kind;

/// Runs a benchmark: this program with the internal `subcommand` in a [`Sandbox`].
///
/// # Errors
///
/// The benchmark did not start.
pub(crate) fn launch(
    subcommand: &str,
    args: impl Iterator<Item = OsString>,
) -> Result<ExitCode, BenchError> {
    if !geteuid().is_root() {
        return Err(BenchError::NotRoot);
    }
    let sandbox = Sandbox::create("swarm-bench")?;
    let Some(Supervisor {
        mut process,
        output,
    }) = sandbox.run(subcommand, args)?
    else {
        return Ok(ExitCode::from(130));
    };
    if !output.is_empty() {
        out::line(output);
    }
    let status = process.wait().context("wait for the supervisor")?;
    if build_kind() != "optimised" {
        out::stderr_line(
            "this build is not optimised for speed; for comparable results: cargo build --profile dist -p swarm-bin",
        );
    }
    Ok(if status.success() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}
