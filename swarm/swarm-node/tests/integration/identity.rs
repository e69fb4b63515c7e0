//! Swapped addresses, former managers, and copies of a node's data directory.

use std::{fs, process::Command, time::Duration};

use swarm_node::{
    Cause,
    unstable::{InitRequest, LocalState, RestoreMode},
};
use swarm_state::{
    NodeId, ServiceId, State, TaskId,
    spec::{Availability, NodeState},
};
use test_harness::wait_until;

use crate::{
    cluster::Cluster,
    recovery::{change_address, force},
    specs::published_service,
};

const TIMEOUT: Duration = Duration::from_secs(40);

/// First all nodes get new addresses, and the operator gives the worker its former one again, as the
/// handbook says. Then the managers swap theirs.
#[test(slow, namespaces, programs("ip"))]
fn managers_with_new_addresses_find_each_other_through_a_worker() {
    let mut cluster = Cluster::new(3);
    cluster.init();
    cluster.join(1, true);
    cluster.join(2, false);
    wait_until("the managers know the worker", TIMEOUT, || {
        (0..2).all(|node| cluster.nodes[node].handle.assignment().unwrap().nodes.len() == 3)
    });

    cluster.stop_daemon(2);
    change_address(&mut cluster, 2, "192.168.99.152");

    for hosts in [[150, 151], [151, 150]] {
        (0..2).for_each(|node| cluster.stop_daemon(node));
        for (node, host) in hosts.into_iter().enumerate() {
            change_address(&mut cluster, node, &format!("192.168.99.{host}"));
        }
        (0..3).for_each(|node| drop(cluster.output(node, "ip neigh flush all")));
        (0..2).for_each(|node| cluster.restart_daemon(node));

        if hosts[0] == 150 {
            cluster.restart_daemon(2);
            wait_until("the nodes are lost", TIMEOUT, || {
                has_finding(&cluster, 2, Cause::NoLeader)
            });
            change_address(&mut cluster, 2, "192.168.99.102");
        }

        wait_until("all nodes know the new addresses", TIMEOUT, || {
            let knows = |node: usize, manager: usize| {
                let addr = (cluster.nodes[manager].addr, 2377).into();
                let known = cluster.nodes[node].handle.local_status().managers;
                known.contains(&(id(&cluster, manager), addr))
            };
            (0..3).all(|node| knows(node, 0) && knows(node, 1))
        });
    }
}

/// The former managers return with a quorum while the new one is off, and the worker has restarted.
#[test(slow, namespaces)]
fn former_managers_with_a_quorum_report_a_conflict_and_are_not_obeyed() {
    let mut cluster = Cluster::new(4);
    cluster.init();
    (1..4).for_each(|node| cluster.join(node, node < 3));
    let lost = id(&cluster, 1);
    (1..3).for_each(|node| cluster.crash_daemon(node));

    assert_eq!(force(&cluster, 0), Ok(()));
    assert_ne!(node_state(&cluster, lost), NodeState::Ready);
    wait_until("the worker has registered", TIMEOUT, || {
        node_state(&cluster, id(&cluster, 3)) == NodeState::Ready
    });
    let service = cluster.create_service(published_service(2));
    cluster.wait_for_tasks(0, service, 2);
    let shims = cluster.shims(3);
    assert_eq!(shims.len(), 1);

    cluster.crash_daemon(0);
    cluster.stop_daemon(3);
    (1..4).for_each(|node| cluster.restart_daemon(node));
    cluster.create_network_at(1, "with-their-quorum");
    wait_until("the worker finds no leader", TIMEOUT, || {
        has_finding(&cluster, 3, Cause::NoLeader)
    });
    assert_eq!(cluster.shims(3), shims);

    cluster.restart_daemon(0);
    wait_until("both sides report the conflict", TIMEOUT, || {
        (0..3).all(|node| has_finding(&cluster, node, Cause::RecoveryConflict))
    });
    (1..3).for_each(|node| cluster.join(node, false));
    wait_until("they are its workers", TIMEOUT, || {
        (1..3).all(|node| node_state(&cluster, id(&cluster, node)) == NodeState::Ready)
    });
    assert_eq!(cluster.shims(3), shims);
}

/// Two managers are forced to continue alone, each while the other one is off.
#[test(slow, namespaces)]
fn two_forced_clusters_keep_their_states_until_one_joins_the_other() {
    let mut cluster = Cluster::new(2);
    cluster.init();
    cluster.join(1, true);
    cluster.crash_daemon(1);
    assert_eq!(force(&cluster, 0), Ok(()));
    cluster.crash_daemon(0);

    cluster.restart_daemon(1);
    let mut request = InitRequest {
        force_new_cluster: true,
        availability: "pause".to_owned(),
        ..InitRequest::default()
    };
    request.spec.orchestration.task_history_retention_limit = Some(2);
    let handle = cluster.nodes[1].handle.clone();
    let second = cluster
        .run(1, async move { handle.init_with(request).await })
        .unwrap();
    cluster.read(1, |state| {
        assert_eq!(state.cluster().unwrap().spec.history_limit(), Some(2));
        assert_eq!(
            state.node(second).unwrap().spec.availability,
            Availability::Pause
        );
    });

    cluster.restart_daemon(0);
    wait_until("both report the conflict", TIMEOUT, || {
        (0..2).all(|node| has_finding(&cluster, node, Cause::RecoveryConflict))
    });
    cluster.create_network_at(0, "still-working");

    cluster.join(1, false);
    assert!(!cluster.nodes[1].handle.local_status().is_manager);
}

/// Neither restored manager has the address of the other one in its state.
#[test(slow, namespaces)]
fn a_second_restore_of_the_same_backup_takes_no_worker_from_the_first() {
    let mut cluster = Cluster::new(4);
    cluster.init();
    cluster.join(1, false);
    let handle = cluster.nodes[0].handle.clone();
    let backup = cluster
        .run(0, async move { handle.backup().await })
        .unwrap();
    cluster.crash_daemon(0);

    for (host, mode) in [(2, RestoreMode::Recover), (3, RestoreMode::Replace)] {
        let (handle, backup) = (cluster.nodes[host].handle.clone(), backup.clone());
        let restored = cluster.run(host, async move {
            handle.restore(backup, "eth1".into(), mode).await
        });
        restored.unwrap();

        let epoch = cluster.read(2, |state| state.cluster().unwrap().epoch);
        wait_until("the worker has an assignment of the first", TIMEOUT, || {
            cluster.nodes[1].handle.assignment().unwrap().epoch == epoch
        });
    }
    wait_until("the worker reports the second", TIMEOUT, || {
        has_finding(&cluster, 1, Cause::RecoveryConflict)
    });
    cluster.create_network_at(2, "still-working");
}

#[test(namespaces)]
fn clones_of_a_worker_and_of_a_manager_are_refused_and_reported() {
    let mut cluster = Cluster::new(3);
    cluster.init();
    cluster.join(1, false);
    let service = cluster.create_service(published_service(2));
    cluster.wait_for_tasks(0, service, 2);
    let tasks = cluster.read(0, |state| tasks_of(state, service));

    for original in [1, 0] {
        copy_identity(&mut cluster, original, 2);
        cluster.restart_daemon(2);
        assert_eq!(
            cluster.nodes[2].handle.local_status().state,
            LocalState::Error
        );
        assert_eq!(cluster.links(2), ["eth1", "lo"]);
        assert!(force(&cluster, 2).is_err());
        wait_until("all sides report the clone", TIMEOUT, || {
            [0, original, 2]
                .into_iter()
                .all(|node| has_finding(&cluster, node, Cause::DuplicateNode))
        });

        cluster.leave(2);
        assert!(!has_finding(&cluster, 2, Cause::DuplicateNode));
    }
    assert_eq!(cluster.read(0, |state| tasks_of(state, service)), tasks);
    assert_eq!(cluster.running(0, service), 2);

    cluster.join(2, false);
    assert_eq!(cluster.read(0, |state| state.nodes().len()), 3);
}

#[test(slow, namespaces)]
fn a_clone_waits_while_the_host_of_the_original_runs_without_a_daemon() {
    let mut cluster = Cluster::new(3);
    cluster.init();
    cluster.join(1, false);
    let service = cluster.create_service(published_service(2));
    cluster.wait_for_tasks(0, service, 2);

    for original in [1, 0] {
        cluster.stop_daemon(original);
        copy_identity(&mut cluster, original, 2);
        cluster.restart_daemon(2);
        assert_eq!(
            cluster.nodes[2].handle.local_status().state,
            LocalState::Error
        );
        assert_eq!(cluster.links(2), ["eth1", "lo"]);

        cluster.restart_daemon(original);
        wait_until("both sides report the clone", TIMEOUT, || {
            [original, 2]
                .into_iter()
                .all(|node| has_finding(&cluster, node, Cause::DuplicateNode))
        });
        cluster.leave(2);
    }
}

#[test(slow, namespaces, programs("ip"))]
fn an_original_that_returns_takes_its_identity_back_from_a_clone() {
    let mut cluster = Cluster::new(3);
    cluster.init();
    cluster.join(1, false);
    let worker = id(&cluster, 1);
    let has_address_of = |cluster: &Cluster, host: usize| {
        let status = cluster.read(0, |state| state.node(worker).unwrap().status.clone());
        status.addr == Some(cluster.nodes[host].addr) && status.state == NodeState::Ready
    };

    cluster.stop_daemon(1);
    copy_identity(&mut cluster, 1, 2);
    cluster.restart_daemon(2);
    cluster.output(1, "ip link set eth1 down");
    wait_until(
        "the clone is taken for a node that has moved",
        TIMEOUT,
        || has_address_of(&cluster, 2),
    );

    cluster.output(1, "ip link set eth1 up");
    cluster.restart_daemon(1);
    wait_until("the original is the node again", TIMEOUT, || {
        cluster.nodes[2].handle.local_status().state == LocalState::Error
            && has_address_of(&cluster, 1)
    });
    assert_eq!(
        cluster.nodes[1].handle.local_status().state,
        LocalState::Active
    );

    // The operator prefers the clone. Until the original is down, its last messages still count against that.
    cluster.power_off(1);
    wait_until("the original is down", TIMEOUT, || {
        node_state(&cluster, worker) == NodeState::Down
    });
    fs::remove_file(cluster.nodes[2].dir.path().join("clone-of")).unwrap();
    wait_until("the clone is the node", TIMEOUT, || {
        has_address_of(&cluster, 2)
    });
}

#[test(slow, namespaces, programs("nft"))]
fn a_data_directory_moves_once_its_old_host_has_rebooted() {
    let mut cluster = Cluster::new(3);
    cluster.init();
    cluster.join(1, false);
    let service = cluster.create_service(published_service(2));
    cluster.wait_for_tasks(0, service, 2);
    let worker = id(&cluster, 1);

    cluster.stop_daemon(1);
    copy_identity(&mut cluster, 1, 2);
    cluster.restart_daemon(2);
    assert_eq!(
        cluster.nodes[2].handle.local_status().state,
        LocalState::Error
    );

    // A reboot leaves a host that answers at the same address, but has no rules.
    cluster.output(1, "nft flush ruleset");
    wait_until("the node has moved", TIMEOUT, || {
        cluster.read(0, |state| state.node(worker).unwrap().status.addr)
            == Some(cluster.nodes[2].addr)
    });
}

/// Stops the daemon of `copy`, and gives it the membership of `original`. Tasks are left out,
/// because the hosts of this cluster see each other's processes.
fn copy_identity(cluster: &mut Cluster, original: usize, copy: usize) {
    cluster.stop_daemon(copy);
    let [from, to] = [original, copy].map(|node| cluster.nodes[node].dir.path());
    wait_until("the original has saved its assignment", TIMEOUT, || {
        from.join("assignment.json").exists()
    });

    let files =
        ["node.json", "assignment.json", "certificates", "raft"].map(|name| from.join(name));
    let present = files.iter().filter(|file| file.exists());
    let status = Command::new("cp").arg("-a").args(present).arg(to).status();
    assert!(status.unwrap().success());
}

fn id(cluster: &Cluster, node: usize) -> NodeId {
    cluster.nodes[node].handle.local_status().node_id.unwrap()
}

fn node_state(cluster: &Cluster, id: NodeId) -> NodeState {
    cluster.read(0, |state| state.node(id).unwrap().status.state)
}

fn tasks_of(state: &State, service: ServiceId) -> Vec<TaskId> {
    state.tasks_of(service).map(|task| task.id).collect()
}

fn has_finding(cluster: &Cluster, node: usize, cause: Cause) -> bool {
    let findings = cluster.nodes[node].handle.findings();
    findings.iter().any(|finding| finding.cause == cause)
}
