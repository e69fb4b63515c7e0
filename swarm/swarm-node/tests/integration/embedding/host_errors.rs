//! A problem of the host has its own kind, and names the operating system's error once.

use std::{error::Error as _, fs, io, net::TcpListener};

use overlay_lab::Lab;
use swarm_node::{ClusterOptions, Error, ErrorKind, State};

use super::Machine;

#[test(namespaces)]
fn an_unusable_data_directory_is_a_problem_of_the_host() {
    let mut lab = Lab::new().unwrap();
    let machine = Machine::new(&mut lab, 1);
    let dir = machine.data_dir();

    fs::write(&dir, "").unwrap();
    let error = machine.run(machine.builder().start()).unwrap_err();
    assert_eq!(
        kinds(&error),
        (ErrorKind::Host, io::ErrorKind::AlreadyExists)
    );
    fs::remove_file(&dir).unwrap();

    let node = machine.manager();
    fs::write(dir.join("attachments"), "").unwrap();
    let sandbox = machine.sandbox("client");
    let error = machine
        .run(node.attach(sandbox.options.clone()))
        .unwrap_err();
    assert_eq!(
        kinds(&error),
        (ErrorKind::Host, io::ErrorKind::AlreadyExists)
    );
}

#[test(namespaces)]
fn a_port_in_use_is_a_problem_of_the_host() {
    let mut lab = Lab::new().unwrap();
    let machine = Machine::new(&mut lab, 1);
    let occupy = |port| machine.run(async { TcpListener::bind(("0.0.0.0", port)).unwrap() });

    let node = machine.start();
    for port in [2377_u16, 7946] {
        let _other = occupy(port);
        let error = machine
            .run(node.init(ClusterOptions::default()))
            .unwrap_err();
        assert_eq!(kinds(&error), (ErrorKind::Host, io::ErrorKind::AddrInUse));
    }

    machine.run(node.init(ClusterOptions::default())).unwrap();
    machine.run(node.shutdown());
    let _other = occupy(2377);
    let State::Failed(error) = machine.start().status().state else {
        panic!("the node runs without its port");
    };
    assert_eq!(
        kinds(&error),
        (ErrorKind::NodeFailed, io::ErrorKind::AddrInUse)
    );
}

#[test(namespaces)]
fn a_raft_log_that_cannot_be_opened_is_a_problem_of_the_host() {
    let mut lab = Lab::new().unwrap();
    let machine = Machine::new(&mut lab, 1);
    let node = machine.start();
    machine.run(node.init(ClusterOptions::default())).unwrap();
    machine.run(node.shutdown());

    let log = machine.data_dir().join("raft/raft.redb");
    fs::remove_file(&log).unwrap();
    fs::create_dir(&log).unwrap();
    let State::Failed(error) = machine.start().status().state else {
        panic!("the node runs without its log");
    };
    assert_eq!(
        kinds(&error),
        (ErrorKind::NodeFailed, io::ErrorKind::IsADirectory)
    );
}

#[track_caller]
fn kinds(error: &Error) -> (ErrorKind, io::ErrorKind) {
    let source = error.source().unwrap_or_else(|| panic!("{error:?}"));
    let cause: &io::Error = source.downcast_ref().unwrap();

    // Programs print either the messages of all sources, as `anyhow` does, or the alternate form.
    let text = cause.to_string();
    assert!(!error.to_string().contains(&text), "{error}");
    assert!(format!("{error:#}").contains(&text), "{error:#}");
    assert!(cause.source().is_none());

    (error.kind(), cause.kind())
}
