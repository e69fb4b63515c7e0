#![doc = include_str!("../README.md")]
#![forbid(unsafe_code)]

mod child;
mod corpus;
mod failure;
mod filters;
mod kernel;
#[cfg(target_os = "linux")]
mod linux;
mod outcome;
mod panics;
mod programs;
mod registry;
mod runner;
mod second_try;
mod times;
mod wait;

// For crates that are `no_std`.
#[doc(hidden)]
pub use std::process::Termination;

pub use corpus::replay_corpus;
#[doc(hidden)]
pub use inventory;
pub use kernel::{require_kernel, set_kernel_check};
pub use outcome::cannot_run;
pub use panics::{assert_no_panic, forbid_background_panics};
pub use programs::{example, require_program, require_tun, runtime_layer};
#[doc(hidden)]
pub use registry::Test;
pub use runner::main;
pub use test_harness_macros::test;
pub use wait::{scaled, wait_for, wait_until, wait_until_stable};
