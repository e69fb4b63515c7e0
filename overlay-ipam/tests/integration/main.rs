//! The integration tests, in one binary so that they are linked once.
#![allow(
    clippy::cast_possible_truncation,
    clippy::disallowed_methods,
    clippy::indexing_slicing,
    clippy::unwrap_used,
    clippy::wildcard_enum_match_arm,
    reason = "tests"
)]

#[macro_use]
extern crate test_harness;
use test_harness::main;

mod behaviour;
mod churn;
mod model;
mod naive;
mod regressions;
mod replicas;
mod swarm_allocator;
mod swarm_bugs;
mod time;
