//! A workload's own host decides what reaches it, even if the host that the client contacts is out of date.

use overlay_dataplane::{Protocol, Service, State};

use crate::{
    cluster::{Cluster, block_on},
    programs::{ask, expect, ip, serve},
};

#[test(namespaces)]
fn a_stale_host_does_not_reach_the_heir_of_an_ingress_address() {
    let cluster = with_stale_host();
    update(&cluster, |state| {
        let workload = state.workload("w11").unwrap().clone();
        state.remove_endpoint("w11", "ingress");
        state.remove_workload("w11");
        state.set_workload("heir", workload).unwrap();
    });
    assert_closed(&cluster);
}

#[test(namespaces)]
fn a_stale_host_opens_neither_a_former_port_nor_a_revoked_permission() {
    let cluster = with_stale_host();
    update(&cluster, |state| state.set_service("web", web(81)));
    assert_closed(&cluster);

    let publish_from = |clients: &str| {
        let mut service = web(80);
        service.access.publish_from = Some(clients.parse().unwrap());
        update(&cluster, |state| state.set_service("web", service));
    };
    publish_from("192.0.2.98");
    assert_closed(&cluster);
    publish_from("192.0.2.99:8080, fd99::99");
    assert_open(&cluster);

    // The host's own clients are trusted until it is declared down.
    let stale = cluster.hosts[0].netns();
    expect("web 10.0.0.1", || ask(stale, ip("127.0.0.1"), 8080));
    update(&cluster, |state| {
        let mut host = state.hosts().next().unwrap().1.clone();
        host.is_down = true;
        state.set_host("0", host);
    });
    for addr in ["127.0.0.1", "::1"] {
        assert_eq!(ask(stale, ip(addr), 8080), None, "{addr}");
    }
    assert_open(&cluster);
}

/// Host 1 serves port 8080, and the data plane of host 0 has stopped.
fn with_stale_host() -> Cluster {
    let cluster = Cluster::new(2);
    cluster.update_all(|state| state.set_service("web", web(80)));
    serve(&cluster.add_workload(1, 11, &[0], Some("web")), "web");
    block_on(cluster.planes[0].stop());
    assert_open(&cluster);
    cluster
}

fn web(target: u16) -> Service {
    Service::new("web").with_port(Protocol::Tcp, 8080, target)
}

fn update(cluster: &Cluster, change: impl FnOnce(&mut State)) {
    cluster.planes[1].update(change);
    assert_eq!(cluster.sync(1).check(), Ok(()));
}

#[track_caller]
fn assert_open(cluster: &Cluster) {
    expect("web 192.0.2.99", || {
        ask(&cluster.client, ip("192.0.2.10"), 8080)
    });
    expect("web fd99::99", || {
        ask(&cluster.client, ip("fd99::10"), 8080)
    });
}

#[track_caller]
fn assert_closed(cluster: &Cluster) {
    for addr in ["192.0.2.10", "fd99::10"] {
        assert_eq!(ask(&cluster.client, ip(addr), 8080), None, "{addr}");
    }
}
