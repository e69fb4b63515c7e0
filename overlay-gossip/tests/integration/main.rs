//! The tests of `overlay-gossip` that need no simulator. The others are in `dev/gossip-tools`.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::cast_possible_truncation,
    clippy::disallowed_methods,
    clippy::disallowed_types,
    clippy::print_stdout,
    clippy::wildcard_enum_match_arm,
    unreachable_pub,
    reason = "tests"
)]

#[macro_use]
extern crate test_harness;

mod allocations;
mod allocator;
mod driver;
mod fuzz;
mod interop;
mod limits;
mod serde;
mod serf;
#[path = "../vectors/mod.rs"]
mod vectors;
mod wire;

fn main() -> std::process::ExitCode {
    test_harness::main()
}
