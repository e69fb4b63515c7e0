//! The two ways in which tests and benchmarks start a node on a host of an [`overlay_lab::Lab`].
//!
//! | launcher | the node is | use it to |
//! |---|---|---|
//! | [`InProcessNode`] | a tokio runtime whose threads are in the host's network namespace | call the library and read its state |
//! | [`SubprocessNode`] | a program, with its own processes and files if [`Isolation`] says so | send signals, reboot, run engines, measure |
//!
//! A launcher owns the life of a node: its start, its crash, and the removal of its processes. What
//! a test asks of the node belongs to that test's crate, so this crate does not depend on
//! `swarm-node`. Tests that follow the handbook need neither launcher, because they run
//! `swarm-bin demo` as its readers do.
#![forbid(unsafe_code)]

mod in_process;
mod subprocess;
pub mod timeline;

pub use in_process::InProcessNode;
pub use subprocess::{Isolation, SubprocessNode};
