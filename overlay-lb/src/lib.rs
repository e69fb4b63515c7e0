//! A layer-4 load balancer that chooses a backend for each flow and sticks to it as backends come
//! and go. It does no I/O, so it fits into a proxy, a packet forwarder or a controller.
//!
//! Start with [`Balancer`]. A proxy gives it each [`Backend`], and asks for a [`Verdict`] whenever
//! it accepts a connection:
//!
//! ```
//! use std::time::Duration;
//! use overlay_lb::{Backend, Balancer, Config, Flow, Policy, Verdict};
//!
//! let server = Backend::new("10.0.0.2:8080".parse()?);
//! let mut balancer = Balancer::new(Config::default(), 42);
//! balancer.set_service("web", &[], Policy::Maglev)?;
//! balancer.set_backend("web", 1, server)?;
//!
//! let now = Duration::ZERO; // the time since your program started
//! let client = "198.51.100.7:40000".parse()?;
//! let flow = Flow::tcp(client, "192.0.2.1:80".parse()?);
//! assert_eq!(balancer.open(now, "web", flow), Verdict::Forward(1));
//!
//! // A draining backend can be stopped once its connections are closed.
//! balancer.set_backend("web", 1, server.draining())?;
//! assert_eq!(balancer.flows_of("web", &1), 1);
//! balancer.close(now, flow, Duration::ZERO);
//! assert_eq!(balancer.flows_of("web", &1), 0);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! Use [`Balancer::pick`] for packets and datagrams, and [`Balancer::report`] for the results of
//! health checks. If the kernel tracks the flows for you, [`slots`] builds a standalone weighted
//! Maglev table.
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
