//! Runs the tasks of a swarm node.
//!
//! The node's worker creates a network namespace for each task. A [`TaskRuntime`] starts the task in
//! it, stops it, and provides its output.
//!
//! | runtime | a task is | survives the daemon | logs |
//! |---|---|---|---|
//! | [`EngineRuntime`] | a Docker or Podman container; built-in images run as below | yes | yes |
//! | [`ProcessRuntime`] | an executable on the host (see [`Catalog`]) | yes | yes |
//! | [`FunctionRuntime`] | an async function in this process | no | no |
//! | your own | anything that can use a network namespace | [`TaskRuntime::adopt`] | [`LogReader`] |
//!
//! `ProcessRuntime` re-executes the daemon's binary twice per task (see [`run_helper_process`]):
//!
//! ```text
//!   daemon ── spawn ──▶ shim ── spawn ──▶ init ── exec ──▶ program
//!                    writes the log     PID 1 of new PID, mount, UTS and IPC
//!                    and the exit code  namespaces, in the task's network namespace
//! ```
//!
//! The shim keeps running when the daemon stops, so a restarted daemon can adopt the task without
//! losing its output or exit code.
#![forbid(unsafe_code)]

#[cfg(test)]
#[macro_use]
extern crate test_harness;
#[cfg(test)]
use test_harness::main;

mod catalog;
mod cleanup;
mod engine;
mod etc;
mod functions;
mod hello;
mod helper_process;
mod init;
mod launch;
mod log_file;
mod logs;
mod memory_files;
mod name_defaults;
mod process;
mod process_exec;
mod procfs;
mod shim;
pub mod spec;
mod status;
mod task_dir;
mod task_runtime;
mod user;

pub use catalog::{Catalog, Program};
pub use cleanup::remove_task_files;
pub use engine::{
    EngineChoice, EngineChoiceError, EngineConfig, EngineRuntime, EtcDir, HeldNamespace,
    InitialNetwork, check_spec, network_holder_name, remove_default_route, requested_mount_source,
    restore_forwarding,
};
pub use functions::FunctionRuntime;
#[doc(no_inline)]
pub use futures_util::{future::BoxFuture, stream};
pub use helper_process::run_helper_process;
pub use launch::{LaunchSpec, NetworkDefinition, TaskFile};
pub use logs::{LogEntry, LogOptions, LogReader, Stream};
pub use name_defaults::NameDefaults;
pub use overlay_linux::{netns::NetNs, resolv_conf::DnsServer};
pub use process::{ProcessRuntime, container_id as process_container_id};
pub use status::EngineStatus;
pub use swarm_state::object::ExitCause;
pub use task_runtime::{
    AdoptedTask, ExecOutput, ImageHold, PreparedTask, RunningTask, RuntimeError, TaskExit,
    TaskNamespace, TaskRuntime,
};

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
