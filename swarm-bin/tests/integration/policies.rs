//! Access policies while tasks start, and in closed networks.

use std::time::Duration;

use test_harness::{wait_for, wait_until};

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

#[test(slow, programs("curl", "docker", "nsenter"))]
fn a_closed_network_admits_only_the_listed_stacks_and_hosts() {
    let cluster = Cluster::start(User::current(), 2);
    cluster.create_swarm("worker");
    let run = |line: &str| cluster.swarm_bin(0, line).expect_success();
    let add_client = |name: &str, stack: &str| {
        run(&format!(
            "service create -d --network app --name {name} --constraint node.role==manager \
             --label com.docker.stack.namespace={stack} hello"
        ))
    };
    let expect = |client: &str, text: &str| {
        wait_until(
            &format!("{client}: {text}"),
            Duration::from_secs(60),
            || {
                let output = cluster.swarm_bin(
                    0,
                    &format!("enter {client} -- curl -sv -m 3 10.5.0.50:8080"),
                );
                (output.stdout + &output.stderr).contains(text)
            },
        );
    };

    run("network create --subnet 10.5.0.0/24 --label policy-default=closed app");
    run(
        "service create -d --network app --name db --constraint node.role==worker \
         --label allow-from=shop/*:8080,swarm.host --label task-addresses=10.5.0.50 hello",
    );
    run("network expose app");
    expect("swarm.host", "hello from db");

    // The server's node learns of these services only after it has applied the policy.
    add_client("shop_api", "shop");
    add_client("shop_edge_api", "shop_edge");
    expect("shop_api", "hello from db");
    expect("shop_edge_api", "refused");

    run("service update -d --label-rm allow-from db");
    expect("shop_api", "refused");
    expect("swarm.host", "refused");
    let trace = cluster.swarm_bin(0, "trace shop_api db:8080").stdout;
    assert!(trace.contains("db is in the closed network app"), "{trace}");
    assert!(trace.contains("allow-from=shop_api:8080/tcp"), "{trace}");

    run("network open app");
    expect("shop_edge_api", "hello from db");
    run("network close app");
    expect("shop_edge_api", "refused");
    run("service update -d --label-add allow-from=* db");
    expect("shop_edge_api", "hello from db");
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
