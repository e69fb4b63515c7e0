//! CNI and netavark plugins that attach containers to overlay networks, and the command that
//! installs them.
//!
//! ```text
//!   Podman 4, Nomad, containerd ──▶ cni ───────┐
//!                                              ├─▶ request ─▶ daemon ── /attachments ──▶ Node::attach
//!   Podman 5 ─────────────────────▶ netavark ──┘
//! ```
//!
//! The plugins just translate a runtime's request into an API call. The daemon configures the
//! kernel and holds all state, so a plugin can safely be killed at any time.
#![forbid(unsafe_code)]

#[cfg(test)]
#[macro_use]
extern crate test_harness;
#[cfg(test)]
use test_harness::main;

mod cni;
mod daemon;
mod error;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod input;
mod install;
mod netavark;
mod process;
mod request;

pub use install::{InstallArgs, InstallError, PluginsCommand, UninstallArgs};
pub use process::{PLUGIN_NAME, is_plugin, run};
