//! The functions of the fuzz targets. They are a part of the tests of overlay-lb.

#[path = "../../tests/integration/fuzz_targets.rs"]
mod targets;

pub use targets::{balancer, query};
