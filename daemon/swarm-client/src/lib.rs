//! The client commands of `swarm-bin`, along with the API client and output helpers that its other commands share.
//!
//! ```text
//!   arguments ─▶ cli ─▶ api::Client ── Engine API ──▶ daemon
//!                 └─▶ table, out ─▶ standard output
//! ```
#![forbid(unsafe_code)]

#[cfg(test)]
#[macro_use]
extern crate test_harness;
#[cfg(test)]
use test_harness::main;

pub mod api;
pub mod cli;
pub mod clock;
pub mod connection_args;
pub mod daemon_address;
pub mod encryption;
pub mod escape;
pub mod migrate;
pub mod out;
mod passphrase;
mod private_file;
pub mod prompt;
pub mod system_error;
pub mod table;

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
