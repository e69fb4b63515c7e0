//! Shared parts of test clusters.
#![forbid(unsafe_code)]

pub mod timeline;
