//! The integration tests of swarm-runtime.
#![allow(clippy::unwrap_used, clippy::disallowed_methods, reason = "tests")]

#[macro_use]
extern crate test_harness;

mod hello;
mod logs;
mod records;

fn main() -> std::process::ExitCode {
    swarm_runtime::run_helper_process();
    test_harness::main()
}
