//! A read-only web dashboard and Prometheus metrics for a swarm node.
//!
//! | module | provides |
//! |---|---|
//! | [`web`] | nodes, networks, links, findings and traces in a browser |
//! | [`metrics`] | `GET /metrics`, and a collector for a registry of your own |
//!
//! Both are axum routers that only read from the node. They open no sockets and run no background
//! tasks, so any server can mount them; `swarm-docker` does so for `swarm-bin`.
#![forbid(unsafe_code)]

mod clock;
pub mod metrics;
pub mod web;

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
