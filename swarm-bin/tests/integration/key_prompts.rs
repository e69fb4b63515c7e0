//! Commands that ask for the unlock key do not show it on the terminal.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::time::Duration;

use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt};
use rustix::termios::{LocalModes, tcgetattr};
use test_harness::wait_until;

use crate::common::{BackgroundCommand, Cluster, CommandOutput, User, is_running, kill_process};

const TIMEOUT: Duration = Duration::from_secs(20);
const CTRL_C: &str = "\x03";

#[test(slow, programs("docker", "nsenter", "setsid"))]
fn the_unlock_key_is_not_echoed() {
    let cluster = Cluster::start(User::current(), 2);
    let node = &cluster.nodes[0];
    cluster
        .docker(0, "swarm init --advertise-addr eth1 --autolock")
        .expect_success();
    let key = cluster.docker(0, "swarm unlock-key -q").expect_success();
    kill_process(node.daemon_pid);
    wait_until("the daemon exits", TIMEOUT, || !is_running(node.daemon_pid));

    let raft_log = format!("raft-log --data-dir {}", cluster.data_dir(0));
    type_into(&cluster, &raft_log, CTRL_C).expect_error();
    type_into(&cluster, &raft_log, &key).expect_success();

    let _daemon = cluster.start_daemon(0);
    wait_until("the manager is locked", TIMEOUT, || {
        cluster
            .swarm_bin(0, "info")
            .stdout
            .contains("Swarm: locked")
    });
    let unlock = format!("-H {} swarm unlock", node.docker_host);
    assert!(
        type_into(&cluster, &unlock, CTRL_C)
            .stderr
            .contains("interrupted")
    );
    type_into(&cluster, &unlock, &key).expect_success();
}

/// Runs `swarm-bin` on a new terminal and types the input. Checks that the terminal shows no key,
/// and that its echo is on again afterwards.
fn type_into(cluster: &Cluster, line: &str, input: &str) -> CommandOutput {
    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
    let mut master = File::from(openpt(flags).unwrap());
    unlockpt(&master).unwrap();
    let terminal = ioctl_tiocgptpeer(&master, flags).unwrap();
    let is_echo_on = || {
        tcgetattr(&terminal)
            .unwrap()
            .local_modes
            .contains(LocalModes::ECHO)
    };

    let running = BackgroundCommand::start(
        cluster
            .session()
            .command("setsid")
            .args(["--wait", "--ctty"])
            .arg(&cluster.session().program)
            .args(line.split(' '))
            .stdin(terminal.try_clone().unwrap()),
    );
    wait_until("the echo is off", TIMEOUT, || !is_echo_on());
    master.write_all(input.as_bytes()).unwrap();
    let output = running.finish();
    assert!(is_echo_on(), "{output:?}");

    // Once the terminal is closed, reading fails after the last byte.
    drop(terminal);
    let mut shown = String::new();
    let _ = master.read_to_string(&mut shown);
    assert!(!shown.contains("SWMKEY"), "{shown}");
    output
}
