//! The built-in image serves low ports without any privileges.

use std::fs;
use std::time::Duration;

use test_harness::wait_until;

use crate::common::{Cluster, User};

const TIMEOUT: Duration = Duration::from_secs(30);

#[test(slow, root, programs("docker", "nsenter", "curl"))]
fn hello_runs_as_nobody_without_capabilities() {
    hello_is_confined(User::Root, "65534");
}

/// The only user in the demo's user namespace is root, which is the ordinary user outside.
#[test(slow, programs("docker", "nsenter", "curl"))]
fn hello_has_no_capabilities_in_a_rootless_demo() {
    hello_is_confined(User::Ordinary, "0");
}

fn hello_is_confined(user: User, uid_in_task: &str) {
    let cluster = Cluster::start(user, 2);
    cluster
        .docker(0, "swarm init --advertise-addr eth1")
        .expect_success();

    // A task counts as running only after its health check has passed.
    let health_check = format!(
        "[ $(id -u) = {uid_in_task} ] && grep -q '^CapPrm:.0*$' /proc/self/status \
         && grep -q '^NoNewPrivs:.1' /proc/self/status"
    );
    for options in [
        "--name mesh -e PORT=80 -p 8080:80",
        "--name host -e PORT=81 --network host",
    ] {
        let line = format!("service create -d {options} --health-interval 200ms --health-cmd");
        let mut args = Vec::from_iter(line.split(' '));
        args.extend([health_check.as_str(), "hello"]);
        cluster.docker_args(0, &args).expect_success();
    }
    wait_until("both tasks are healthy", TIMEOUT, || {
        let states = cluster.docker(0, "service ps mesh host --format {{.CurrentState}}");
        states.stdout.matches("Running").count() == 2
    });

    for port in [8080, 81] {
        let url = format!("http://{}:{port}", cluster.nodes[0].addr);
        wait_until("hello responds", TIMEOUT, || {
            cluster
                .curl(cluster.client_pid, &url)
                .stdout
                .starts_with("hello from")
        });
    }

    let tasks = cluster.task_processes();
    assert_eq!(tasks.len(), 2);
    for pid in tasks {
        // Capabilities belong to threads. Those of the requests above may exit at any time.
        for thread in fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten() {
            if let Ok(status) = fs::read_to_string(thread.path().join("status")) {
                assert_unprivileged(&status);
            }
        }
    }
}

fn assert_unprivileged(status: &str) {
    let field = |name: &str| {
        let value = status.lines().find_map(|line| line.strip_prefix(name));
        Vec::from_iter(value.unwrap().split_whitespace())
    };

    assert!(!field("Uid:").contains(&"0"), "{status}");
    assert!(!field("Gid:").contains(&"0"), "{status}");
    assert_eq!(field("CapPrm:"), ["0000000000000000"]);
    assert_eq!(field("NoNewPrivs:"), ["1"]);
}
