//! Access policies while tasks start.

use std::time::Duration;

use test_harness::wait_for;

use crate::common::{Cluster, User};

/// Sends a single datagram to a closed port as its first action. The ICMP error only comes back if
/// the server's node already knows the sender.
const FIRST_PACKET: &str = "exec 3<>/dev/udp/10.5.0.50/9; echo >&3; timeout 20 cat <&3 2>&1; echo finished; exec sleep 600";

#[test(slow, programs("bash", "docker", "nsenter"))]
fn the_first_packet_of_a_new_client_is_never_dropped() {
    let cluster = start();

    for name in ["api", "guest"] {
        let create = format!(
            "service create -d --network app --mode global --name {name} host:///bin/bash -c"
        );
        let args: Vec<&str> = create.split(' ').chain([FIRST_PACKET]).collect();
        cluster.docker_args(0, &args).expect_success();

        let logs = wait_for("both clients have tried", Duration::from_secs(60), || {
            let logs = cluster
                .docker(0, &format!("service logs --raw {name}"))
                .stdout;
            (logs.matches("finished").count() == 2).then_some(logs)
        });
        assert_eq!(logs.matches("Connection refused").count(), 2, "{logs}");
    }
}

/// A swarm whose worker runs `db`, which only `api` may reach.
fn start() -> Cluster {
    let cluster = Cluster::start(User::current(), 2);
    cluster.create_swarm("worker");
    for line in [
        "network create -d overlay --subnet 10.5.0.0/24 app",
        "service create -q --network app --name db --constraint node.role==worker \
         --label allow-from=api --label task-addresses=10.5.0.50 hello",
    ] {
        cluster.docker(0, line).expect_success();
    }
    cluster
}
