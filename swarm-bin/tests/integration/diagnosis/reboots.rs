//! Failures that a node has caused are not blamed on the application.

use std::{fs, path::Path};

use test_harness::wait_until;

use super::{TIMEOUT, findings};
use crate::common::{Cluster, User, is_running, kill_process};

#[test(slow, programs("docker", "nsenter", "curl"))]
fn reboots_are_not_reported_as_a_crash_loop() {
    let cluster = Cluster::start(User::current(), 2);
    cluster.create_swarm("worker");
    for options in [
        "steady --restart-delay 100ms",
        "limited --restart-delay 100ms --restart-max-attempts 1",
    ] {
        let create =
            format!("service create --constraint node.role==worker --name {options} hello");
        cluster.docker(0, &create).expect_success();
    }

    let mut daemon_pid = cluster.nodes[1].daemon_pid;
    let mut daemons = Vec::new();
    for reboots in 1..=2 {
        // The next daemon finds neither the processes of its tasks nor their exit codes.
        let tasks = cluster.task_processes();
        for pid in [daemon_pid].into_iter().chain(tasks) {
            kill_process(pid);
            wait_until("the process exits", TIMEOUT, || !is_running(pid));
        }
        let records = Path::new(&cluster.data_dir(1)).join("tasks");
        fs::rename(&records, records.with_extension(reboots.to_string())).unwrap();

        let daemon = cluster.start_daemon(1);
        for service in ["steady", "limited"] {
            let list = format!("service ps {service} --format {STATE_AND_ERROR}");
            wait_until("the task is replaced", TIMEOUT, || {
                let tasks = cluster.docker(0, &list).stdout;
                tasks.matches("the node restarted").count() == reboots && tasks.contains("Running")
            });
        }
        daemon_pid = daemon.program_pid();
        daemons.push(daemon);
    }

    for finding in findings(&cluster) {
        assert!(!finding.problem.contains("replicas"), "{finding:?}");
    }
}

const STATE_AND_ERROR: &str = "{{.CurrentState}}:{{.Error}}";
