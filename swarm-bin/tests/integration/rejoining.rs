//! A new node has the address or the data directory of a former one.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use test_harness::wait_until;

use crate::common::{Cluster, User, kill_process};

const TIMEOUT: Duration = Duration::from_secs(30);

#[test(slow, root)]
fn a_failed_join_names_the_command_that_moves_a_manager_off_loopback() {
    let site = crate::machine::Site::new();
    let [manager, worker] = ["manager", "worker"].map(|name| site.add_machine(name, &[]));
    manager.start_daemon();
    worker.start_daemon();
    manager.sh("swarm-bin swarm init --advertise-addr 127.0.0.1");
    let token = manager.sh("swarm-bin swarm join-token -q worker");
    let join = format!("swarm-bin swarm join --token {token} {}", manager.addr);

    let error = worker.run(&join).stderr;
    assert!(!error.contains("firewall"), "{error}");
    let remedy = error.split('"').nth(1).expect(&error);
    manager.sh(&remedy.replace("ADDRESS", &manager.addr));
    worker.eventually(&join);
}

#[test(programs("nsenter"))]
fn a_host_remembers_its_removal_until_it_is_a_member_again() {
    let cluster = Cluster::start(User::current(), 2);
    let run = |node, line| cluster.swarm_bin(node, line).expect_success();
    let init = "swarm init --advertise-addr eth1";
    run(0, init);
    let token = run(0, "swarm join-token -q worker");
    let manager = &cluster.nodes[0].addr;
    let join = format!("swarm join --token {} {manager}", token.trim());
    run(1, &join);

    let marker = Path::new(&cluster.data_dir(1)).join("removed");
    for enter in [&join, init] {
        run(0, "node rm --force node01");
        wait_until("the removal is recorded", TIMEOUT, || marker.exists());

        let failing = "swarm init --advertise-addr missing0";
        cluster.swarm_bin(1, failing).expect_error();
        assert!(marker.exists());

        run(1, enter);
        wait_until("the removal is forgotten", TIMEOUT, || !marker.exists());
    }
}

#[test(variant, programs("docker", "nsenter", "curl", "ip"))]
fn a_new_node_works_at_the_address_of_one_that_is_down() {
    let cluster = Cluster::start(User::current(), 3);
    cluster
        .docker(0, "swarm init --advertise-addr eth1")
        .expect_success();

    the_worker_is_replaced_twice(&cluster);
}

/// Keys and nonces of encrypted networks belong to the sender's address.
#[test(slow, programs("docker", "nsenter", "curl", "ip"))]
fn a_new_node_works_at_the_address_of_one_that_is_down_in_an_encrypted_network() {
    let cluster = Cluster::start(User::current(), 3);
    cluster
        .docker(0, "swarm init --advertise-addr eth1")
        .expect_success();
    cluster.swarm_bin(0, "network rm ingress").expect_success();
    let create = "network create -d overlay --ingress --opt encrypted ingress";
    cluster.docker(0, create).expect_success();

    the_worker_is_replaced_twice(&cluster);
}

fn the_worker_is_replaced_twice(cluster: &Cluster) {
    cluster.join(0, 1, "worker");
    let create =
        "service create -d --mode global --name web -p 8080:8080 huyinghuan/helloworld:latest";
    cluster.docker(0, create).expect_success();
    both_addresses_lead_to_both_tasks(cluster);

    // The host leaves and joins again, without `node rm`.
    cluster.docker(1, "swarm leave").expect_success();
    cluster.join(0, 1, "worker");
    both_addresses_lead_to_both_tasks(cluster);

    // It loses its power, and a host with an empty disk gets its address.
    let [_, lost, spare] = [0, 1, 2].map(|node| &cluster.nodes[node]);
    let flush = "ip address flush dev eth1";
    let take_address = format!("{flush} && ip address add {}/24 dev eth1", lost.addr);
    for (pid, script) in [(lost.pid, flush), (spare.pid, &take_address)] {
        let shell = ["sh", "-c", script];
        cluster.run_in_network(pid, &shell).expect_success();
    }
    kill_process(lost.pid);

    // The others would need many seconds to notice the new MAC address.
    let forget = ["ip", "neighbour", "flush", "dev", "eth1"];
    for pid in [cluster.nodes[0].pid, cluster.client_pid] {
        cluster.run_in_network(pid, &forget).expect_success();
    }
    cluster.join(0, 2, "worker");
    both_addresses_lead_to_both_tasks(cluster);

    wait_until("the former nodes are down", TIMEOUT, || {
        let states = cluster.docker(0, "node ls --format {{.Status}}").stdout;
        states.matches("Down").count() == 2 && states.matches("Ready").count() == 2
    });
    both_addresses_lead_to_both_tasks(cluster);
}

/// Waits until requests to the first two addresses of the cluster succeed, and reach two tasks.
fn both_addresses_lead_to_both_tasks(cluster: &Cluster) {
    for node in &cluster.nodes[..2] {
        let url = format!("http://{}:8080/", node.addr);
        wait_until(&format!("{url} leads to both tasks"), TIMEOUT, || {
            let mut answers = BTreeSet::new();
            for _ in 0..6 {
                let curl = ["curl", "--silent", "--max-time", "1", &url];
                let output = cluster.run_in_network(cluster.client_pid, &curl);
                if !output.succeeded {
                    return false;
                }
                answers.insert(output.stdout);
            }
            answers.len() == 2
        });
    }
}
