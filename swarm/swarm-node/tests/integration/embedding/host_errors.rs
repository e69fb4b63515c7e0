//! A problem of the host has its own kind, and leads to the operating system's error.

use std::{fs, io, iter::successors, net::TcpListener};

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

#[track_caller]
fn kinds(error: &Error) -> (ErrorKind, io::ErrorKind) {
    let cause = successors(std::error::Error::source(error), |error| error.source())
        .find_map(|error| error.downcast_ref::<io::Error>());
    (
        error.kind(),
        cause.unwrap_or_else(|| panic!("{error:?}")).kind(),
    )
}
