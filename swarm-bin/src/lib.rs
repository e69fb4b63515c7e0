//! The program `swarm-bin`: a daemon for the `docker` command, a client with the same commands, and
//! a demo.
//!
//! | command | purpose |
//! |---|---|
//! | `daemon` | runs one node and serves its Engine API |
//! | `swarm`, `node`, `network`, `service`, `info` | client commands, as in `docker` |
//! | `attachment` | connects network namespaces and TAP devices to networks |
//! | `plugins` | installs this program as the CNI and netavark plugin `overlay` |
//! | `trace` | follows a connection, and names the step at which it fails |
//! | `enter` | runs a program of the host in the network of a task |
//! | `ipam` | checks that no address is used twice, explains one address |
//! | `backup`, `restore` | saves and restores the state of the swarm |
//! | `migrate` | moves a swarm from Docker to this daemon, or back |
//! | `raft-log` | prints the Raft log of a stopped manager |
//! | `demo` | runs a whole swarm in namespaces on this computer |
//! | `doctor` | checks the swarm, or what this computer supports |
//!
//! The library only has [`run`], for programs that must contain the daemon, such as the
//! benchmarks, and [`command`] for the man pages. To embed a node, use `swarm-node` and `swarm-docker`.
#![forbid(unsafe_code)]

#[cfg(test)]
#[macro_use]
extern crate test_harness;
#[cfg(test)]
use test_harness::main;

mod args;
mod daemon;
mod enter;
mod error;
mod interrupt;
mod listeners;
mod logging;
mod migrate;
mod raft_log;
mod systemd;
mod web;

pub use args::{command, run};
