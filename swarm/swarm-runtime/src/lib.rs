//! Runs the programs of tasks.
//!
//! ```text
//!   worker ── TaskRuntime ──▶ ProcessRuntime ── spawn ──▶ shim ── spawn ──▶ init ── exec ──▶ program
//!                              (this process)     own group      PID 1 of new PID, mount, UTS and
//!                                                 writes the log  IPC namespaces, in the task's netns
//! ```
//!
//! The shim keeps running when the daemon stops. A restarted daemon finds the task in its directory
//! and adopts it, without loss of output or exit code. For container images, implement
//! [`TaskRuntime`] with an OCI runtime.
#![forbid(unsafe_code)]

mod catalog;
mod functions;
mod hello;
mod init;
mod log;
mod process;
mod shim;
mod task_dir;
mod task_runtime;
mod user;

use std::{fs, path::Path};

pub use catalog::{Catalog, Program};
pub use functions::FunctionRuntime;
pub use log::{LogEntry, LogReader, Stream};
pub use process::ProcessRuntime;
pub use task_runtime::{AdoptedTask, LaunchSpec, RunningTask, RuntimeError, TaskExit, TaskRuntime};

/// Removes all files of the tasks that a node with this data directory has started, also those
/// outside of the directory.
///
/// For nodes whose processes were killed and that do not start again.
pub fn remove_task_files(data_dir: &Path) {
    for task in fs::read_dir(data_dir.join("tasks"))
        .into_iter()
        .flatten()
        .flatten()
    {
        let _ = task_dir::TaskDir::new(task.path()).remove();
    }
}

/// Runs the shim, the init process or a built-in program, if this process was started as one of
/// them. Otherwise it returns.
///
/// Call it first in `main` of a program that uses [`ProcessRuntime`].
pub fn run_helper_process() {
    let mut args = std::env::args_os().skip(1);
    let (Some(command), rest) = (args.next(), args.collect::<Vec<_>>()) else {
        return;
    };
    let code = match command.to_str() {
        Some(shim::COMMAND) => shim::main(&rest),
        Some(init::COMMAND) => init::main(&rest),
        Some(hello::COMMAND) => hello::main(&rest),
        _ => return,
    };
    std::process::exit(code);
}
