//! The data plane through its public API, on hosts in network namespaces, with real packets.
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    clippy::indexing_slicing,
    clippy::unwrap_used,
    reason = "tests"
)]

#[macro_use]
extern crate test_harness;

mod affinity;
mod attachments;
mod bad_input;
mod balancing;
mod churn;
mod cluster;
mod descriptions;
mod dns;
mod early_flows;
mod echo;
mod encrypted_mesh;
mod fast_path;
mod findings;
mod firewalls;
mod gro_port;
mod guests;
mod host;
mod host_access;
mod host_links;
mod host_settings;
mod inside_workloads;
mod isolation;
mod lazy_tunnels;
mod lifecycle;
mod limits;
mod mac_addresses;
mod multicast;
mod nat;
mod networks;
mod other_networks;
mod other_runtimes;
mod own_names;
mod path_mtu;
mod policies;
mod presence;
mod privileges;
mod programs;
mod published_ports;
mod repairs;
mod reply_routes;
mod restarts;
mod rule_budget;
mod samples;
mod saved_rules;
mod sender_offloads;
mod shared_namespaces;
mod shared_ports;
mod specification;
mod subnets;
mod taps;
mod tunnel_traffic;
mod uplinks;
mod upstreams;
mod user_space;
mod workloads;

use std::{
    fs::{self, Permissions},
    os::unix::{fs::PermissionsExt, process::CommandExt},
    process::{Command, ExitCode},
};

fn main() -> ExitCode {
    test_harness::set_kernel_check(overlay_dataplane::check_kernel);
    test_harness::main()
}

#[test(ordinary_user)]
fn this_kernel_accepts_everything_that_a_data_plane_programs() {
    assert_eq!(overlay_dataplane::check_kernel(), Ok(()));
}

#[test(namespaces)]
fn the_example_runs_as_an_ordinary_user() {
    // That user may have no access to the repository.
    let dir = tempfile::tempdir().unwrap();
    fs::set_permissions(&dir, Permissions::from_mode(0o755)).unwrap();
    let program = dir.path().join("three_hosts");
    fs::copy(
        test_harness::example("overlay-dataplane", "three_hosts"),
        &program,
    )
    .unwrap();

    // If an ordinary user runs the tests, their user namespace has no other user to become.
    let as_nobody = Command::new(&program)
        .uid(65_534)
        .gid(65_534)
        .current_dir("/")
        .output();
    let output = as_nobody
        .or_else(|_| Command::new(&program).output())
        .unwrap();
    assert!(output.status.success(), "{output:?}");

    let text = String::from_utf8(output.stdout).unwrap();
    let mut lines: Vec<&str> = text.lines().collect();
    assert!(
        lines.pop().unwrap().ends_with(" answers 192.0.2.99"),
        "{text}"
    );

    lines.sort_unstable();
    let expected = [
        "web is 10.0.1.100",
        "web-1 answers 10.0.1.11",
        "web-2 answers 10.0.1.11",
    ];
    assert_eq!(lines, expected);
}

#[test]
fn the_example_is_short() {
    assert!(
        include_str!("../../examples/three_hosts.rs")
            .lines()
            .count()
            <= 120
    );
}
