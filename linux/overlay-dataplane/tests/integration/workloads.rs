//! A workload sees an ordinary network, and may change it.

use std::sync::Arc;

use overlay_dataplane::{NetNs, Protocol, Service};
use overlay_linux::link::Netlink;

use crate::{
    cluster::{Cluster, Kind},
    programs::{add_neighbour, ask, ask_udp, expect, ip, serve, serve_at, shell, udp_socket},
    published_ports::publish,
};

#[test(namespaces)]
fn a_workload_has_only_its_own_addresses_and_eth0_is_first() {
    for kind in Kind::ALL {
        let cluster = Cluster::new(1);
        cluster.add_network(1, |network| kind.configure(network));
        cluster.add_network(2, |_| {});
        publish(&cluster);
        let workload = cluster.add_workload(0, 11, &[0, 1, 2], Some("web"));

        let mut interfaces = Netlink::open_in(&workload).unwrap().interfaces().unwrap();
        interfaces.sort_by_key(|interface| interface.index);

        let mut seen = Vec::new();
        for interface in &interfaces {
            for net in interface
                .addresses
                .iter()
                .filter(|address| address.addr().is_ipv4())
            {
                seen.push(format!("{} {}", interface.name, net.addr()));
            }
        }
        let gateway_addr = cluster.planes[0].read(|state| state.gateway_addr("w11"));
        let on_bridge = format!("eth2 {}", gateway_addr.unwrap());
        let expected = [
            "lo 127.0.0.1",
            "eth0 10.0.1.11",
            "eth1 10.0.2.11",
            &on_bridge,
        ];
        assert_eq!(seen, expected, "{kind:?}");
    }
}

/// Programs find their own address by connecting a UDP socket.
#[test(namespaces)]
fn the_source_address_for_other_networks_is_the_first_address() {
    let cluster = Cluster::new(1);
    cluster.add_network(1, |_| {});
    let workload = cluster.add_workload(0, 11, &[1], None);

    let socket = udp_socket(&workload, ip("192.0.2.99"), 80);
    assert_eq!(socket.local_addr().unwrap().ip(), ip("10.0.1.11"));

    serve(&cluster.client, "outside");
    expect("outside 192.0.2.10", || ask_udp(&socket));
}

#[test(namespaces)]
fn a_server_that_binds_to_its_first_address_gets_the_published_ports() {
    let cluster = Cluster::new(2);
    cluster.add_network(1, |_| {});
    cluster.add_network(2, |_| {});
    publish(&cluster);
    let workload = cluster.add_workload(1, 11, &[0, 1, 2], Some("web"));
    serve_at(&workload, "10.0.1.11", "web");

    for host in [0, 1].map(|host| cluster.addr(host)) {
        expect("web 192.0.2.99", || ask(&cluster.client, host, 8080));

        let socket = udp_socket(&cluster.client, host, 8080);
        expect("web 192.0.2.99", || ask_udp(&socket));
    }
}

#[test(namespaces, programs("ip"))]
fn real_hosts_in_unusual_ranges_are_reachable_as_servers_and_as_clients() {
    let cluster = Cluster::new(2);
    cluster.add_network(1, |_| {});
    publish(&cluster);
    let workload = cluster.add_workload(1, 11, &[0, 1], Some("web"));
    serve(&workload, "web");
    serve(&cluster.client, "outside");

    // The last two are in the subnets of the ingress network and of the gateway bridge.
    for addr in ["198.18.0.7", "240.64.0.7", "10.0.0.77", "172.18.0.77"] {
        shell(&cluster.client, &format!("ip addr add {addr}/32 dev eth1"));
        for host in &cluster.hosts {
            shell(host.netns(), &format!("ip route add {addr} via 192.0.2.99"));
        }
        expect("outside 192.0.2.11", || ask(&workload, ip(addr), 80));

        for host in [0, 1].map(|host| cluster.addr(host)) {
            shell(
                &cluster.client,
                &format!("ip route replace {host} dev eth1 src {addr}"),
            );
            expect(&format!("web {addr}"), || ask(&cluster.client, host, 8080));
        }
    }
}

#[test(namespaces, programs("ip"))]
fn own_addresses_and_routes_of_a_workload_stay_and_its_ports_still_work() {
    let mut cluster = Cluster::new(2);
    cluster.add_network(1, |_| {});
    publish(&cluster);
    let workload = cluster.add_workload(1, 11, &[0, 1], Some("web"));
    serve(&workload, "web");

    shell(&workload, "ip addr add 10.9.9.9/32 dev eth0");
    shell(&workload, "ip route replace default via 10.0.1.12");
    shell(&workload, "ip route del 224.0.0.0/4");
    shell(&workload, "ip route replace 255.255.255.255 dev eth1");
    let show = "ip -4 -o addr; ip -4 route";
    let before = shell(&workload, show);

    // A new data plane compares everything with the kernel.
    cluster.restart_plane(1);

    assert_eq!(shell(&workload, show), before);

    shell(&workload, "echo 1 > /proc/sys/net/ipv4/conf/all/rp_filter");
    for change in ["true", "ip route del default"] {
        shell(&workload, change);
        for host in [0, 1].map(|host| cluster.addr(host)) {
            expect("web 192.0.2.99", || ask(&cluster.client, host, 8080));
        }
    }

    shell(&workload, "ip route flush table main");
    cluster.restart_plane(1);
    assert_eq!(shell(&workload, "ip -4 route"), "");
}

/// The rule has no preference, like those of `wg-quick`.
#[test(namespaces, programs("ip"))]
fn published_ports_work_beside_the_policy_rules_of_a_vpn() {
    let mut cluster = Cluster::new(1);
    publish(&cluster);
    let workload = cluster.add_workload(0, 11, &[0], Some("web"));
    serve(&workload, "web");

    let _vpn = add_neighbour(&workload, "wg0");
    shell(&workload, "ip route add default dev wg0 table 51820");
    shell(&workload, "ip rule add not fwmark 51820 table 51820");
    cluster.restart_plane(0);

    expect("web 192.0.2.99", || {
        ask(&cluster.client, cluster.addr(0), 8080)
    });
    assert!(shell(&workload, "ip rule").contains("51820"));
}

#[test(namespaces, programs("ip", "nft"))]
fn the_dnat_rules_of_a_workload_apply_to_its_published_ports() {
    let cluster = Cluster::new(2);
    let service = Service::new("web")
        .with_port(Protocol::Tcp, 8081, 81)
        .with_port(Protocol::Tcp, 8082, 82);
    cluster.update_all(|state| state.set_service("web", service.clone()));

    let workload = cluster.add_workload(1, 11, &[0], Some("web"));
    serve(&workload, "sidecar");
    let behind = add_host_behind(&workload);
    serve(&behind, "behind");

    let rules = "tcp dport 81 redirect to 80; tcp dport 82 dnat to 10.8.0.2:80;";
    let chain = format!("type nat hook prerouting priority dstnat; {rules}");
    shell(
        &workload,
        &format!("nft 'table ip own {{ chain c {{ {chain} }}; }}'"),
    );

    for host in [0, 1].map(|host| cluster.addr(host)) {
        expect("sidecar 192.0.2.99", || ask(&cluster.client, host, 8081));
        expect("behind 192.0.2.99", || ask(&cluster.client, host, 8082));
    }
}

#[test(namespaces, programs("ip"))]
fn traffic_that_a_workload_forwards_is_served_like_its_own() {
    for kind in Kind::ALL {
        let cluster = Cluster::new(2);
        cluster.add_network(1, |network| kind.configure(network));
        let service = Service::new("db").with_vip("1", ip("10.0.1.100"));
        cluster.update_all(|state| state.set_service("db", service.clone()));

        let server = cluster.add_workload(1, 12, &[1], Some("db"));
        serve(&server, "db");
        shell(&server, "ip route add 10.8.0.0/24 via 10.0.1.11");
        serve(&cluster.client, "outside");

        let router = cluster.add_workload(0, 11, &[1], None);
        let behind = add_host_behind(&router);
        expect("db 10.8.0.2", || ask(&behind, ip("10.0.1.100"), 80));
        expect("outside 192.0.2.10", || ask(&behind, ip("192.0.2.99"), 80));
    }
}

/// A namespace at 10.8.0.2 whose default route leads through `router`, like a client of a VPN.
fn add_host_behind(router: &NetNs) -> Arc<NetNs> {
    let behind = add_neighbour(router, "tun0");
    shell(
        router,
        "ip addr add 10.8.0.1/24 dev tun0; echo 1 > /proc/sys/net/ipv4/ip_forward",
    );
    shell(
        &behind,
        "ip addr add 10.8.0.2/24 dev tun0; ip route add default via 10.8.0.1",
    );
    behind
}
