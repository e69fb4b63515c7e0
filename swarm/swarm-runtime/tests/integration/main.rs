//! The integration tests of swarm-runtime.
#![allow(clippy::unwrap_used, clippy::disallowed_methods, reason = "tests")]

mod logs;
mod records;
