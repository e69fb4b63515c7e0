//! Tests as the author of an orchestrator writes them: with the standard harness, in one process, and with the
//! stable API only. That harness has no timeout, so each test brings its own.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

mod cluster;
mod guide;
mod store;

// Testing the example as a target of its own would keep Cargo from building its program, which other tests run.
#[path = "../../examples/orchestrator/tests.rs"]
mod orchestrator;
#[path = "../../examples/orchestrator/scheduler.rs"]
mod scheduler;
#[allow(dead_code, reason = "the rest of the example is not included")]
#[path = "../../examples/orchestrator/state.rs"]
mod state;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;
