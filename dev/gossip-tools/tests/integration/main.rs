//! Simulated clusters of `overlay-gossip`, and the programs of this crate.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::disallowed_methods,
    clippy::print_stdout,
    clippy::wildcard_enum_match_arm,
    unreachable_pub,
    reason = "tests"
)]

#[macro_use]
extern crate test_harness;

mod agent;
mod bench;
mod chaos;
mod decode;
mod failures;
mod joining;
mod known_bugs;
mod tables;
mod world;

fn main() -> std::process::ExitCode {
    test_harness::main()
}
