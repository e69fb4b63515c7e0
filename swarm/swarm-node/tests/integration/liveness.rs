//! A dead daemon is not a dead host, and a node that reaches any manager stays in the swarm.

use std::{
    net::{SocketAddr, UdpSocket},
    thread::sleep,
    time::{Duration, Instant},
};

use overlay_lab::LinkQuality;
use overlay_linux::nft::{BaseChain, Chain, Field, Hook, Nft, Rule, Ruleset, TableKey, Verdict};
use serde_json::json;
use swarm_node::unstable::JoinRequest;
use swarm_state::{ServiceId, TaskId, object::Node};
use test_harness::{scaled, wait_until};

use crate::{
    client::{get, get_within, wait_for_answer},
    cluster::{Cluster, TIMEOUT, node_name},
    specs::published_service,
};

/// No third node has the records of the worker when the manager returns.
#[test(slow, namespaces)]
fn a_task_keeps_its_connections_while_both_daemons_restart() {
    let mut cluster = Cluster::with_workers(1);
    let service = service_on_worker(&cluster);
    let before = tasks(&cluster);
    let port = SocketAddr::new(cluster.nodes[0].addr, 8080);
    wait_for_answer(&cluster.client, port);

    cluster.crash_daemon(1);
    expect_answers(&cluster, port, Duration::from_secs(3));
    cluster.stop_daemon(0);
    cluster.restart_daemon(0);
    expect_answers(&cluster, port, Duration::from_secs(5));
    cluster.restart_daemon(1);
    expect_answers(&cluster, port, Duration::from_secs(5));

    assert_eq!((tasks(&cluster), cluster.running(0, service)), (before, 1));
}

#[test(slow, namespaces)]
fn a_worker_that_reaches_only_a_follower_joins_and_gets_tasks() {
    let cluster = Cluster::new(3);
    cluster.init();
    cluster.join(1, true);
    drop_packets(&cluster, 0, 2);

    let request = JoinRequest {
        remote_addrs: vec![format!("{}:2377", cluster.nodes[1].addr)],
        token: cluster.read(0, |state| state.cluster().unwrap().tokens.worker.clone()),
        ..JoinRequest::default()
    };
    let handle = cluster.nodes[2].handle.clone();
    let joined = cluster.run(2, async move { handle.join_with(request).await });
    joined.unwrap();

    service_on_worker(&cluster);
    wait_for_answer(&cluster.client, (cluster.nodes[1].addr, 8080).into());
}

#[test(slow, namespaces)]
fn a_worker_whose_uplink_is_suddenly_full_keeps_its_task_and_its_port() {
    let mut cluster = Cluster::with_workers(1);
    let modem = LinkQuality::new(Duration::from_millis(15), 0.0)
        .with_rate(1_000_000, Duration::from_secs(3));
    cluster.lab.set_quality(&node_name(1), modem).unwrap();
    service_on_worker(&cluster);
    let before = tasks(&cluster);
    let port = SocketAddr::new(cluster.nodes[0].addr, 8080);
    wait_for_answer(&cluster.client, port);

    let upload = cluster.nodes[1]
        .netns
        .run(|| UdpSocket::bind("0.0.0.0:0"))
        .flatten()
        .unwrap();
    std::thread::scope(|scope| {
        let mut requests = Vec::new();
        for round in 0..40 {
            // The first burst fills the queue, and the others keep it full.
            for _ in 0..if round == 0 { 360 } else { 60 } {
                upload.send_to(&[0; 1000], (port.ip(), 9)).unwrap();
                sleep(Duration::from_micros(100));
            }
            requests.push(scope.spawn(|| get_within(&cluster.client, port, scaled(TIMEOUT))));

            sleep(Duration::from_millis(500));
            assert!(cluster.read(0, |state| state.nodes().values().all(Node::may_be_running)));
        }

        for request in requests {
            request.join().unwrap().unwrap();
        }
    });

    wait_until("only the original task is left", TIMEOUT, || {
        tasks(&cluster) == before
    });
}

/// Creates a published service, and waits until its only task runs on a worker.
fn service_on_worker(cluster: &Cluster) -> ServiceId {
    let mut spec = published_service(1);
    spec["TaskTemplate"]["Placement"] = json!({"Constraints": ["node.role==worker"]});

    let service = cluster.create_service(spec);
    cluster.wait_for_tasks(0, service, 1);
    service
}

fn tasks(cluster: &Cluster) -> Vec<TaskId> {
    cluster.read(0, |state| state.tasks().keys().copied().collect())
}

fn expect_answers(cluster: &Cluster, port: SocketAddr, time: Duration) {
    let start = Instant::now();
    while start.elapsed() < time {
        let answer = get(&cluster.client, port);
        assert!(answer.is_ok(), "after {:?}: {answer:?}", start.elapsed());
        sleep(Duration::from_millis(20));
    }
}

fn drop_packets(cluster: &Cluster, node: usize, sender: usize) {
    let rule = Rule::new()
        .when(Field::IpSource, cluster.nodes[sender].addr)
        .verdict(Verdict::Drop);
    let chain = Chain::base(BaseChain::filter(Hook::Prerouting, -400)).rule(rule);
    let mut rules = Ruleset::default();
    rules.table(TableKey::ip("filter")).chain("cut", chain);

    let nft = Nft::open_in(&cluster.nodes[node].netns).unwrap();
    nft.with_owner("host").reconcile(&rules).unwrap();
}
