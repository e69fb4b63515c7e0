//! Virtual hosts, links and clients for testing networked software.
//!
//! Each host is a network namespace owned by this process, with one interface, `eth1`. A switch
//! connects the hosts to each other but not to the real network. Root is not required.
//!
//! ```text
//!   ┌─ host a ─┐      ┌───── switch ─────┐      ┌─ host b ─┐
//!   │   eth1 ══╪══════╪═ port0    port1 ═╪══════╪═ eth1    │
//!   └──────────┘      └──────────────────┘      └──────────┘
//!                      delay, loss, disconnect: for each link
//! ```
//!
//! | type | content |
//! |---|---|
//! | [`Lab`] | the switch: adds, removes and disconnects hosts, and sets the quality of their links |
//! | [`Host`] | runs functions, threads and programs in its namespace |
//! | [`Guest`] | a namespace behind a TAP device, in place of a virtual machine |
//! | [`LinkQuality`] | delay, loss, and a rate limit with its queue |
//! | [`Process`] | a child process that is killed on drop |
//! | [`HttpClient`] | requests, one at a time or at a fixed rate, with their durations and errors |
//!
//! Everything is cleaned up on drop, or by the kernel if the process crashes or is killed.
#![forbid(unsafe_code)]

#[cfg(test)]
#[macro_use]
extern crate test_harness;
#[cfg(test)]
use test_harness::main;

mod error;
mod guest;
mod host;
mod http;
mod lab;
mod process;
mod relay;

pub use error::LabError;
pub use guest::{Guest, GuestSettings};
pub use host::Host;
pub use http::{HttpClient, Load, Outcome};
pub use lab::Lab;
pub use process::Process;
pub use relay::LinkQuality;

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
