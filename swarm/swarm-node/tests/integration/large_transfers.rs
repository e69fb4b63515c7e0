//! Assignments, snapshots and logs that are larger than any buffer on their way, or cross a slow link.

use std::{
    thread::{self, sleep},
    time::Duration,
};

use base64::{Engine, engine::general_purpose::STANDARD};
use serde_json::json;
use swarm_node::unstable::{LocalState, LogItem, LogOptions};
use swarm_state::{
    ConfigId, Operation,
    spec::{NodeRole, NodeState},
};
use test_harness::{scaled, wait_until};

use crate::{
    cluster::{Cluster, TIMEOUT, unique},
    failures::set_role,
    specs::script_service,
};

#[test(slow, namespaces)]
fn a_worker_receives_an_assignment_of_twenty_megabytes() {
    let cluster = Cluster::with_workers(1);
    let configs = (0..16).map(|number| {
        let id = ConfigId::from_random(unique());
        let name = format!("config{number}");
        let spec = json!({"Name": name, "Data": STANDARD.encode(vec![b'x'; 950_000])});
        let spec = serde_json::from_value(spec).unwrap();
        cluster
            .propose(0, Operation::CreateConfig { id, spec })
            .unwrap();

        let file = json!({"Name": format!("/run/{name}"), "UID": "0", "GID": "0", "Mode": 0o444});
        json!({"ConfigID": id, "ConfigName": name, "File": file})
    });

    let mut spec = script_service("large", json!({"Args": ["-c", "sleep 1000"]}));
    spec["TaskTemplate"]["ContainerSpec"]["Configs"] = configs.collect();
    spec["TaskTemplate"]["Placement"] = json!({"Constraints": ["node.role==worker"]});
    let service = cluster.create_service(spec);

    wait_until("the task runs", TIMEOUT * 6, || {
        cluster.read(0, |state| {
            for node in state.nodes().values() {
                assert_eq!(node.status.state, NodeState::Ready);
            }
        });
        cluster.running(0, service) == 1
    });
}

#[test(slow, namespaces, programs("ss"))]
fn the_log_requests_of_a_follower_share_a_connection_and_wait_for_their_reader() {
    const LINES: usize = 10_000;
    let cluster = Cluster::new(2);
    cluster.init();
    cluster.join(1, true);

    let script = format!("seq {LINES}; sleep 1000");
    let service = cluster.create_service(script_service("talker", json!({"Args": ["-c", script]})));
    cluster.wait_for_tasks(1, service, 1);
    let task = cluster.read(1, |state| state.tasks_of(service).next().unwrap().id);

    let count_connections = || {
        let sockets = cluster.output(1, "ss -Htn state established dport = :2377");
        sockets.lines().count()
    };
    let before = count_connections();

    let mut options = LogOptions::default();
    options.follow = true;
    options.stdout = true;
    let requests = (0..12).map(|_| {
        let follower = cluster.nodes[1].handle.clone();
        cluster.run(1, async move {
            follower.logs(vec![task], options).await.unwrap()
        })
    });
    let mut requests = Vec::from_iter(requests);

    // Nobody reads for longer than a session survives without heartbeats.
    sleep(Duration::from_secs(4));
    let added = count_connections().saturating_sub(before);
    assert!(added <= 2, "{added} more connections");

    let mut logs = requests.remove(0);
    cluster.run(1, async move {
        for number in 1..=LINES {
            let item = tokio::time::timeout(scaled(TIMEOUT), logs.next())
                .await
                .unwrap();
            let Some(LogItem::Line(line)) = item else {
                panic!("instead of line {number}: {item:?}");
            };
            assert_eq!(line.line, format!("{number}\n").as_bytes());
        }
    });
}

#[test(slow, namespaces, programs("tc"))]
fn a_promotion_lasts_as_long_as_its_snapshot_keeps_arriving() {
    let cluster = Cluster::with_workers(1);
    slow_down_snapshots(&cluster);

    set_role(&cluster, 1, NodeRole::Manager);
    wait_until("the worker is a manager", TIMEOUT * 6, || {
        cluster.nodes[1].handle.local_status().is_manager
    });
    cluster.create_network_at(1, "afterwards");
}

#[test(slow, namespaces, programs("tc"))]
fn a_shutdown_ends_a_slow_join_which_leaves_no_node_behind() {
    let cluster = Cluster::new(2);
    cluster.init();
    slow_down_snapshots(&cluster);
    let count_nodes = || cluster.read(0, |state| state.nodes().len());

    thread::scope(|scope| {
        let join = scope.spawn(|| cluster.try_join(1, true));
        wait_until("the join has begun", TIMEOUT, || count_nodes() == 2);
        let joining = &cluster.nodes[1].handle;
        assert_eq!(joining.local_status().state, LocalState::Pending);

        cluster.run(1, joining.shutdown());
        assert!(join.join().unwrap().is_err());
    });
    assert_eq!(count_nodes(), 1);
    assert_eq!(cluster.nodes[0].handle.managers().len(), 1);
}

/// Makes a snapshot from the first node take more than 20 s.
fn slow_down_snapshots(cluster: &Cluster) {
    let mut noise = vec![0; 900_000];
    rand::fill::<u8>(&mut noise);
    let spec = json!({"Name": "noise", "Data": STANDARD.encode(noise)});
    let create = Operation::CreateConfig {
        id: ConfigId::from_random(unique()),
        spec: serde_json::from_value(spec).unwrap(),
    };
    cluster.propose(0, create).unwrap();
    cluster.output(
        0,
        "tc qdisc replace dev eth1 root tbf rate 480kbit burst 16k latency 200ms",
    );
}
