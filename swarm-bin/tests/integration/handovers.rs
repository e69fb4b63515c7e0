//! Commands do what they say: replacing tasks costs no request, and nothing is dropped silently.

use std::time::Duration;

use test_harness::wait_until;

use crate::common::{Cluster, User, failed_requests, kill_process};

#[test(slow, root, programs("docker", "nsenter", "curl", "python3"))]
fn a_program_that_listens_late_is_updated_scaled_and_moved_without_a_failed_request() {
    let cluster = Cluster::start(User::Root, 2);
    cluster.create_swarm("worker");
    let create = "service create -q --name web -p 8080:8080 --update-order start-first \
        --update-monitor 1s host:///usr/bin/python3 -c";
    let mut args: Vec<&str> = create.split_whitespace().collect();
    args.push(LATE_SERVER);
    cluster.docker_args(0, &args).expect_success();
    cluster.wait_until_served();

    let requests = cluster.start_requests(&[0, 1]);
    cluster
        .docker(0, "service update -q --force web")
        .expect_success();

    let running = "service ps web -f desired-state=running --format {{.Node}}";
    let nodes = || cluster.docker(0, running).expect_success();
    wait_until("the old task stops", TIMEOUT, || {
        nodes().lines().count() == 1
    });
    let node = nodes();
    cluster
        .docker(
            0,
            &format!("node update --availability drain {}", node.trim()),
        )
        .expect_success();
    wait_until("the task has moved", TIMEOUT, || !nodes().contains(&node));

    cluster.swarm_bin(0, "service scale web=2").expect_success();

    let requests = requests.finish();
    let failed = failed_requests(&requests, 0, u64::MAX);
    assert!(failed.is_empty(), "{failed:?}");
}

#[test(slow, programs("docker", "nsenter"))]
fn ignored_options_and_missing_logs_are_errors() {
    let cluster = Cluster::start(User::current(), 2);
    cluster.create_swarm("worker");
    for (command, reason) in [
        (
            "network create -d overlay -o encrypt n",
            "no option encrypt",
        ),
        ("network create -d overlay --ipam-opt a=b n", "--ipam-opt"),
        ("secret create --driver vault password", "no secret plugins"),
    ] {
        let error = cluster.docker(0, command).expect_error();
        assert!(error.contains(reason), "{command}: {error}");
    }

    cluster
        .swarm_bin(0, "service create --name web --mode global hello")
        .expect_success();
    cluster.docker(0, "service logs web").expect_success();

    let worker = &cluster.nodes[1];
    let on_worker = format!("service ps -q --no-trunc -f node={} web", worker.name);
    let task = cluster.docker(0, &on_worker).expect_success();
    kill_process(worker.daemon_pid);

    let error = cluster.docker(0, "service logs web").expect_error();
    assert!(error.contains("incomplete log stream"), "{error}");
    assert!(error.contains(task.trim()), "{error}");
}

const TIMEOUT: Duration = Duration::from_secs(60);

const LATE_SERVER: &str = r#"
import http.server, os, signal, time
signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
time.sleep(2)

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.wfile.write(b'HTTP/1.0 200 OK\r\n\r\n{"task": "t", "node": "n", "address": "a"}')

http.server.HTTPServer(("", 8080), Handler).serve_forever()
"#;
