//! Backups of swarms that run tasks, and managers whose disks fail.

use std::{
    fs::{self, File},
    io,
    net::SocketAddr,
    os::{fd::AsRawFd as _, unix::fs::symlink},
    path::Path,
    process::Command,
};

use nix::{
    fcntl::{FcntlArg, SealFlag, fcntl},
    sys::memfd::{MFdFlags, memfd_create},
};
use serde_json::json;
use swarm_node::{
    BackupSummary, Cause, Finding,
    unstable::{LocalState, RestoreMode},
};
use swarm_state::{Operation, State, spec::Availability};
use tempfile::TempDir;
use test_harness::wait_until;

use crate::{
    certificates::is_locked,
    client::{get, resolve, wait_for_answer},
    cluster::{Cluster, TIMEOUT},
    recovery::force,
    restarts::init_locked,
    specs::{internal_service, published_service},
};

#[test(slow, namespaces)]
fn the_only_manager_restores_its_corrupt_log_and_a_newer_service_runs_until_it_is_created_again() {
    let mut cluster = Cluster::with_workers(1);
    cluster.create_network(json!({"Name": "app"}));
    let backup = backup(&cluster);

    let mut spec = internal_service("later", "app", 1);
    spec["EndpointSpec"] = published_service(1)["EndpointSpec"].take();
    spec["TaskTemplate"]["Placement"] = json!({"Constraints": ["node.role==worker"]});
    let service = cluster.create_service(spec.clone());
    cluster.wait_for_tasks(0, service, 1);
    let task = cluster.task_namespace(0, service);
    let published = SocketAddr::new(cluster.nodes[1].addr, 8080);
    wait_for_answer(&cluster.client, published);
    let names = || ["later", "tasks.later"].map(|name| resolve(&task, name, false).1);
    let before = names();
    let vip = SocketAddr::new(*before[0].first().unwrap(), 8080);

    cluster.stop_daemon(0);
    fs::write(cluster.raft_log(0), vec![0xa5; 100_000]).unwrap();
    cluster.restart_daemon(0);
    assert!(force(&cluster, 0).is_err());
    let handle = &cluster.nodes[0].handle;
    for result in [
        handle.read(|_| ()),
        cluster.run(0, handle.unlock(String::new())),
    ] {
        assert!(result.unwrap_err().message.contains("damaged"));
    }
    cluster.leave(0);
    assert!(!cluster.raft_log(0).exists());
    restore(&cluster, 0, backup, RestoreMode::Recover);

    wait_until_it_is_held(&cluster, "service later");
    get(&cluster.client, published).unwrap();
    assert_eq!(names(), before);
    get(&task, vip).unwrap();

    let service = cluster.create_service(spec);
    wait_until_it_follows(&cluster, 1, 0);
    cluster.wait_for_tasks(0, service, 1);
}

#[test(slow, namespaces)]
fn a_worker_keeps_its_tasks_when_the_only_manager_is_rolled_back() {
    let mut cluster = Cluster::with_workers(1);
    let snapshot = take_snapshot(&mut cluster);
    let mut spec = published_service(1);
    spec["TaskTemplate"]["Placement"] = json!({"Constraints": ["node.role==worker"]});
    let service = cluster.create_service(spec);
    cluster.wait_for_tasks(0, service, 1);
    let pid = cluster.read(0, |state| {
        Some(
            state
                .tasks_of(service)
                .next()?
                .status
                .container
                .as_ref()?
                .pid,
        )
    });
    let process = Path::new("/proc").join(pid.unwrap().to_string());

    // The manager reaches the same term and a higher index before the two meet.
    cluster.stop_daemon(1);
    let index = cluster.read(0, State::index);
    roll_back(&mut cluster, &snapshot);
    while cluster.read(0, State::index) <= index {
        cluster.propose(0, Operation::Tick {}).unwrap();
    }
    cluster.restart_daemon(1);
    wait_until_it_is_held(&cluster, "snapshot");

    assert_eq!(force(&cluster, 0), Ok(()));
    wait_until_it_is_held(&cluster, "do not know the service");
    assert!(process.exists());

    drain_worker(&cluster);
    wait_until("the task has stopped", TIMEOUT * 2, || !process.exists());
}

#[test(slow, namespaces)]
fn a_drain_lets_a_node_follow_a_manager_that_was_rolled_back() {
    let mut cluster = Cluster::with_workers(1);
    let snapshot = take_snapshot(&mut cluster);
    cluster.create_service(published_service(0));
    let knows_service = |cluster: &Cluster| {
        !cluster.nodes[1]
            .handle
            .assignment()
            .unwrap()
            .services
            .is_empty()
    };
    wait_until("the worker has seen the change", TIMEOUT, || {
        knows_service(&cluster)
    });

    roll_back(&mut cluster, &snapshot);
    wait_until_it_is_held(&cluster, "snapshot");
    assert!(knows_service(&cluster));
    let id = cluster.nodes[1].handle.local_status().node_id.unwrap();
    cluster
        .propose(0, Operation::RemoveNode { id, force: false })
        .unwrap_err();

    drain_worker(&cluster);
    wait_until("the worker follows", TIMEOUT, || !knows_service(&cluster));
}

#[test(slow, namespaces)]
fn a_manager_that_is_rolled_back_to_when_it_was_alone_joins_the_others_again() {
    let mut cluster = Cluster::new(3);
    cluster.init();
    let snapshot = take_snapshot(&mut cluster);
    (1..3).for_each(|node| cluster.join(node, true));
    let newer = cluster.create_network_at(1, "newer");

    cluster.lab.disconnect("master").unwrap();
    roll_back(&mut cluster, &snapshot);
    cluster.create_network_at(0, "alone");
    cluster.lab.reconnect("master").unwrap();

    wait_until("there is one history", TIMEOUT * 3, || {
        cluster.nodes[0]
            .handle
            .read(|state| state.network(newer).is_some())
            == Ok(true)
    });
    assert!(cluster.nodes[0].dir.path().join("replaced").exists());
}

#[test(slow, namespaces)]
fn the_backup_of_a_locked_swarm_needs_no_key_and_attracts_the_workers_of_a_locked_manager() {
    let mut cluster = Cluster::new(3);
    init_locked(&cluster);
    cluster.join(1, false);
    let backup = cluster.run(0, cluster.nodes[0].handle.backup_for_encryption());
    let backup = backup.unwrap();
    assert_eq!(BackupSummary::check(&backup).unwrap().nodes, 2);

    cluster.stop_daemon(0);
    cluster.restart_daemon(0);
    restore(&cluster, 2, backup, RestoreMode::Recover);
    wait_until_it_follows(&cluster, 1, 2);

    assert_eq!(
        cluster.nodes[0].handle.local_status().state,
        LocalState::Locked
    );
    assert!(cluster.raft_log(0).exists());
}

#[test(namespaces)]
fn a_rehearsal_runs_no_tasks() {
    let cluster = Cluster::new(2);
    cluster.init();
    let service = cluster.create_service(published_service(1));
    cluster.wait_for_tasks(0, service, 1);

    restore(&cluster, 1, backup(&cluster), RestoreMode::Rehearse);
    let is_unplaced = |state: &State| {
        state
            .tasks_of(service)
            .any(|task| task.status.err.contains("no suitable node"))
    };
    wait_until("the scheduler has given up", TIMEOUT, || {
        cluster.read(1, is_unplaced)
    });
    assert!(cluster.shims(1).is_empty());
    assert_eq!(cluster.running(0, service), 1);
}

#[test(slow, namespaces)]
fn a_locked_manager_that_has_lost_its_data_key_leaves_and_joins_again() {
    let mut cluster = Cluster::new(3);
    init_locked(&cluster);
    (1..3).for_each(|node| cluster.join(node, true));
    wait_until("its files are locked", TIMEOUT, || is_locked(&cluster, 2));

    cluster.stop_daemon(2);
    fs::remove_file(cluster.raft_log(2).with_file_name("data-key.json")).unwrap();
    cluster.restart_daemon(2);
    assert_eq!(
        cluster.nodes[2].handle.local_status().state,
        LocalState::Error
    );

    cluster.leave(2);
    cluster.join(2, true);
    cluster.create_network_at(2, "rejoined");
}

#[test(namespaces)]
fn a_manager_stops_after_a_write_error_and_continues_after_a_restart() {
    let mut cluster = Cluster::with_workers(0);
    let network = cluster.create_network_at(0, "saved");
    cluster.stop_daemon(0);

    // A seal makes writes fail even for a process that already has the file open.
    let log = cluster.raft_log(0).with_file_name("raft.journal");
    let flags = MFdFlags::MFD_ALLOW_SEALING | MFdFlags::MFD_CLOEXEC;
    let mut disk = File::from(memfd_create("disk", flags).unwrap());
    let device = format!("/proc/self/fd/{}", disk.as_raw_fd());
    io::copy(&mut File::open(&log).unwrap(), &mut disk).unwrap();
    fs::remove_file(&log).unwrap();
    symlink(&device, &log).unwrap();
    cluster.restart_daemon(0);
    cluster.create_network_at(0, "written");

    fcntl(&disk, FcntlArg::F_ADD_SEALS(SealFlag::F_SEAL_WRITE)).unwrap();
    cluster
        .try_create_service(0, published_service(0))
        .unwrap_err();
    wait_until("it says what to do", TIMEOUT, || {
        let error = cluster.nodes[0].handle.local_status().error;
        error.contains("has stopped") && error.contains("restart the daemon")
    });

    cluster.stop_daemon(0);
    fs::remove_file(&log).unwrap();
    fs::copy(&device, &log).unwrap();
    cluster.restart_daemon(0);
    cluster.create_network_at(0, "repaired");
    assert!(cluster.read(0, |state| state.network(network).is_some()));
}

/// The daemon has saved the new epoch, but has not rewritten its log.
#[test(slow, namespaces)]
fn a_forced_cluster_that_was_interrupted_is_finished_at_the_next_start() {
    let mut cluster = Cluster::with_workers(1);
    cluster.stop_daemon(1);
    cluster.stop_daemon(0);
    let old_files = ["raft/raft.redb", "raft/raft.journal", "position"]
        .map(|name| cluster.nodes[0].dir.path().join(name))
        .map(|file| (fs::read(&file).unwrap(), file));
    cluster.restart_daemon(0);
    assert_eq!(force(&cluster, 0), Ok(()));
    let epoch = cluster.read(0, |state| state.cluster().unwrap().epoch);

    cluster.stop_daemon(0);
    for (content, file) in old_files {
        fs::write(file, content).unwrap();
    }
    (0..2).for_each(|node| cluster.restart_daemon(node));
    wait_until("the worker is in the new epoch", TIMEOUT * 2, || {
        cluster.nodes[1]
            .handle
            .assignment()
            .is_some_and(|assignment| assignment.epoch == epoch)
    });
}

/// Copies the first node's state, as a snapshot of its machine would.
fn take_snapshot(cluster: &mut Cluster) -> TempDir {
    let snapshot = tempfile::tempdir().unwrap();
    cluster.stop_daemon(0);
    copy_state(cluster.nodes[0].dir.path(), snapshot.path());
    cluster.restart_daemon(0);
    cluster.propose(0, Operation::Tick {}).unwrap();
    snapshot
}

fn roll_back(cluster: &mut Cluster, snapshot: &TempDir) {
    cluster.stop_daemon(0);
    copy_state(snapshot.path(), cluster.nodes[0].dir.path());
    cluster.restart_daemon(0);
}

fn copy_state(from: &Path, to: &Path) {
    let files = ["node.json", "assignment.json", "position", "raft"].map(|name| from.join(name));
    let status = Command::new("cp").arg("-a").args(files).arg(to).status();
    assert!(status.unwrap().success());
}

fn wait_until_it_is_held(cluster: &Cluster, reason: &str) {
    let explains = |findings: Vec<Finding>| {
        findings
            .iter()
            .any(|finding| finding.cause == Cause::CannotReturn && finding.problem.contains(reason))
    };
    wait_until("the manager and the worker say why", TIMEOUT * 2, || {
        explains(cluster.nodes[0].handle.swarm_findings())
            && explains(cluster.nodes[1].handle.findings())
    });
}

fn drain_worker(cluster: &Cluster) {
    let id = cluster.nodes[1].handle.local_status().node_id.unwrap();
    let mut node = cluster.read(0, |state| state.node(id).unwrap().clone());
    node.spec.availability = Availability::Drain;
    let update = Operation::UpdateNode {
        id,
        version: node.meta.version,
        spec: node.spec,
    };
    cluster.propose(0, update).unwrap();
}

fn backup(cluster: &Cluster) -> Vec<u8> {
    cluster.run(0, cluster.nodes[0].handle.backup()).unwrap()
}

fn restore(cluster: &Cluster, node: usize, backup: Vec<u8>, mode: RestoreMode) {
    let restored = cluster.nodes[node]
        .handle
        .restore(backup, "eth1".into(), mode);
    cluster.run(node, restored).unwrap();
}

fn wait_until_it_follows(cluster: &Cluster, worker: usize, manager: usize) {
    let epoch = cluster.read(manager, |state| state.cluster().unwrap().epoch);
    wait_until(
        "the worker has an assignment of this manager",
        TIMEOUT * 2,
        || {
            cluster.nodes[worker]
                .handle
                .assignment()
                .is_some_and(|assignment| assignment.epoch == epoch)
        },
    );
}
