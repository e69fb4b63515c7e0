//! The integration tests of overlay-lb.
#![allow(
    clippy::cast_precision_loss,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::unwrap_used,
    unreachable_pub,
    reason = "tests"
)]

#[macro_use]
extern crate test_harness;
use test_harness::main;

mod access;
mod balancer;
mod bug_reports;
mod dns;
mod example;
mod fuzz;
mod fuzz_targets;
mod maglev;
mod model;
mod proxy;
mod service_policy;
mod simulation;
mod specification;
mod suspects;
mod view;
