//! The Engine API: its answers, and the `docker` command as its client.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::print_stdout,
    clippy::disallowed_methods,
    clippy::disallowed_types,
    unreachable_pub,
    clippy::wildcard_enum_match_arm,
    reason = "tests"
)]

#[macro_use]
extern crate test_harness;

mod api;
mod clients;
mod command_line;
mod containers;
mod nodes;
mod scenario;
mod shapes;
mod support;

fn main() -> std::process::ExitCode {
    swarm_node::runtime::run_helper_process();
    test_harness::forbid_background_panics();
    test_harness::set_kernel_check(swarm_node::check_kernel);
    test_harness::main()
}
