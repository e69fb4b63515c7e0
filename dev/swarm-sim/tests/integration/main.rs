//! The integration tests of swarm-sim.
#![allow(
    clippy::indexing_slicing,
    clippy::print_stdout,
    clippy::unwrap_used,
    reason = "tests"
)]
#![allow(clippy::disallowed_methods, reason = "the origin of virtual time")]

#[macro_use]
extern crate test_harness;

mod attachments;
mod common;
mod daemons;
mod fixed_addresses;
mod handovers;
mod identity;
mod large;
mod linearizability;
mod liveness;
mod manager_faults;
mod mutations;
mod random_faults;
mod replay;
mod roles;
mod scenarios;
mod slow_links;
mod withdrawn_records;

fn main() -> std::process::ExitCode {
    test_harness::main()
}
