//! The simulator of `overlay-gossip`, for the program `gossip-tools` and for this crate's tests.
#![forbid(unsafe_code)]

#[cfg(test)]
#[macro_use]
extern crate test_harness;
#[cfg(test)]
use test_harness::main;

pub mod sim;
