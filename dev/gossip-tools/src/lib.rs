//! The simulator of `overlay-gossip`, for the program `gossip-tools` and for this crate's tests.
#![forbid(unsafe_code)]

pub mod sim;
