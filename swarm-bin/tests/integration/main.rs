//! The program as its users run it: demos in namespaces, controlled by `docker` and `swarm-bin`.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::print_stdout,
    clippy::disallowed_methods,
    clippy::disallowed_types,
    unreachable_pub,
    reason = "tests"
)]

#[macro_use]
extern crate test_harness;

/// Makes a test for each engine from functions that take its layer.
/// A name may be followed by one more requirement of the harness, as in `name(alone)`.
macro_rules! with_each_engine {
    ($($test:ident $(($need:ident))?),* $(,)?) => {$(
        mod $test {
            #[test(slow, root $(, $need)?)]
            fn docker() {
                super::$test("docker");
            }

            #[test(slow, root $(, $need)?)]
            #[ignore = "a repetition on another engine: dev/scripts/engines runs it"]
            fn podman4() {
                super::$test("podman4");
            }

            #[test(slow, root $(, $need)?)]
            #[ignore = "a repetition on another engine: dev/scripts/engines runs it"]
            fn podman5() {
                super::$test("podman5");
            }
        }
    )*};
}

mod addresses;
mod booted;
mod both_clients;
mod commands;
mod common;
mod demo;
mod diagnosis;
mod differential;
mod documented;
mod encrypted_ingress;
mod engine;
mod engine_info;
mod failures;
mod findings;
mod foreign_demos;
mod gro_port;
mod handbook;
mod handovers;
mod hello_privileges;
mod hostile_text;
mod key_prompts;
mod logs;
mod machine;
mod metrics;
mod migration;
mod one_socket;
mod overload;
mod package;
mod plugins;
mod policies;
mod policy_status;
mod readme;
mod readme_example;
mod recovery;
mod rejoining;
mod remote;
mod role_changes;
mod runtimes;
mod stacks;
mod system_service;
mod task_records;
mod tour;
mod tutorial;
mod upgrade;
mod versions;
mod web;

fn main() -> std::process::ExitCode {
    test_harness::set_kernel_check(swarm_node::check_kernel);
    test_harness::main()
}
