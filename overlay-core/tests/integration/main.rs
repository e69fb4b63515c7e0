//! The integration tests, in one binary so that they are linked once.
#![allow(
    clippy::cast_possible_truncation,
    clippy::disallowed_methods,
    clippy::disallowed_types,
    clippy::indexing_slicing,
    clippy::too_many_arguments,
    clippy::unwrap_used,
    unreachable_pub,
    reason = "tests"
)]

#[macro_use]
extern crate test_harness;

mod allocations;
mod driver;
mod frames;
mod fuzz;
mod hostile;
mod isolation;
#[cfg(target_os = "linux")]
mod kernel_peer;
mod offload;
mod rewrite;
mod seal;
mod support;
mod vtep;
mod wire;

fn main() -> std::process::ExitCode {
    test_harness::main()
}
