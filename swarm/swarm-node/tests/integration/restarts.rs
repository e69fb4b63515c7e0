//! A node that restarts in an embedding program, seen by the tasks of an encrypted network.

use std::{net::UdpSocket, thread, time::Duration};

use hickory_proto::op::ResponseCode;
use overlay_linux::netns::NetNs;
use serde_json::json;
use swarm_node::{
    Cause,
    unstable::{InitRequest, LocalState, security::UnlockKey},
};
use swarm_state::{Assignment, object::TaskState};
use test_harness::{scaled, wait_until};

use crate::{
    client::{get, resolve, wait_for_answer},
    cluster::{Cluster, TIMEOUT},
    specs::{internal_service, published_service},
};

#[test(slow, namespaces)]
fn a_node_reports_that_its_sockets_are_not_kept() {
    let cluster = Cluster::new(2);
    std::fs::create_dir(cluster.nodes[1].dir.path().join("keeper")).unwrap();
    cluster.init();
    cluster.join(1, false);

    let reports = |node: usize| {
        let findings = cluster.nodes[node].handle.findings();
        findings
            .iter()
            .any(|finding| finding.cause == Cause::SocketsNotKept)
    };
    assert_eq!([0, 1].map(reports), [false, true]);
}

#[test(slow, namespaces)]
fn a_task_that_is_starting_survives_a_restart() {
    let mut cluster = Cluster::with_workers(1);
    let service = cluster.create_service(published_service(16));

    let node = cluster.nodes[1].handle.clone();
    cluster.run(1, async move {
        let has_begun = async {
            while !node
                .assignment()
                .is_some_and(|assignment| has_starting_task(&assignment))
            {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::time::timeout(scaled(TIMEOUT), has_begun)
            .await
            .unwrap();
    });
    cluster.stop_daemon(1);
    cluster.restart_daemon(1);

    cluster.wait_for_tasks(0, service, 16);
    assert_eq!(cluster.read(0, |state| state.tasks_of(service).count()), 16);
}

fn has_starting_task(assignment: &Assignment) -> bool {
    assignment
        .tasks
        .iter()
        .any(|assigned| assigned.task.status.state >= TaskState::Starting)
}

/// No gossip runs while the node is locked, so the answers come from what it has saved.
#[test(slow, namespaces)]
fn requests_wait_for_a_restarted_node_that_is_locked() {
    let mut cluster = Cluster::new(2);
    init_locked(&cluster);
    cluster.join(1, false);
    let network = cluster
        .create_network(json!({"Name": "net", "Driver": "overlay", "Options": {"encrypted": ""}}));
    let [near, far] = [0, 1].map(|node| {
        let mut spec = internal_service(["near", "far"][node], network.as_str(), 1);
        let constraint = format!("node.hostname=={}", cluster.nodes[node].name);
        spec["TaskTemplate"]["Placement"] = json!({"Constraints": [constraint]});

        let service = cluster.create_service(spec);
        cluster.wait_for_tasks(0, service, 1);
        cluster.task_namespace(0, service)
    });

    wait_until("the name is known", TIMEOUT, || {
        !resolve(&near, "tasks.far", false).1.is_empty()
    });
    let far_addresses = resolve(&near, "tasks.far", false).1;
    let far_addr = *far_addresses.first().unwrap();
    wait_for_answer(&near, (far_addr, 8080).into());
    let unlock_key = cluster.read(0, |state| state.cluster().unwrap().unlock_key.clone());
    let receiver = bind(&far, "0.0.0.0:9");
    let sender = bind(&near, "0.0.0.0:0");
    let resolver = bind(&near, "0.0.0.0:0");
    resolver.connect("127.0.0.11:53").unwrap();

    cluster.stop_daemon(0);
    sender.send_to(b"waited", (far_addr, 9)).unwrap();
    resolver.send(QUERY).unwrap();
    cluster.restart_daemon(0);

    let handle = cluster.nodes[0].handle.clone();
    assert_eq!(handle.local_status().state, LocalState::Locked);
    let mut buffer = [0; 512];
    assert_eq!(receiver.recv(&mut buffer).unwrap(), b"waited".len());
    resolver.recv(&mut buffer).unwrap();
    assert_eq!(buffer[6..8], [0, 1], "the answer has one record");
    get(&near, (far_addr, 8080).into()).unwrap();

    // The worker takes the sockets over without a wrong answer in between.
    let key = UnlockKey::try_from(&unlock_key.unwrap())
        .unwrap()
        .to_string();
    thread::scope(|scope| {
        let unlocking = scope.spawn(|| cluster.run(0, async move { handle.unlock(key).await }));
        loop {
            let expected = (ResponseCode::NoError, far_addresses.clone());
            assert_eq!(resolve(&near, "tasks.far", false), expected);
            if unlocking.is_finished() {
                break;
            }
        }
        unlocking.join().unwrap().unwrap();
    });
    get(&near, (far_addr, 8080).into()).unwrap();
}

pub fn init_locked(cluster: &Cluster) {
    let mut request = InitRequest {
        advertise_addr: "eth1".into(),
        ..InitRequest::default()
    };
    request.spec.encryption_config.auto_lock_managers = true;

    let handle = cluster.nodes[0].handle.clone();
    let started = cluster.run(0, async move { handle.init_with(request).await });
    started.unwrap();
}

fn bind(netns: &NetNs, addr: &str) -> UdpSocket {
    let socket = netns.run(|| UdpSocket::bind(addr)).unwrap().unwrap();
    socket.set_read_timeout(Some(scaled(TIMEOUT))).unwrap();
    socket
}

/// Asks for the A record of `tasks.far`.
const QUERY: &[u8] = b"\0\x01\x01\0\0\x01\0\0\0\0\0\0\x05tasks\x03far\0\0\x01\0\x01";
