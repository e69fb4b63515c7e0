//! The integration tests of overlay-raft.
#![allow(
    clippy::cast_possible_truncation,
    clippy::indexing_slicing,
    clippy::unwrap_used,
    unreachable_pub,
    reason = "tests"
)]
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the tests read the clock and open sockets"
)]

#[macro_use]
extern crate test_harness;
use test_harness::main;

mod driver;
mod fuzz;
mod half_failed;
mod heartbeats;
mod hostile;
mod pair;
mod rollback;
mod sim;
mod slow_links;
mod stale_read;
mod start;
mod tcp;
