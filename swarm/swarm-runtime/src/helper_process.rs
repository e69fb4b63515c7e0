//! The processes that [`ProcessRuntime`](crate::ProcessRuntime) starts from the daemon's own
//! executable.

use std::{env, ffi::OsString, process};

use crate::{engine::pause_process, hello, init, process_exec, shim, task_dir::SHIM_COMMAND};

/// Runs one of the runtime's helpers and exits, if that is what this process was started for.
/// Otherwise returns immediately.
///
/// [`ProcessRuntime`](crate::ProcessRuntime) and [`EngineRuntime`](crate::EngineRuntime) re-execute
/// your binary for shims, init processes, health checks, pause containers and the built-in server,
/// so call this first thing in `main` if you use either.
pub fn run_helper_process() {
    let args: Vec<OsString> = env::args_os().skip(1).collect();
    let Some((command, rest)) = args.split_first() else {
        return;
    };

    let code = match command.to_str() {
        Some(pause_process::COMMAND) => pause_process::main(rest),
        Some(SHIM_COMMAND) => shim::main(rest),
        Some(init::COMMAND) => init::main(rest),
        Some(process_exec::COMMAND) => process_exec::main(rest),
        Some(hello::COMMAND) => hello::main(rest),
        _ => return,
    };
    process::exit(code);
}
