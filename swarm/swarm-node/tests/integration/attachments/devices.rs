//! TAP devices in other namespaces, and the descriptors that attachments take.

use std::fs::File;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use overlay_lab::{Guest, GuestSettings};
use swarm_node::{AttachOptions, ErrorKind};
use test_harness::wait_until;

use super::{Container, ask};
use crate::cluster::{Cluster, TIMEOUT};

#[test(namespaces)]
fn a_tap_device_in_another_namespace_survives_a_restart_and_goes_with_that_namespace() {
    test_harness::require_tun();
    let mut cluster = Cluster::with_app(0);
    let db = Container::serving("db");
    let server = cluster.attach(0, db.options("app")).status().addresses[0].addr();

    let jail = Container::new("jail");
    let guest = Guest::start(&jail.netns, "tap0").unwrap();
    let options = AttachOptions::tap("vm", "tap0", "app");
    let error = cluster.try_attach(0, options.clone()).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NotFound);

    let vm = cluster
        .attach(0, options.tap_namespace(jail.path()))
        .status()
        .clone();
    let settings = GuestSettings {
        mac: vm.mac.octets(),
        addresses: vm.addresses.clone(),
        gateways: vm.gateways.clone(),
        mtu: vm.mtu,
    };
    guest.configure(&settings).unwrap();
    let reaches_db = || ask(guest.netns(), (server, 80).into()).is_ok();
    wait_until("the guest reaches db", TIMEOUT, reaches_db);

    cluster.stop_daemon(0);
    cluster.restart_daemon(0);
    cluster.attach(0, Container::new("after").options("app"));
    assert!(cluster.attached().contains("vm") && reaches_db());

    drop(jail);
    wait_until("it is detached", TIMEOUT, || {
        !cluster.attached().contains("vm")
    });
}

#[test(variant, namespaces)]
fn two_hundred_attachments_fit_the_usual_file_limit_and_the_error_names_it() {
    // The test itself holds one descriptor for each container, which a real runtime would not.
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, 1024 + 201, hard).unwrap();
    let cluster = Cluster::with_app(0);
    let containers: Vec<_> = (0..=200)
        .map(|number| Container::new(&format!("c{number}")))
        .collect();
    for container in &containers[1..] {
        cluster.attach(0, container.options("app"));
    }

    let mut others: Vec<_> = std::iter::from_fn(|| File::open("/dev/null").ok()).collect();
    others.truncate(others.len() - 20);
    let error = cluster
        .try_attach(0, containers[0].options("app"))
        .unwrap_err();
    drop(others);
    assert_eq!(error.kind(), ErrorKind::ResourceExhausted, "{error:?}");
    assert!(error.to_string().contains("1225 open files"), "{error:?}");
}
