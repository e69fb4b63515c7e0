//! Sockets that outlive the program that has opened them.

use std::fs;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::path::Path;
use std::time::Duration;

use overlay_linux::keeper::{Kept, SocketKeeper};
use overlay_linux::netns::NetNs;
use overlay_linux::process::{ProcessId, Signal};
use test_harness::wait_until;

#[test(namespaces)]
fn the_next_run_gets_exactly_the_sockets_that_were_in_use() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("keeper");
    let first = SocketKeeper::start(&file, HOLD_TIME).unwrap();

    // These are more than fit into one message, and than are queued without merging.
    let mut addresses = Vec::new();
    let mut in_use = Vec::new();
    for number in 0..200 {
        let (addr, kept) = open(&first, &number.to_string());
        addresses.push(addr);
        in_use.extend((number % 2 == 0).then_some(kept));
    }
    first.hand_over();
    drop(in_use);

    let second = SocketKeeper::start(&file, HOLD_TIME).unwrap();
    for (number, addr) in addresses.into_iter().enumerate() {
        let claimed = second.claim(&number.to_string());
        let claimed = claimed.map(|(fd, _)| UdpSocket::from(fd).local_addr().unwrap());
        assert_eq!(claimed, (number % 2 == 0).then_some(addr));
    }
    assert!(first.take_failure().is_none() && second.take_failure().is_none());

    second.hand_over();
    SocketKeeper::remove(&file).unwrap();
}

#[test]
fn a_killed_keeper_is_replaced_and_the_last_one_ends_by_itself() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("keeper");
    let keeper = SocketKeeper::start(&file, Duration::from_secs(1)).unwrap();
    let (addr, _kept) = open(&keeper, "socket");

    let killed = process(&file);
    killed.kill(Signal::SIGKILL).unwrap();
    wait_until("it is replaced", HOLD_TIME, || pid(&file) != killed.pid);
    let replacement = process(&file);
    assert!(UdpSocket::bind(addr).is_err());

    keeper.hand_over();
    wait_until("it has ended", HOLD_TIME, || !replacement.is_alive());
    wait_until("the port is free", HOLD_TIME, || {
        UdpSocket::bind(addr).is_ok()
    });
}

#[test(namespaces)]
fn a_copy_of_the_file_on_another_host_names_no_keeper() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("keeper");
    let keeper = SocketKeeper::start(&file, HOLD_TIME).unwrap();
    let original = process(&file);

    let copy = dir.path().join("copy");
    fs::copy(&file, &copy).unwrap();
    let other_host = NetNs::create().unwrap();
    let removed = other_host.run(|| SocketKeeper::remove(&copy));
    removed.unwrap().unwrap();
    assert!(original.is_alive());

    keeper.hand_over();
    SocketKeeper::remove(&file).unwrap();
    assert!(!original.is_alive());
}

#[test]
fn the_keeper_inherits_no_descriptors() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("keeper");

    // Unlike `try_clone`, `dup` leaves out CLOEXEC, as socket activation does.
    let _inheritable = nix::unistd::dup(UdpSocket::bind("127.0.0.1:0").unwrap()).unwrap();
    let _keeper = SocketKeeper::start(&file, HOLD_TIME).unwrap();

    let descriptors = format!("/proc/{}/fd", pid(&file));
    wait_until("it has only stdio", HOLD_TIME, || count(&descriptors) == 3);
    SocketKeeper::remove(&file).unwrap();
}

#[test(namespaces)]
fn stopped_keepers_leave_no_threads_descriptors_or_children() {
    let dir = tempfile::tempdir().unwrap();
    let usage = || {
        let children = fs::read_to_string("/proc/thread-self/children").unwrap();
        (count("/proc/self/task"), count("/proc/self/fd"), children)
    };
    let before = usage();

    // With a file of its own, no keeper is ended by its successor.
    let files: Vec<_> = (0..50)
        .map(|number| dir.path().join(number.to_string()))
        .collect();
    for (number, file) in files.iter().enumerate() {
        let keeper = SocketKeeper::start(file, 10 * HOLD_TIME).unwrap();
        let _kept = open(&keeper, "socket");
        if number % 2 == 0 {
            keeper.hand_over();
        }
    }
    wait_until("nothing is left", HOLD_TIME, || usage() == before);

    for file in &files {
        assert!(process(file).is_alive());
        SocketKeeper::remove(file).unwrap();
    }
}

fn count(dir: &str) -> usize {
    fs::read_dir(dir).unwrap().count()
}

/// Opens a socket of which only the keeper has a copy.
fn open(keeper: &SocketKeeper, name: &str) -> (SocketAddr, Kept) {
    let opened: io::Result<_> = keeper.open(name, || UdpSocket::bind("127.0.0.1:0"));
    let (socket, kept) = opened.unwrap();
    (socket.local_addr().unwrap(), kept)
}

fn process(file: &Path) -> ProcessId {
    ProcessId::of(pid(file)).unwrap()
}

fn pid(file: &Path) -> u32 {
    let text = fs::read_to_string(file).unwrap();
    text.split_whitespace().next().unwrap().parse().unwrap()
}

const HOLD_TIME: Duration = Duration::from_secs(30);
