//! The crate against the kernel, in network namespaces.
#![allow(
    clippy::cast_possible_truncation,
    clippy::disallowed_methods,
    clippy::disallowed_types,
    clippy::indexing_slicing,
    clippy::print_stdout,
    clippy::unwrap_used,
    clippy::wildcard_enum_match_arm,
    clippy::zombie_processes,
    unreachable_pub,
    reason = "tests"
)]

#[macro_use]
extern crate test_harness;

mod common;
mod conntrack;
mod firewall;
mod foreign_objects;
mod hosts;
mod keeper;
mod link_plan;
mod macvlan;
mod nft_packets;
mod nft_rulesets;
mod nft_tproxy;
mod notifications;
mod offload_kernel;
mod ordinary_user;
mod own_changes;
mod ownership;
mod process;
mod reconcile;
mod stale_objects;
mod user_encrypted;
mod user_plane;
mod user_support;
mod visit;
mod watch;

fn main() -> std::process::ExitCode {
    test_harness::main()
}
