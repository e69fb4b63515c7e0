//! Hosts, links and clients for tests of network programs.
//!
//! Each host is a network namespace of this process with an interface `eth1`. A switch connects
//! them, without access to the real network. Ordinary users need no root privileges.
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
//! | [`LinkQuality`] | delay and loss |
//! | [`Process`] | a program that is killed when the value is dropped |
//! | [`HttpClient`] | requests, one at a time or at a fixed rate, with their durations and errors |
//!
//! Everything is removed when the values are dropped, and by the kernel when the process ends,
//! however it ends.
#![forbid(unsafe_code)]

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
