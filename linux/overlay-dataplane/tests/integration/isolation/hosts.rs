//! The host stays as its administrator set it up.

use std::{sync::Arc, time::Duration};

use overlay_dataplane::{FailedObject, NetNs};
use overlay_linux::link::NetnsLink;
use test_harness::wait_until;

use crate::{
    cluster::{Cluster, Kind, block_on},
    programs::{add_neighbour, ask, expect, ip, serve, shell},
};

#[test(slow, namespaces, programs("sysctl", "ip"))]
fn a_host_routes_for_others_only_after_someone_else_has_turned_forwarding_on() {
    let mut cluster = Cluster::new(1);
    let _inner = add_inner_network(&cluster);
    cluster.add_dual_stack_network(1, Kind::Kernel);
    let workload = cluster.add_dual_stack_workload(0, 11, &[1]);
    expect("inner 198.51.100.1", || {
        ask(&workload, ip("198.51.100.2"), 80)
    });
    expect("inner fd98::1", || ask(&workload, ip("fd98::2"), 80));
    assert_eq!(routed(&cluster), [false, false]);

    cluster.restart_plane(0);
    assert_eq!(routed(&cluster), [false, false]);

    let host = cluster.hosts[0].netns();
    shell(host, "sysctl -w net.ipv4.ip_forward=1");
    wait_until("IPv4 is routed", TIMEOUT, || {
        routed(&cluster) == [true, false]
    });
    shell(host, "sysctl -w net.ipv6.conf.all.forwarding=1");
    wait_until("IPv6 is routed", TIMEOUT, || {
        routed(&cluster) == [true, true]
    });

    remove_data_plane(&cluster);
    assert_eq!(routed(&cluster), [true, true]);
}

#[test(namespaces, programs("sysctl", "ip"))]
fn forwarding_is_turned_off_again_except_on_the_interfaces_that_had_it() {
    let cluster = Cluster::new(1);
    let _inner = add_inner_network(&cluster);
    shell(
        cluster.hosts[0].netns(),
        "sysctl -w net.ipv4.conf.eth1.forwarding=1 net.ipv4.conf.inner.forwarding=1 net.ipv4.conf.all.accept_redirects=0",
    );
    wait_until("IPv4 is routed", TIMEOUT, || {
        routed(&cluster) == [true, false]
    });

    remove_data_plane(&cluster);
    assert_eq!(routed(&cluster), [true, false]);
    let show = "sysctl -n net.ipv4.ip_forward net.ipv6.conf.all.forwarding net.ipv4.conf.all.accept_redirects";
    assert_eq!(shell(cluster.hosts[0].netns(), show), "0\n0\n0\n");
}

/// With `br_netfilter`, the boundary sees these frames as forwarded packets.
#[test(namespaces, programs("ip"))]
fn a_bridge_of_a_host_that_is_not_a_router_still_connects_its_ports() {
    let cluster = Cluster::new(1);
    let host = cluster.hosts[0].netns();
    shell(host, "ip link add br0 up type bridge");

    let machines = [1, 2].map(|last| {
        let machine = add_neighbour(host, &format!("port{last}"));
        shell(host, &format!("ip link set port{last} master br0"));
        shell(
            &machine,
            &format!("ip addr add 198.51.100.{last}/24 dev port{last}"),
        );
        machine
    });

    serve(&machines[1], "second");
    expect("second 198.51.100.1", || {
        ask(&machines[0], ip("198.51.100.2"), 80)
    });
}

#[test(namespaces, programs("ip"))]
fn workloads_reach_the_machines_behind_a_bridge_that_is_an_uplink() {
    let cluster = Cluster::new(1);
    let host = cluster.hosts[0].netns();
    let router = add_neighbour(host, "port");
    shell(&router, "ip addr add 198.51.100.2/24 dev port");
    shell(
        host,
        "ip link add br0 up type bridge; ip link set port master br0
         ip addr add 198.51.100.1/24 dev br0; ip route add default via 198.51.100.2",
    );

    serve(&router, "router");
    let workload = cluster.add_workload(0, 11, &[], None);
    expect("router 198.51.100.1", || {
        ask(&workload, ip("198.51.100.2"), 80)
    });
}

#[test(namespaces, programs("ip"))]
fn a_vxlan_link_of_another_program_works_between_two_hosts_of_the_cluster() {
    let cluster = Cluster::new(2);
    for (host, remote) in [(0, 11), (1, 10)] {
        let vxlan = format!("vxlan id 42 dstport 4789 remote 192.0.2.{remote} udpcsum");
        let script = format!(
            "ip link add other up type {vxlan}; ip addr add 10.42.0.{}/24 dev other",
            host + 1
        );
        shell(cluster.hosts[host].netns(), &script);
    }

    serve(cluster.hosts[1].netns(), "second");
    expect("second 10.42.0.1", || {
        ask(cluster.hosts[0].netns(), ip("10.42.0.2"), 80)
    });
}

/// Linux answers ARP for the tunnel address on both interfaces, so peers may send to either.
#[test(namespaces, programs("sysctl", "ip"))]
fn tunnel_packets_may_arrive_on_a_second_interface_in_the_same_lan() {
    let mut cluster = Cluster::new(2);
    let second = NetnsLink::new(
        Arc::clone(cluster.hosts[1].netns()),
        "eth2".parse().unwrap(),
    )
    .with_mac("02:00:00:00:00:02".parse().unwrap());
    cluster.lab.connect("second", second).unwrap();
    shell(
        cluster.hosts[1].netns(),
        "ip addr add 192.0.2.21/24 dev eth2 metric 100; sysctl -w net.ipv4.conf.all.rp_filter=2",
    );
    shell(
        cluster.hosts[0].netns(),
        "ip neigh replace 192.0.2.11 dev eth1 lladdr 02:00:00:00:00:02",
    );

    cluster.add_network(1, |_| {});
    let client = cluster.add_workload(0, 11, &[1], None);
    serve(&cluster.add_workload(1, 12, &[1], None), "server");
    expect("server 10.0.1.11", || ask(&client, ip("10.0.1.12"), 80));
}

/// The outer packets arrive at our port with a VNI that is not ours.
#[test(namespaces, programs("ip"))]
fn tunnels_work_over_a_vxlan_link_of_another_program() {
    let cluster = Cluster::new(2);
    for (host, other) in [(0, 1), (1, 0)] {
        let own = 10 + host;
        let peer = 10 + other;
        let script = format!(
            "ip addr add 198.51.100.{own}/24 dev eth1
             ip link add other up type vxlan id 42 dstport 4789 remote 198.51.100.{peer} udpcsum
             ip route add 192.0.2.{peer} dev other; ip neigh flush all"
        );
        shell(cluster.hosts[host].netns(), &script);
    }

    cluster.add_network(1, |_| {});
    let client = cluster.add_workload(0, 11, &[1], None);
    serve(&cluster.add_workload(1, 12, &[1], None), "server");
    expect("server 10.0.1.11", || ask(&client, ip("10.0.1.12"), 80));
}

/// Docker takes the first subnet of its pools that overlaps no route of the main table.
#[test(namespaces, programs("ip"))]
fn the_subnet_of_the_gateway_bridge_is_reserved_and_an_overlap_is_reported() {
    let cluster = Cluster::new(1);
    let host = cluster.hosts[0].netns();
    assert!(shell(host, "ip route show scope link").contains("172.18.0.0/16"));

    shell(
        host,
        "ip link add engine0 up type bridge; ip addr add 172.18.5.1/24 dev engine0",
    );
    wait_until("the overlap is reported", TIMEOUT, || {
        let report = cluster.sync(0);
        report.failures.iter().any(|failure| {
            failure.object == FailedObject::OtherProgram && failure.reason.contains("engine0")
        })
    });
}

/// Administrators save and inspect their firewalls with this command.
#[test(namespaces, programs("nft"))]
fn nft_lists_all_rules() {
    let cluster = Cluster::new(2);
    cluster.add_dual_stack_network(1, Kind::Kernel);
    cluster.add_dual_stack_workload(0, 11, &[1]);
    cluster.add_dual_stack_workload(1, 12, &[1]);

    let listed = shell(cluster.hosts[0].netns(), "nft list ruleset 2>&1");
    assert!(listed.contains("chain forward-workload") && listed.contains("fd00:1::12"));
    assert!(!listed.to_lowercase().contains("error"));
}

/// A second network of host 0 with a server, to which the client has routes through that host.
fn add_inner_network(cluster: &Cluster) -> Arc<NetNs> {
    let host = cluster.hosts[0].netns();
    let inner = add_neighbour(host, "inner");
    for (netns, last) in [(host, 1), (&inner, 2)] {
        let script = format!(
            "ip addr add 198.51.100.{last}/24 dev inner; ip addr add fd98::{last}/64 dev inner nodad"
        );
        shell(netns, &script);
    }
    shell(
        &inner,
        "ip route add default via 198.51.100.1; ip route add default via fd98::1",
    );
    shell(
        &cluster.client,
        "ip route add default via 192.0.2.10; ip route add default via fd99::10",
    );

    serve(&inner, "inner");
    expect("inner fd98::1", || ask(host, ip("fd98::2"), 80));
    expect("inner 198.51.100.1", || ask(host, ip("198.51.100.2"), 80));
    inner
}

/// Whether the client reaches the inner network with IPv4, and with IPv6.
fn routed(cluster: &Cluster) -> [bool; 2] {
    ["198.51.100.2", "fd98::2"]
        .map(|addr| (0..3).any(|_| ask(&cluster.client, ip(addr), 80).is_some()))
}

fn remove_data_plane(cluster: &Cluster) {
    block_on(cluster.planes[0].stop());
    let failures = cluster.hosts[0].run(|| overlay_dataplane::remove_all(&cluster.state_dir(0)));
    assert_eq!(failures.unwrap(), []);
}

const TIMEOUT: Duration = Duration::from_secs(30);
