//! What a process with limited rights can do. Capabilities belong to a thread, and pass to those that it starts.

use std::thread;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use overlay_dataplane::{Config, DataPlane, Protocol, PublishedPort, dns, health, host};
use overlay_linux::link::IpVersion;
use rustix::thread::{CapabilitySet, CapabilitySets, set_capabilities};

use crate::{
    attachments::{attach, attachment, expect_ports, new_netns, with_ports},
    cluster::{Cluster, Kind},
    dns::lookup,
    programs::{ask, expect, ip, serve},
};

#[test(namespaces)]
fn the_documented_capabilities_are_enough() {
    keep_only(documented());
    assert_eq!(overlay_dataplane::check_kernel(), Ok(()));

    let cluster = Cluster::new(2);
    cluster.add_dual_stack_network(1, Kind::Encrypted);
    let server = new_netns();
    serve(&server, "web");
    let mut workload = with_ports(&cluster, 11, attachment(&server, 11, 1, "eth0"));
    workload
        .host_ports
        .push(PublishedPort::new(Protocol::Tcp, 80, 80));
    attach(&cluster, 11, &workload);
    let client = new_netns();
    attach(&cluster, 12, &attachment(&client, 12, 1, "eth0"));

    assert_eq!(lookup(&server, "w12"), "10.0.1.12");
    expect("web 10.0.1.12", || ask(&client, ip("10.0.1.11"), 80));
    expect("web 192.0.2.99", || {
        ask(&cluster.client, cluster.addr(0), 80)
    });
    expect_ports(&cluster, 11, "web");
}

#[test(namespaces)]
fn the_start_names_the_one_capability_that_is_missing() {
    for (name, capability) in documented().iter_names() {
        let start = thread::spawn(move || {
            new_netns().enter().unwrap();
            keep_only(documented() - capability);
            let dir = tempfile::tempdir().unwrap();
            DataPlane::start(Config::new("0", ip("127.0.0.1"), dir.path())).map(drop)
        });

        let error = start.join().unwrap().unwrap_err().to_string();
        assert!(error.contains(&format!("without CAP_{name};")), "{error}");
    }
}

#[test(namespaces)]
fn a_host_that_cannot_be_read_is_not_taken_for_an_empty_one() {
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, 0, hard).unwrap();
    let results = [
        host::gateway_network(None, &[]).map(drop),
        dns::host_servers().map(drop),
        dns::resolv_conf(&[], &[]).map(drop),
        health::check_forwarding("lo", IpVersion::V4).map(drop),
    ];
    setrlimit(Resource::RLIMIT_NOFILE, soft, hard).unwrap();

    assert!(results.iter().all(Result::is_err), "{results:?}");
}

/// The capabilities in the first of the README's limits.
fn documented() -> CapabilitySet {
    let (_, limits) = include_str!("../../README.md")
        .split_once("## Limits\n\n- ")
        .unwrap();
    let (first, _) = limits.split_once("\n- ").unwrap();
    first
        .split('`')
        .filter_map(|word| CapabilitySet::from_name(word.strip_prefix("CAP_")?))
        .collect()
}

fn keep_only(set: CapabilitySet) {
    let sets = CapabilitySets {
        effective: set,
        permitted: set,
        inheritable: CapabilitySet::empty(),
    };
    set_capabilities(None, sets).unwrap();
}
