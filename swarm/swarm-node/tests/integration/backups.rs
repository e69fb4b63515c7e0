//! Backups of swarms that run tasks, and managers whose disks fail.

use std::{
    fs::{self, File},
    io,
    net::SocketAddr,
    os::{fd::AsRawFd as _, unix::fs::symlink},
};

use nix::{
    fcntl::{FcntlArg, SealFlag, fcntl},
    sys::memfd::{MFdFlags, memfd_create},
};
use serde_json::json;
use swarm_node::{
    BackupSummary,
    unstable::{LocalState, RestoreMode},
};
use swarm_state::State;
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
fn the_only_manager_restores_its_corrupt_log_and_a_newer_service_keeps_its_names() {
    let mut cluster = Cluster::with_workers(1);
    cluster.create_network(json!({"Name": "app"}));
    let backup = backup(&cluster);

    let mut spec = internal_service("later", "app", 1);
    spec["EndpointSpec"] = published_service(1)["EndpointSpec"].take();
    spec["TaskTemplate"]["Placement"] = json!({"Constraints": ["node.role==worker"]});
    let service = cluster.create_service(spec);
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
    cluster.leave(0);
    assert!(!cluster.raft_log(0).exists());
    restore(&cluster, 0, backup, RestoreMode::Recover);

    wait_until_it_follows(&cluster, 1, 0);
    assert_eq!(
        cluster.read(0, |state| state.lost_service("later")),
        Some(service)
    );
    wait_until("it has left the routing mesh", TIMEOUT, || {
        get(&cluster.client, published).is_err()
    });
    assert_eq!(names(), before);
    get(&task, vip).unwrap();
}

#[test(slow, namespaces)]
fn the_backup_of_a_locked_swarm_needs_no_key_and_attracts_the_workers_of_a_locked_manager() {
    let mut cluster = Cluster::new(3);
    init_locked(&cluster);
    cluster.join(1, false);
    let backup = backup(&cluster);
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
    let old_log = fs::read(cluster.raft_log(0)).unwrap();
    cluster.restart_daemon(0);
    assert_eq!(force(&cluster, 0), Ok(()));
    let epoch = cluster.read(0, |state| state.cluster().unwrap().epoch);

    cluster.stop_daemon(0);
    fs::write(cluster.raft_log(0), old_log).unwrap();
    (0..2).for_each(|node| cluster.restart_daemon(node));
    wait_until("the worker is in the new epoch", TIMEOUT * 2, || {
        cluster.nodes[1]
            .handle
            .assignment()
            .is_some_and(|assignment| assignment.epoch == epoch)
    });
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
