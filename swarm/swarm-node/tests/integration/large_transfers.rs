//! Assignments and logs that are larger than any buffer on their way.

use std::{thread::sleep, time::Duration};

use base64::{Engine, engine::general_purpose::STANDARD};
use serde_json::json;
use swarm_node::unstable::{LogItem, LogOptions};
use swarm_state::{ConfigId, Operation, spec::NodeState};
use test_harness::{scaled, wait_until};

use crate::{
    cluster::{Cluster, TIMEOUT, unique},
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
