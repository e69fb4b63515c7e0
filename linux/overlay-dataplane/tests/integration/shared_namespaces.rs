//! Several workloads in one namespace.

use std::net::IpAddr;

use overlay_dataplane::{NetNs, NetworkKind, Protocol, PublishedPort, Service, Workload};

use crate::{
    attachments::{
        attach, attachment, detach, expect_ports, link_names, links, new_netns, restart_with,
        with_ports,
    },
    cluster::{Cluster, Kind},
    dns::{exchange, query},
    multicast::{answer_groups, call},
    programs::{
        add_neighbour, ask, ask_again, connect, expect, ip, serve, serve_at, shell, udp_socket,
    },
};

#[test(namespaces)]
fn workloads_come_and_go_without_disturbing_the_others() {
    for kind in Kind::ALL {
        let cluster = Cluster::new(2);
        for network in [1, 2] {
            cluster.add_dual_stack_network(network, kind);
            let peer = cluster.add_dual_stack_workload(1, 20 + network, &[network]);
            serve(&peer, "peer");
            answer_groups(&peer, format!("in {network}"));
        }
        serve(&cluster.client, "outside");

        let netns = new_netns();
        attach(&cluster, 12, &attachment(&netns, 12, 2, "net.b"));
        expect("peer 10.0.2.12", || ask(&netns, ip("10.0.2.22"), 80));
        expect("outside 192.0.2.10", || ask(&netns, ip("192.0.2.99"), 80));
        let streams = ["10.0.2.22", "fd00:2::22", "192.0.2.99", "fd99::99"]
            .map(|addr| connect(&netns, ip(addr), 80).unwrap());
        let before = links(&netns);

        attach(&cluster, 11, &attachment(&netns, 11, 1, "eth0"));
        assert_eq!(link_names(&netns), ["lo", "net.b", "eth0", "gw0"]);
        expect("peer fd00:1::11", || ask(&netns, ip("fd00:1::21"), 80));
        expect_first(&netns, 1, 11);
        assert!(
            streams.iter().all(|stream| ask_again(stream).is_some()),
            "{kind:?}"
        );

        detach(&cluster, 11);
        assert_eq!(links(&netns), before, "{kind:?}");
        expect_first(&netns, 2, 12);
        assert!(
            streams.iter().all(|stream| ask_again(stream).is_some()),
            "{kind:?}"
        );
    }
}

/// The way out and multicast use the interface in this network.
#[track_caller]
fn expect_first(netns: &NetNs, network: u8, number: u8) {
    let ipv4 = IpAddr::from([10, 0, network, number]);
    let ipv6 = ip(&format!("fd00:{network}::{number}"));

    for (outside, source) in [("192.0.2.99", ipv4), ("fd99::99", ipv6)] {
        let socket = udp_socket(netns, ip(outside), 80);
        assert_eq!(socket.local_addr().unwrap().ip(), source);
        assert!(ask_again(&connect(netns, ip(outside), 80).unwrap()).is_some());
    }
    for group in ["239.2.2.3", "ff05::1:3"] {
        expect(&format!("in {network}"), || Some(call(netns, ip(group))));
    }
}

#[test(namespaces)]
fn each_dns_server_knows_all_networks_of_the_namespace_and_ends_with_its_workload() {
    let cluster = two_networks(1);
    let service = Service::new("db").with_vip("2", ip("10.0.2.100"));
    cluster.update_all(|state| state.set_service("db", service.clone()));
    cluster.add_workload(0, 21, &[1], None);
    serve(&cluster.add_workload(0, 22, &[2], Some("db")), "db");

    let netns = new_netns();
    attach(&cluster, 11, &attachment(&netns, 11, 1, "eth0"));
    attach(&cluster, 12, &attachment(&netns, 12, 2, "eth1"));
    for server in ["127.0.0.11", "127.0.0.12"] {
        let socket = udp_socket(&netns, ip(server), 53);
        assert!(exchange(&socket, &query(1, &["w21"])).ends_with(&[10, 0, 1, 21]));
        assert!(exchange(&socket, &query(2, &["db"])).ends_with(&[10, 0, 2, 100]));
    }
    expect("db 10.0.2.12", || ask(&netns, ip("10.0.2.100"), 80));

    let settings = cluster.planes[0].settings("w12").unwrap();
    assert_eq!(settings.mtu, 1418, "with room for encryption");
    assert_eq!(settings.gateways[0], ip("172.18.0.1"));
    assert_eq!(settings.dns_server, ip("127.0.0.12"));

    detach(&cluster, 11);
    assert!(connect(&netns, ip("127.0.0.11"), 53).is_err());
    let socket = udp_socket(&netns, ip("127.0.0.12"), 53);
    let response_code = exchange(&socket, &query(3, &["w21"]))[3] & 0xf;
    assert_eq!(response_code, 3, "NXDOMAIN");
}

/// The hosts 10.0.0.2 and 10.0.0.3 use the same two mesh addresses for 10.0.0.12 and 10.0.0.13.
#[test(namespaces)]
fn each_workload_gets_its_own_ports_at_its_own_address() {
    let cluster = two_networks(3);
    let netns = new_netns();
    for (number, network, name) in [(12, 1, "eth0"), (13, 2, "eth1")] {
        let workload = with_ports(&cluster, number, attachment(&netns, number, network, name));
        attach(&cluster, number, &workload);
        serve_at(&netns, &format!("10.0.{network}.{number}"), name);
        serve_at(&netns, &format!("fd00:{network}::{number}"), name);
    }

    expect_ports(&cluster, 12, "eth0");
    expect_ports(&cluster, 13, "eth1");
}

#[test(namespaces)]
fn a_server_on_the_wildcard_address_answers_the_ports_of_all_workloads() {
    let cluster = two_networks(2);
    let netns = new_netns();
    serve(&netns, "both");
    for (number, network, name) in [(11, 1, "eth0"), (12, 2, "eth1")] {
        let workload = with_ports(&cluster, number, attachment(&netns, number, network, name));
        attach(&cluster, number, &workload);
    }

    expect_ports(&cluster, 11, "both");
    expect_ports(&cluster, 12, "both");
}

#[test(namespaces)]
fn a_restart_with_another_order_changes_nothing_and_the_oldest_workload_can_go() {
    let mut cluster = two_networks(2);
    cluster.add_dual_stack_network(3, Kind::Kernel);
    let netns = new_netns();
    serve(&netns, "web");
    for (number, name) in [(11, "eth0"), (12, "eth1"), (13, "eth2")] {
        let workload = attachment(&netns, number, number - 10, name);
        attach(&cluster, number, &with_ports(&cluster, number, workload));
    }
    expect_ports(&cluster, 13, "web");

    let streams = [(0, 8013), (1, 8013), (0, 9013)]
        .map(|(host, port)| connect(&cluster.client, cluster.addr(host), port).unwrap());
    let before = links(&netns);
    let addresses = cluster.sync(0).gateway_addresses.clone();

    restart_with(&mut cluster, &[13, 12, 11]);
    assert_eq!(links(&netns), before);
    assert_eq!(cluster.sync(0).gateway_addresses, addresses);

    detach(&cluster, 11);
    restart_with(&mut cluster, &[13, 12]);
    detach(&cluster, 12);
    assert!(links(&netns).iter().all(|link| before.contains(link)));
    assert!(streams.iter().all(|stream| ask_again(stream).is_some()));
    expect_ports(&cluster, 13, "web");
}

#[test(namespaces)]
fn an_internal_workload_has_a_way_out_while_it_shares_its_namespace_with_a_normal_one() {
    let cluster = two_networks(1);
    make_internal(&cluster, "1");
    serve(&cluster.client, "outside");

    let netns = new_netns();
    attach(&cluster, 11, &attachment(&netns, 11, 1, "eth0"));
    assert_eq!(link_names(&netns), ["lo", "eth0"]);
    assert!(
        cluster.planes[0]
            .settings("w11")
            .unwrap()
            .gateways
            .is_empty()
    );

    attach(&cluster, 12, &attachment(&netns, 12, 2, "eth1"));
    expect("outside 192.0.2.10", || ask(&netns, ip("192.0.2.99"), 80));

    detach(&cluster, 12);
    assert_eq!(link_names(&netns), ["lo", "eth0"]);
}

#[test(namespaces)]
fn a_running_workload_gains_and_loses_its_ports() {
    let cluster = two_networks(2);
    make_internal(&cluster, "2");

    for (number, network) in [(11, 1), (12, 2)] {
        let netns = new_netns();
        serve(&netns, "web");
        let plain = attachment(&netns, number, network, "eth0");
        attach(&cluster, number, &plain);
        let before = links(&netns);

        for _ in 0..2 {
            attach(
                &cluster,
                number,
                &with_ports(&cluster, number, plain.clone()),
            );
            expect_ports(&cluster, number, "web");

            attach(&cluster, number, &plain);
            let host_port = 9000 + u16::from(number);
            assert_eq!(ask(&cluster.client, cluster.addr(0), host_port), None);
            assert_eq!(links(&netns), before);
        }
    }
}

/// Only 1250 bytes fit into the tunnels, so IPv4 needs routes with that MTU.
#[test(namespaces, programs("ip"))]
fn an_interface_with_any_name_gets_the_routes_for_a_small_path_mtu() {
    let cluster = two_networks(1);
    cluster.add_network(3, |network| {
        network.subnets.push("fd00:3::/64".parse().unwrap());
        network.path_mtu = Some(1300);
    });

    let netns = new_netns();
    attach(&cluster, 11, &attachment(&netns, 11, 1, "eth0"));
    attach(&cluster, 13, &attachment(&netns, 13, 3, "small"));
    detach(&cluster, 11);

    let route = shell(&netns, "ip route get 10.0.3.99");
    assert!(
        route.contains("dev small") && route.contains("mtu 1250"),
        "{route}"
    );
}

#[test(namespaces)]
fn conflicts_are_refused_with_their_cause_and_change_nothing() {
    let cluster = two_networks(1);
    let netns = new_netns();
    let _other_runtime = add_neighbour(&netns, "podman0");
    attach(
        &cluster,
        11,
        &with_host_port(attachment(&netns, 11, 1, "eth0")),
    );
    let before = links(&netns);

    let mut remote_dns = attachment(&netns, 12, 2, "eth1");
    remote_dns.dns_addr = [10, 0, 2, 12].into();
    let refused = [
        attachment(&netns, 12, 1, "eth1"),
        attachment(&netns, 12, 2, "eth0"),
        attachment(&netns, 12, 2, "gw0"),
        attachment(&netns, 12, 2, "podman0"),
        with_host_port(attachment(&new_netns(), 12, 2, "eth0")),
        remote_dns,
    ];
    let errors = refused.map(|workload| {
        let result = cluster.planes[0].update(|state| state.set_workload("w12", workload));
        result.unwrap_err().to_string()
    });

    let expected = [
        "the network namespace is already in network 1, as workload w11",
        "the interface name eth0 is taken by workload w11; choose another name",
        "the interface name gw0 is taken by workload w11; choose another name",
        "the network namespace already has an interface podman0; choose another name",
        "host port 9000/tcp is taken by workload w11",
        "the address 10.0.2.12 of the DNS server is not in 127.0.0.0/8",
    ];
    assert_eq!(errors, expected);
    assert_eq!(cluster.sync(0).gateway_addresses.len(), 1);
    assert_eq!(links(&netns), before);
}

fn with_host_port(mut workload: Workload) -> Workload {
    let port = PublishedPort::new(Protocol::Tcp, 9000, 80);
    workload.host_ports.push(port);
    workload
}

fn two_networks(hosts: u8) -> Cluster {
    let cluster = Cluster::new(hosts);
    cluster.add_dual_stack_network(1, Kind::Kernel);
    cluster.add_dual_stack_network(2, Kind::Encrypted);
    cluster
}

fn make_internal(cluster: &Cluster, id: &str) {
    cluster.update_all(|state| {
        let (_, network) = state
            .networks()
            .find(|(other, _)| other.as_str() == id)
            .unwrap();
        let mut network = network.clone();
        network.kind = NetworkKind::Internal;
        state.set_network(id, network).unwrap();
    });
}
