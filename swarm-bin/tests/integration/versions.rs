//! The version policy of `docs/handbook/upgrades.md`, with real daemons.

use std::{env, fs};

use serde_json::{Value, json};

use crate::machine::{Machine, Site};

#[test(slow, root)]
fn only_neighbouring_versions_run_together() {
    let site = Site::new();
    let [manager, worker, newcomer] =
        ["manager", "worker", "newcomer"].map(|name| site.add_machine(name, &[]));
    run(&manager, 4);
    manager.sh("swarm-bin swarm init --advertise-addr eth1");
    let join = join_command(&manager);
    run(&worker, 4);
    worker.sh(&join);
    run(&manager, 5);
    manager.eventually("swarm-bin doctor | grep 'different versions'");

    // 0.6 would suit the manager, but not the worker.
    for (minor, reason) in [
        (3, "too old"),
        (7, "too new"),
        (6, "a node with version 0.4.0"),
    ] {
        run(&newcomer, minor);
        let error = newcomer.run(&join).expect_error();
        assert!(error.contains(reason), "{error}");
    }
    assert_eq!(manager.sh("swarm-bin node ls -q | wc -l"), "2");

    // A mixed swarm is a note at first, and a problem after a day.
    manager.eventually("swarm-bin doctor > report; tr -s ' \n' ' ' < report | grep '0.4.0 on worker; 0.5.0 on manager'");
    for (machine, minor) in [(&worker, 4), (&manager, 5)] {
        let path = machine.path("/var/lib/swarm-bin/node.json");
        let mut state: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
        state["installed"]["since"] = "2020-01-01T00:00:00Z".into();
        fs::write(path, state.to_string()).unwrap();
        run(machine, minor);
    }
    manager.eventually("! swarm-bin doctor > report && grep 'more than a day' report");

    // A member that was left behind is told why, and returns when it has caught up.
    run(&manager, 6);
    worker.eventually("grep 'this node is too old' /var/log/daemon.log");
    run(&worker, 5);
    run(&worker, 6);
    manager.eventually("swarm-bin doctor > report && ! grep 'different versions' report");

    // Now the cluster version keeps even the neighbouring version out, also after a restore.
    run(&newcomer, 5);
    let refusal = format!("{join} 2>&1 | grep 'the cluster version is 0.6'");
    newcomer.sh(&refusal);
    manager.sh("swarm-bin backup backup; swarm-bin swarm leave --force; swarm-bin restore backup");
    newcomer.sh(&refusal);

    manager.stop("daemon", "TERM");
    let before = manager.sh(CHECKSUMS);
    for (minor, reason) in [
        (5, "cannot be downgraded"),
        (8, "too old for version 0.8.0"),
    ] {
        install(&manager, minor);
        let output = manager.sh("/opt/swarm-bin daemon 2>&1 || echo status $?");
        assert!(
            output.contains(reason) && output.ends_with("status 2"),
            "{output}"
        );
    }
    assert_eq!(manager.sh(CHECKSUMS), before);
}

#[test(slow, root)]
fn the_data_directory_and_the_backup_of_version_0_3_still_work() {
    expect_recording_to_work(3);
}

#[test(slow, root)]
fn the_data_directory_and_the_backup_of_version_0_4_still_work() {
    expect_recording_to_work(4);
}

fn expect_recording_to_work(minor: u8) {
    let host = Site::new().add_machine("host", &[]);
    let recording = format!(
        "{}/tests/fixtures/0.{minor}/manager.tar.gz",
        env!("CARGO_MANIFEST_DIR")
    );
    let is_current = minor.to_string() == env!("CARGO_PKG_VERSION_MINOR");
    if is_current && env::var_os("RECORD_FIXTURES").is_some() {
        record(&host);
        fs::copy(host.path("/root/manager.tar.gz"), &recording).unwrap();
    }

    fs::copy(recording, host.path("/root/manager.tar.gz")).unwrap();
    host.sh("tar -xzf manager.tar.gz; mv data /var/lib/swarm-bin");

    host.start_daemon();
    host.eventually(REQUEST);
    host.sh("swarm-bin swarm leave --force");

    let too_new = minor + 2;
    run(&host, too_new);
    let error = host.run("swarm-bin restore backup").expect_error();
    let reason = format!("too old for version 0.{too_new}.0");
    assert!(error.contains(&reason), "{error}");

    host.stop("daemon", "TERM");
    host.start_daemon();
    host.sh("swarm-bin restore backup");
    host.eventually(REQUEST);
}

#[test(slow, root)]
fn files_from_before_the_first_release_are_refused_and_left_alone() {
    let host = Site::new().add_machine("host", &[]);
    run(&host, 2);
    create_swarm(&host);
    host.sh("swarm-bin backup backup");
    let task = host.sh(TASK_PID);
    host.stop("daemon", "TERM");

    // Nothing but the version may be read, so the files need nothing else.
    let path = host.path("/var/lib/swarm-bin/node.json");
    let stated: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    let memberships = [json!({}), json!({"installed": stated["installed"]}), stated];
    for membership in &memberships {
        fs::write(&path, membership.to_string()).unwrap();
        let before = host.sh(CHECKSUMS);

        let output = host.sh("swarm-bin daemon 2>&1 || echo status $?");
        assert!(output.contains(NO_UPGRADE), "{output}");
        assert!(output.ends_with("status 2"), "{output}");
        let error = host
            .run("swarm-bin raft-log --data-dir /var/lib/swarm-bin")
            .expect_error();
        assert!(error.contains(NO_UPGRADE), "{error}");
        assert_eq!(host.sh(CHECKSUMS), before);
        host.sh(REQUEST);
    }

    run(&host, 2);
    host.eventually(REQUEST);
    assert_eq!(host.sh(TASK_PID), task);

    host.sh("swarm-bin swarm leave --force");
    host.stop("daemon", "TERM");
    host.start_daemon();
    host.write("/root/unstated", "{\"membership\":{}}\nsnapshot");
    for backup in ["backup", "unstated"] {
        let error = host
            .run(&format!("swarm-bin restore {backup}"))
            .expect_error();
        assert!(error.contains(NO_UPGRADE), "{error}");
    }
}

#[test(slow, root)]
fn peers_from_before_the_first_release_are_refused_in_both_directions() {
    let site = Site::new();
    let [old, new] = ["old", "new"].map(|name| site.add_machine(name, &[]));
    run(&old, 2);
    new.start_daemon();

    for (manager, newcomer) in [(&old, &new), (&new, &old)] {
        manager.sh("swarm-bin swarm init --advertise-addr eth1");
        let error = newcomer.run(&join_command(manager)).expect_error();
        assert!(error.contains(NO_UPGRADE), "{error}");
        assert_eq!(manager.sh("swarm-bin node ls -q | wc -l"), "1");
        manager.sh("swarm-bin swarm leave --force");
    }
}

#[test(slow, root)]
fn a_refused_member_keeps_its_membership_and_its_task() {
    let site = Site::new();
    let [worker, manager] = ["worker", "manager"].map(|name| site.add_machine(name, &[]));
    run(&manager, 4);
    run(&worker, 4);
    manager.sh("swarm-bin swarm init --advertise-addr eth1");
    worker.sh(&join_command(&manager));
    manager.sh(
        "swarm-bin service create --name web --constraint node.role==worker -p 8080:8080 hello",
    );
    let task = worker.sh(TASK_PID);

    run(&manager, 5);
    run(&manager, 6);
    worker.eventually("grep 'this node is too old' /var/log/daemon.log");
    worker.sh(REQUEST);

    run(&worker, 5);
    manager.eventually("swarm-bin doctor | tr -s ' \n' ' ' | grep '0.5.0 on worker'");
    assert_eq!(worker.sh(TASK_PID), task);
}

fn join_command(manager: &Machine) -> String {
    let token = manager.sh("swarm-bin swarm join-token -q worker");
    format!("swarm-bin swarm join --token {token} {}", manager.addr)
}

fn create_swarm(host: &Machine) {
    host.sh("swarm-bin swarm init --advertise-addr eth1
             swarm-bin network create --attachable app
             swarm-bin service create --name web --network app -p 8080:8080 hello");
    host.eventually(REQUEST);
}

/// Writes `manager.tar.gz`, and leaves the host without a daemon or a data directory.
fn record(host: &Machine) {
    host.start_daemon();
    create_swarm(host);
    host.sh("swarm-bin network expose app; swarm-bin backup backup");
    host.stop("daemon", "TERM");

    // The routers are mounted namespaces, which would not survive a reboot either.
    host.sh("mkdir data; tar -c -C /var/lib/swarm-bin --exclude=routers . | tar -x -C data");
    host.sh("tar -czf manager.tar.gz data backup");

    host.start_daemon();
    host.sh("swarm-bin swarm leave --force");
    host.stop("daemon", "TERM");
    host.sh("rm -r data backup /var/lib/swarm-bin");
}

/// Replaces the machine's daemon with one of version `0.MINOR.0`.
fn run(machine: &Machine, minor: u8) {
    if machine.path("/run/daemon.started").exists() {
        machine.stop("daemon", "TERM");
    }
    install(machine, minor);
    machine.start("daemon", "/opt/swarm-bin daemon");
    machine.eventually("swarm-bin info");
}

/// Patches the range of supported versions in a copy of the binary, so the daemon needs no test option.
fn install(machine: &Machine, minor: u8) {
    let version = env!("CARGO_PKG_VERSION");
    machine.sh(&format!(
        r"cp --remove-destination /usr/local/bin/swarm-bin /opt # tasks may still run the last copy
          if [ ! -e /opt/ranges ]; then
              grep -aboP '0\.\d+\.0\.\.={version}' /opt/swarm-bin > /opt/ranges
          fi
          while IFS=: read offset range; do
              printf 0.{}.0..=0.{minor}.0------------ |
                  dd of=/opt/swarm-bin bs=1 seek=$offset count=${{#range}} conv=notrunc
          done < /opt/ranges",
        minor - 1
    ));
}

const REQUEST: &str = "timeout 5 busybox wget -q -O - http://192.168.99.1:8080 | grep web";
const TASK_PID: &str = "cat /var/lib/swarm-bin/tasks/*/processes.json";
const CHECKSUMS: &str = "find /var/lib/swarm-bin -type f ! -name log | sort | xargs md5sum";
const NO_UPGRADE: &str = "there is no upgrade from versions before 0.3";
