//! A daemon that stalls during a trace delays the probes, which must not be reported as a loss.

use test_harness::wait_until;

use super::{
    TIMEOUT, healthy_swarm,
    trace::{run, wait_for_client, wait_for_tasks},
};
use crate::common::User;

/// Starts a trace, waits for its first echo, and then pauses the daemon for a little longer than a flow's timeout.
const TRACE_WITH_A_STALL: &str = r#"
import os, signal, socket, subprocess, sys, time

program, manager, daemon = sys.argv[1], sys.argv[2], int(sys.argv[3])
probes = socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_TCP)
probes.settimeout(30)
trace = subprocess.Popen([program, "--host", manager, "trace", "app", "db:8080"])
while not probes.recv(2000).endswith(b" " * 32):
    pass

os.kill(daemon, signal.SIGSTOP)
time.sleep(1.7)
os.kill(daemon, signal.SIGCONT)
sys.exit(trace.wait())
"#;

#[test(variant, programs("docker", "nsenter", "curl", "/usr/bin/python3"))]
fn replies_that_wait_in_a_paused_daemon_are_late_but_not_lost() {
    // The packets of an encrypted network pass through the daemon, and a policy drops those that conntrack rejects.
    let cluster = healthy_swarm(User::current(), 1, 1);
    let create = "docker service create -d --network back --constraint";
    let services = format!(
        "docker network create -d overlay --opt encrypted back
        {create} node.role==manager --name app --label allow-from=none hello
        {create} node.role==worker --name db hello"
    );
    run(&cluster, 0, &services);
    wait_for_tasks(&cluster, "app db");
    wait_for_client(&cluster, "app", "db:8080");

    let program = cluster.session().program.to_str().unwrap();
    let manager = &cluster.nodes[0].docker_host;
    let daemon = cluster.nodes[1].daemon_pid.to_string();
    let python = ["/usr/bin/python3", "-c", TRACE_WITH_A_STALL];
    let command = [
        &["enter", "db", "--"],
        &python[..],
        &[program, manager, &daemon],
    ]
    .concat();

    // The pause can come too late to delay anything.
    let mut delayed = 0;
    wait_until("three traces were delayed", TIMEOUT, || {
        let steps = cluster.swarm_bin_args(1, &command).expect_success();
        delayed += usize::from(steps.contains("after the probe had timed out"));
        delayed == 3
    });
}
