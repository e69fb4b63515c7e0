//! Workloads that route or hold further addresses on purpose keep working, and no others route.

use std::{net::UdpSocket, sync::Arc, time::Duration};

use overlay_dataplane::{Interface, NetNs, NetworkKind, Workload};

use crate::{
    cluster::{Cluster, Kind},
    programs::{ask, expect, ip, serve, shell},
};

#[test(namespaces, programs("sysctl", "ip"))]
fn a_workload_routes_between_its_networks() {
    for kind in Kind::ALL {
        let cluster = Cluster::new(2);
        cluster.add_dual_stack_network(1, kind);
        cluster.add_dual_stack_network(2, kind);
        let client = cluster.add_dual_stack_workload(0, 11, &[1]);
        let router = cluster.add_dual_stack_workload(1, 12, &[1, 2]);
        let server = cluster.add_dual_stack_workload(0, 13, &[2]);

        shell(
            &router,
            "sysctl -w net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1",
        );
        shell(
            &client,
            "ip route add 10.0.2.0/24 via 10.0.1.12; ip route add fd00:2::/64 via fd00:1::12",
        );
        shell(
            &server,
            "ip route add 10.0.1.0/24 via 10.0.2.12; ip route add fd00:1::/64 via fd00:2::12",
        );

        serve(&server, "server");
        expect("server 10.0.1.11", || ask(&client, ip("10.0.2.13"), 80));
        expect("server fd00:1::11", || ask(&client, ip("fd00:2::13"), 80));
    }
}

#[test(namespaces, programs("ip"))]
fn a_floating_address_works_until_an_endpoint_is_given_that_address() {
    let cluster = Cluster::new(2);
    cluster.add_dual_stack_network(1, Kind::Kernel);
    let holder = cluster.add_dual_stack_workload(0, 11, &[1]);
    let client = cluster.add_dual_stack_workload(0, 12, &[1]);
    shell(
        &holder,
        "ip addr add 10.0.1.200/24 dev eth0; ip addr add fd00:1::200/64 dev eth0 nodad",
    );

    serve(&holder, "holder");
    let addresses = [
        ("10.0.1.200", "holder 10.0.1.12"),
        ("fd00:1::200", "holder fd00:1::12"),
    ];
    for (floating, answer) in addresses {
        expect(answer, || ask(&client, ip(floating), 80));
    }

    cluster.add_dual_stack_workload(1, 200, &[1]);
    for (floating, _) in addresses {
        assert_eq!(ask(&client, ip(floating), 80), None);
    }

    cluster.update_all(|state| state.remove_endpoint("w200", "1"));
    shell(&client, "ip neigh flush all");
    for (floating, answer) in addresses {
        expect(answer, || ask(&client, ip(floating), 80));
    }
}

#[test(namespaces, programs("sysctl", "ip", "nft"))]
fn an_internal_network_has_a_way_out_only_if_a_workload_masquerades_for_it() {
    let cluster = Cluster::new(1);
    cluster.add_network(1, |network| network.kind = NetworkKind::Internal);
    cluster.add_network(2, |_| {});
    let hidden = cluster.add_workload(0, 11, &[1], None);
    let router = cluster.add_workload(0, 12, &[1, 2], None);
    serve(&cluster.client, "outside");

    shell(&hidden, "ip route add default via 10.0.1.12");
    shell(&router, "sysctl -w net.ipv4.ip_forward=1");
    expect("outside 192.0.2.10", || ask(&router, ip("192.0.2.99"), 80));
    assert_eq!(ask(&hidden, ip("192.0.2.99"), 80), None);

    let chain = "chain out { type nat hook postrouting priority 100; oifname eth2 masquerade; }";
    shell(&router, &format!("nft 'table ip own {{ {chain}; }}'"));
    expect("outside 192.0.2.10", || ask(&hidden, ip("192.0.2.99"), 80));
}

#[test(namespaces, programs("ip"))]
fn a_neighbour_does_not_reply_to_the_outside_for_an_internal_network() {
    let cluster = Cluster::new(1);
    cluster.add_network(1, |_| {});
    cluster.add_network(2, |network| network.kind = NetworkKind::Internal);
    let hidden = cluster.add_workload(0, 11, &[2], None);
    let neighbour = cluster.add_workload(0, 12, &[1, 2], None);
    serve(&neighbour, "neighbour");
    expect("neighbour 10.0.2.11", || ask(&hidden, ip("10.0.2.12"), 80));
    serve(&cluster.client, "outside");
    expect("outside 192.0.2.10", || {
        ask(&neighbour, ip("192.0.2.99"), 80)
    });

    // The server would reply from its first address, which makes the reply a new connection.
    let bind = || UdpSocket::bind("192.0.2.99:7000");
    let outside = cluster.client.run(bind).unwrap().unwrap();
    shell(&hidden, "ip addr add 192.0.2.99/32 dev eth0");
    let forged = hidden.run(bind).unwrap().unwrap();
    forged.send_to(b"?", "10.0.2.12:80").unwrap();

    outside
        .set_read_timeout(Some(Duration::from_millis(500)))
        .unwrap();
    assert!(outside.recv(&mut [0; 64]).is_err());
}

/// A new namespace copies these settings from the first namespace of the machine.
#[test(namespaces, programs("sysctl", "ip"))]
fn a_new_namespace_does_not_forward_and_a_connected_one_keeps_its_choice() {
    let mut cluster = Cluster::new(1);
    cluster.add_network(1, |_| {});
    let netns = Arc::new(NetNs::create().unwrap());
    let enable = "sysctl -w net.ipv4.ip_forward=1 net.ipv4.conf.all.route_localnet=1";
    let show = "sysctl -n net.ipv4.ip_forward net.ipv4.conf.all.route_localnet";
    shell(&netns, enable);

    let workload = Workload::new(netns.clone(), [Interface::new("1", ip("10.0.1.11"))]);
    cluster.update_all(|state| state.set_workload("w11", workload.clone()).unwrap());
    assert_eq!(shell(&netns, show), "0\n0\n");

    // The next data plane meets the namespace for the first time.
    shell(&netns, enable);
    cluster.restart_plane(0);
    cluster.update_all(|state| {
        state.remove_workload("w11");
        state.set_workload("w11", workload.clone()).unwrap();
    });
    assert_eq!(shell(&netns, show), "1\n1\n");
}
