//! The integration tests of swarm-runtime.
#![allow(clippy::unwrap_used, clippy::disallowed_methods, reason = "tests")]

#[macro_use]
extern crate test_harness;
use test_harness::main;

mod logs;
mod records;
