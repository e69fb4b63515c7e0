//! A layer-4 load balancer without I/O: chooses a backend for each flow, and keeps it while
//! backends come and go.
//!
//! ```text
//!   configuration ── set_service, set_backend ──▶ ┌──────────┐ ── poll_change ─▶ Change: what a data plane must update
//!   probes, failed connections ── report(now, ..) ▶ │ Balancer │
//!   clock ── handle_timeout(now) ───────────────▶ │          │ ── poll_timeout ▶ next deadline
//!   packets or connections ── pick(now, ..) ────▶ └──────────┘ ── Verdict: forward, reset, no backend
//! ```
//!
//! | module | contents |
//! |---|---|
//! | the root | [`Balancer`]; [`DrainBarrier`], which decides when a backend may stop; [`slots`], a weighted Maglev table |
//! | [`swarm`] | virtual IPs, published ports and names of a Docker swarm |
//!
//! `now` is the time since any moment that the caller chooses, from a monotonic clock. The crate
//! needs `alloc`, but not `std`.
#![no_std]
#![forbid(unsafe_code)]
#![cfg_attr(docsrs, feature(doc_cfg))]

extern crate alloc;

mod backend;
mod balancer;
mod config;
mod drain;
mod flow;
mod flow_table;
mod frontend;
mod maglev;
mod protocol;
pub mod swarm;

pub use backend::{Backend, BackendState};
pub use balancer::{
    Balancer, Change, ConfigureError, Health, Outcome, SlotChanges, Stats, Verdict,
};
pub use config::{Config, Policy};
pub use drain::DrainBarrier;
pub use flow::{Flow, FlowCounts};
pub use frontend::Frontend;
pub use maglev::slots;
pub use protocol::{Protocol, UnknownProtocol};

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
