//! A layer-4 load balancer that chooses a backend for each flow and sticks to it as backends come
//! and go. It does no I/O, so it fits into a proxy, a packet forwarder or a controller.
//!
//! ```text
//!   configuration ── set_service, set_backend ──▶ ┌──────────┐
//!   probes, failed connections ── report(now, ..) ▶ │ Balancer │
//!   clock ── handle_timeout(now) ───────────────▶ │          │ ── poll_timeout ▶ next deadline
//!   packets or connections ── pick(now, ..) ────▶ └──────────┘ ── Verdict: forward, reset, no backend
//! ```
//!
//! Start with [`Balancer`]. [`slots`] builds a standalone weighted Maglev table.
//!
//! The crate is `no_std` (with `alloc`), so `now` is passed as a `Duration` measured on a monotonic
//! clock from any starting point you choose.
//!
//! # Feature flags
//!
//! - `serde`: serialisation of frontends, backends, policies and endpoints.
//! - `swarm`: the `swarm` module, with Docker Swarm's virtual IPs, published ports and DNS.
#![no_std]
#![forbid(unsafe_code)]
#![cfg_attr(docsrs, feature(doc_cfg))]

#[cfg(test)]
#[macro_use]
extern crate test_harness;
#[cfg(test)]
use test_harness::main;

extern crate alloc;

mod backend;
mod balancer;
mod config;
mod flow;
mod flow_table;
mod frontend;
mod maglev;
mod protocol;
#[cfg(feature = "swarm")]
pub mod swarm;

pub use backend::{Backend, BackendState};
pub use balancer::{Balancer, ConfigureError, Health, Outcome, Stats, Verdict};
pub use config::{Config, Policy};
pub use flow::{Flow, FlowCounts};
pub use frontend::Frontend;
pub use maglev::slots;
pub use protocol::{Protocol, UnknownProtocol};

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
