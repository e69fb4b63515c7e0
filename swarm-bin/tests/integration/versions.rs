//! The version policy of `docs/handbook/upgrades.md`, with real daemons.

use std::fs;

use serde_json::Value;

use crate::machine::{Machine, Site};

#[test(slow, root)]
fn only_neighbouring_versions_run_together() {
    let site = Site::new();
    let [manager, worker, newcomer] =
        ["manager", "worker", "newcomer"].map(|name| site.add_machine(name, &[]));
    run(&manager, 5);
    manager.sh("swarm-bin swarm init --advertise-addr eth1");
    let token = manager.sh("swarm-bin swarm join-token -q worker");
    let join = format!("swarm-bin swarm join --token {token} {}", manager.addr);
    run(&worker, 4);
    worker.sh(&join);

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
    manager.eventually("swarm-bin doctor > report; ! grep 'different versions' report");

    manager.stop("daemon", "TERM");
    let checksums = "find /var/lib/swarm-bin -type f | sort | xargs md5sum";
    let before = manager.sh(checksums);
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
    assert_eq!(manager.sh(checksums), before);
}

#[test(slow, root)]
fn the_data_directory_and_the_backup_of_version_0_2_still_work() {
    let host = Site::new().add_machine("host", &[]);
    let recording = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/fixtures/0.2/manager.tar.gz"
    );
    fs::copy(recording, host.path("/root/manager.tar.gz")).unwrap();
    host.sh("tar -xzf manager.tar.gz; mv data /var/lib/swarm-bin");
    let request = "timeout 5 busybox wget -q -O - http://192.168.99.1:8080 | grep web";

    host.start_daemon();
    host.eventually(request);
    host.sh("swarm-bin swarm leave --force");

    run(&host, 4);
    let error = host.run("swarm-bin restore backup").expect_error();
    assert!(error.contains("too old for version 0.4.0"), "{error}");

    host.stop("daemon", "TERM");
    host.start_daemon();
    host.sh("swarm-bin restore backup");
    host.eventually(request);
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
        r"if [ ! -e /opt/swarm-bin ]; then
              cp /usr/local/bin/swarm-bin /opt
              grep -aboP '0\.\d+\.0\.\.={version}' /opt/swarm-bin > /opt/ranges
          fi
          while IFS=: read offset range; do
              printf 0.{}.0..=0.{minor}.0------------ |
                  dd of=/opt/swarm-bin bs=1 seek=$offset count=${{#range}} conv=notrunc
          done < /opt/ranges",
        minor - 1
    ));
}
