//! Join tokens, certificates, and connections to managers: which peers are accepted, and the errors
//! of the others.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::disallowed_methods,
    clippy::wildcard_enum_match_arm,
    missing_docs,
    unreachable_pub,
    reason = "tests"
)]

mod certificates;
mod connections;
mod enrollment;
mod frames;
mod support;
mod tokens;
