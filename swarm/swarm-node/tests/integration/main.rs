//! Whole clusters in network namespaces, with real daemons, packets and crashes; and the security of
//! connections between nodes. A failed scenario prints the log events of all nodes.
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

mod addresses;
mod attachments;
mod backups;
mod certificates;
mod client;
mod cluster;
mod connections;
mod data_planes;
mod embedding;
mod examples;
mod failures;
mod firewalls;
mod heap;
mod hosts;
mod identity;
mod ipv6;
mod large_transfers;
mod liveness;
mod no_runtime;
mod orchestrator;
mod own_runtime;
mod recovery;
mod restarts;
mod security;
mod services;
mod specification;
mod specs;
mod task_options;
mod unfit_hosts;

fn main() -> std::process::ExitCode {
    swarm_node::runtime::run_helper_process();
    test_harness::forbid_background_panics();
    test_harness::set_kernel_check(swarm_node::check_kernel);
    test_harness::main()
}
