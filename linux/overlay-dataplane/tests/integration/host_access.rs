//! The host's routes into overlay networks. The isolation matrix shows that they serve nobody else.

use std::time::Duration;

use overlay_dataplane::{HostAccess, NetworkKind, Service};
use test_harness::wait_until;

use crate::{
    attachments::{attach, attachment, detach, new_netns, with_ports},
    cluster::{Cluster, Kind},
    dns::{query, try_exchange},
    programs::{ask, expect, ip, serve, shell, udp_socket},
};

#[test(namespaces, programs("ip"))]
fn a_router_leads_the_host_to_the_workloads_vips_and_names_of_its_network() {
    let mut cluster = Cluster::new(2);
    cluster.add_network(1, |network| {
        network.subnets.push("fd00:1::/64".parse().unwrap());
        network.kind = NetworkKind::Internal;
    });
    let web = Service::new("web").with_vip("1", ip("10.0.1.100"));
    cluster.update_all(|state| state.set_service("web", web.clone()));
    let server = cluster.add_workload(1, 12, &[1], Some("web"));
    serve(&server, "web");
    serve(&cluster.add_dual_stack_workload(0, 13, &[1]), "near");

    let mut router = attachment(&new_netns(), 11, 1, "eth0");
    router.host_access = HostAccess::Networks;
    attach(&cluster, 11, &router);
    cluster.restart_plane(0);

    let host = cluster.hosts[0].netns();
    expect("web 10.0.1.11", || ask(host, ip("10.0.1.12"), 80));
    expect("web 10.0.1.11", || ask(host, ip("10.0.1.100"), 80));
    expect("near fd00:1::11", || ask(host, ip("fd00:1::13"), 80));

    let socket = udp_socket(host, ip("10.0.1.11"), 53);
    wait_until("the host resolves a name", TIMEOUT, || {
        let answer = try_exchange(&socket, &query(1, &["web"]));
        answer.is_some_and(|answer| answer.ends_with(&[10, 0, 1, 100]))
    });

    // The router is no way out of the internal network.
    serve(host, "host");
    shell(&server, "ip route add default via 10.0.1.11");
    assert_eq!(ask(&server, ip("192.0.2.10"), 80), None);

    detach(&cluster, 11);
    assert_eq!(shell(host, "ip route show 10.0.1.0/24"), "");
}

#[test(namespaces, programs("ip"))]
fn the_host_reaches_a_workload_at_its_addresses_unless_it_routes_them_elsewhere() {
    let cluster = Cluster::new(1);
    cluster.add_dual_stack_network(1, Kind::Kernel);
    let host = cluster.hosts[0].netns();
    let netns = new_netns();
    serve(&netns, "web");

    let mut workload = attachment(&netns, 11, 1, "eth0");
    workload.host_access = HostAccess::Addresses;
    attach(&cluster, 11, &workload);
    expect("web 172.18.0.1", || ask(host, ip("10.0.1.11"), 80));
    wait_until("IPv6 works", TIMEOUT, || {
        ask(host, ip("fd00:1::11"), 80).is_some()
    });

    shell(host, "ip route add 10.0.1.0/25 via 192.0.2.99");
    wait_until("the host's own route wins", TIMEOUT, || {
        shell(host, "ip route get 10.0.1.11").contains("via 192.0.2.99")
    });

    // A router would be useless without its route.
    workload.host_access = HostAccess::Networks;
    let changed = cluster.planes[0].update(|state| state.set_workload("w11", workload));
    changed.unwrap();
    let report = cluster.sync(0);
    let reason = &report.workload_failure("w11").unwrap().reason;
    assert!(reason.contains("10.0.1.0/25"), "{reason}");
    assert!(shell(host, "ip route get 10.0.1.200 || true").is_empty());
}

#[test(namespaces, programs("ip"))]
fn a_host_without_an_ipv6_address_reaches_that_of_a_workload() {
    let cluster = Cluster::with_prepared_hosts(1, |_, host| {
        shell(host.netns(), "ip -6 address flush scope global");
    });
    cluster.add_dual_stack_network(1, Kind::Kernel);
    let host = cluster.hosts[0].netns();

    // Only a workload that the host has to reach is a reason to turn IPv6 on.
    let other = new_netns();
    serve(&other, "other");
    attach(
        &cluster,
        12,
        &with_ports(&cluster, 12, attachment(&other, 12, 1, "eth0")),
    );
    cluster.sync(0);
    assert_eq!(shell(host, "ip -6 address show scope global"), "");

    let netns = new_netns();
    serve(&netns, "web");
    let mut workload = attachment(&netns, 11, 1, "eth0");
    workload.host_access = HostAccess::Addresses;
    attach(&cluster, 11, &workload);
    let gateway = "fd73:aeaa:b819::ac12:1";
    expect(&format!("web {gateway}"), || {
        ask(host, ip("fd00:1::11"), 80)
    });
    expect(&format!("other {gateway}"), || ask(host, ip(gateway), 9012));

    detach(&cluster, 11);
    assert_eq!(cluster.sync(0).check(), Ok(()));
    assert_eq!(shell(host, "ip -6 address show scope global"), "");
}

#[test(namespaces, programs("ip"))]
fn a_second_router_takes_over_the_route_of_the_first() {
    let cluster = Cluster::new(1);
    cluster.add_dual_stack_network(1, Kind::Kernel);
    serve(&cluster.add_workload(0, 13, &[1], None), "web");

    for number in [11, 12] {
        let mut router = attachment(&new_netns(), number, 1, "eth0");
        router.host_access = HostAccess::Networks;
        attach(&cluster, number, &router);
    }

    let host = cluster.hosts[0].netns();
    let is_first = ask(host, ip("10.0.1.13"), 80).unwrap() == "web 10.0.1.11";
    let [used, other] = if is_first { [11, 12] } else { [12, 11] };
    detach(&cluster, used);
    assert_eq!(
        ask(host, ip("10.0.1.13"), 80),
        Some(format!("web 10.0.1.{other}"))
    );
}

const TIMEOUT: Duration = Duration::from_secs(30);
