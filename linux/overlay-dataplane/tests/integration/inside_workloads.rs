//! What programs find in a workload's namespace, and what they may change there.

use std::{
    collections::BTreeSet,
    net::{ToSocketAddrs, UdpSocket},
    sync::Arc,
    time::Duration,
};

use overlay_dataplane::{Endpoint, Interface, NetNs, Protocol, PublishedPort, Service, Workload};
use test_harness::wait_until;

use crate::{
    cluster::{Cluster, Kind},
    programs::{
        add_neighbour, ask, ask_udp, expect, ip, replace_resolv_conf, serve, shell, udp_socket,
    },
};

#[test(namespaces, programs("ip"))]
fn a_workload_has_only_the_ipv6_that_it_needs() {
    let mut cluster = cluster_that_checks_often();
    cluster.add_dual_stack_network(2, Kind::Kernel);
    serve(&cluster.client, "outside");
    let goes_out = |netns: &NetNs| shell(netns, "ip -6 route").contains("default");

    let netns = cluster.add_workload(0, 11, &[1], None);
    serve(&netns, "web");
    assert_no_ipv6(&netns);

    set_host_ports(&cluster, "w11", &[Protocol::Tcp]);
    expect("web fd99::99", || {
        ask(&cluster.client, ip("fd99::10"), 8000)
    });
    assert!(!goes_out(&netns));
    assert_eq!(shell(&netns, "ip -6 addr show dev eth0"), "");

    set_host_ports(&cluster, "w11", &[Protocol::Tcp, Protocol::Udp]);
    expect("web fd99::99", || {
        ask_udp(&udp_socket(&cluster.client, ip("fd99::10"), 8000))
    });

    // The route for those replies is no way around a firewall that only has rules for IPv4.
    let refusal = crate::programs::connect(&netns, ip("fd99::99"), 80).unwrap_err();
    assert_eq!(refusal.kind(), std::io::ErrorKind::ConnectionRefused);
    assert_eq!(ask_udp(&udp_socket(&netns, ip("fd99::99"), 80)), None);

    set_host_ports(&cluster, "w11", &[Protocol::Tcp]);
    assert!(!goes_out(&netns));
    set_host_ports(&cluster, "w11", &[]);
    assert_no_ipv6(&netns);

    let dual_stack = cluster.add_dual_stack_workload(0, 12, &[2]);
    expect("outside fd99::10", || ask(&dual_stack, ip("fd99::99"), 80));

    // The host's only way out is IPv6.
    shell(
        cluster.hosts[0].netns(),
        "ip -6 route add default via fd99::99",
    );
    cluster.restart_plane(0);
    expect("outside fd99::10", || ask(&netns, ip("fd99::99"), 80));

    shell(
        cluster.hosts[0].netns(),
        "ip route add default via 192.0.2.99",
    );
    cluster.restart_plane(0);
    assert_no_ipv6(&netns);
}

/// By chance, this fails once in 2^39 runs.
#[test(namespaces, programs("getent", "ip"))]
fn glibc_spreads_over_replicas_although_a_published_port_has_an_ipv6_address() {
    let _resolv_conf = replace_resolv_conf("nameserver 127.0.0.11\n");
    let mut cluster = cluster_that_checks_often();
    cluster.update_all(|state| state.set_service("db", Service::new("db")));
    cluster.add_workload(0, 21, &[1], Some("db"));
    cluster.add_workload(0, 200, &[1], Some("db"));
    let netns = add_published(&cluster, NetNs::create().unwrap());
    let connection = crate::programs::connect(&cluster.client, ip("fd99::10"), 8080).unwrap();

    // `getent` uses `AI_ADDRCONFIG`, by which Apache decides at its start whether to listen on IPv6.
    let glibc_sees_ipv6 = || !shell(&netns, "getent ahosts ::1 || true").is_empty();
    assert!(glibc_sees_ipv6());

    let first_address = || ("db", 80).to_socket_addrs().unwrap().next().unwrap();
    let firsts = netns.run(|| BTreeSet::from_iter((0..40).map(|_| first_address())));
    assert_eq!(firsts.unwrap().len(), 2);

    cluster.restart_plane(0);
    assert!(!glibc_sees_ipv6());
    shell(&netns, "ip -6 neigh flush to ::/0");
    expect("web fd99::99", || crate::programs::ask_again(&connection));
    expect("web fd99::99", || {
        ask(&cluster.client, ip("fd99::10"), 8080)
    });
    expect("web fd99::99", || {
        ask_udp(&udp_socket(&cluster.client, ip("fd99::10"), 8080))
    });

    // The host's only way out is IPv6.
    shell(
        cluster.hosts[0].netns(),
        "ip -6 route add default via fd99::99",
    );
    cluster.restart_plane(0);
    assert!(glibc_sees_ipv6());
}

#[test(namespaces, programs("ip"))]
fn a_workload_that_turns_ipv6_off_keeps_it_off_without_an_error() {
    let mut cluster = cluster_that_checks_often();
    let netns = add_published(&cluster, NetNs::create().unwrap());
    shell(&netns, "echo 1 > /proc/sys/net/ipv6/conf/all/disable_ipv6");

    cluster.restart_plane(0);
    assert_eq!(shell(&netns, "ip -6 addr"), "");
    expect("web 192.0.2.99", || {
        ask(&cluster.client, cluster.addr(0), 8080)
    });
}

#[test(namespaces)]
fn the_sysctls_of_a_workload_win_whether_it_sets_them_before_or_after_we_connect_it() {
    let mut cluster = cluster_that_checks_often();
    let set = |netns: &NetNs, settings: &[(&str, &str)]| {
        for (name, value) in settings {
            shell(netns, &format!("echo {value} > /proc/sys/net/{name}"));
        }
    };

    let before = [
        ("ipv4/tcp_fin_timeout", "15"),
        ("ipv4/tcp_max_tw_buckets", "5000"),
        ("netfilter/nf_conntrack_tcp_timeout_time_wait", "30"),
    ];
    let netns = NetNs::create().unwrap();
    set(&netns, &before);
    let netns = add_published(&cluster, netns);

    // These are the kernel's defaults, apart from the last.
    let after = [
        ("ipv4/conf/all/arp_announce", "0"),
        ("ipv4/fwmark_reflect", "0"),
        ("netfilter/nf_conntrack_tcp_be_liberal", "0"),
        ("ipv4/ip_forward", "1"),
    ];
    set(&netns, &after);
    cluster.restart_plane(0);

    for (name, value) in before.iter().chain(&after) {
        let present = shell(&netns, &format!("cat /proc/sys/net/{name}"));
        assert_eq!(present.trim(), *value, "{name}");
    }
}

#[test(namespaces, programs("ip"))]
fn a_workload_may_lower_its_mtu_until_that_of_the_network_changes() {
    let mut cluster = cluster_that_checks_often();
    let netns = cluster.add_workload(0, 11, &[1], None);
    let mtu = || shell(&netns, "ip -o link show eth0 | cut -d' ' -f5");

    for (own, kept) in [(1500, "1450\n"), (1300, "1300\n")] {
        shell(&netns, &format!("ip link set eth0 mtu {own}"));
        cluster.restart_plane(0);
        assert_eq!(mtu(), kept);
    }

    cluster.add_network(1, |network| network.path_mtu = Some(1400));
    assert_eq!(mtu(), "1350\n");
}

/// Java goes by the lowest index, or by the reverse of the order of creation, which the host's ends reveal.
#[test(namespaces, programs("ip"))]
fn the_gateway_interface_is_the_oldest_and_has_the_highest_index() {
    let cluster = cluster_that_checks_often();
    let index_of_other_end = |line: &str| -> u32 {
        let (_, rest) = line.split_once("@if").unwrap();
        rest.split(':').next().unwrap().parse().unwrap()
    };

    // The host's link with the same index must not get in the way.
    shell(
        cluster.hosts[0].netns(),
        "ip link add other index 100 type bridge",
    );
    let netns = cluster.add_workload(0, 11, &[1], None);
    let links = shell(&netns, "ip -o link show type veth");
    let [overlay, gateway] = links.lines().collect::<Vec<_>>()[..] else {
        panic!("{links}");
    };
    assert!(
        overlay.contains(": eth0@") && gateway.starts_with("100: eth1@"),
        "{links}"
    );
    assert!(
        index_of_other_end(gateway) < index_of_other_end(overlay),
        "{links}"
    );

    // A namespace that has that index already is connected all the same.
    let netns = NetNs::create().unwrap();
    shell(&netns, "ip link add other index 100 type bridge");
    add_published(&cluster, netns);
    expect("web 192.0.2.99", || {
        ask(&cluster.client, cluster.addr(0), 8080)
    });
}

#[test(namespaces, programs("ip"))]
fn multicast_follows_the_default_route_of_another_network_whichever_came_first() {
    let cluster = cluster_that_checks_often();
    let netns = NetNs::create().unwrap();
    let _lan = add_neighbour(&netns, "lan0");
    let add_default = "ip route replace default via 192.168.1.1";
    shell(&netns, "ip addr add 192.168.1.2/24 dev lan0");
    shell(&netns, add_default);

    let netns = add_published(&cluster, netns);
    let goes_through = |device: &str| {
        ["239.255.255.250", "255.255.255.255"]
            .iter()
            .all(|group| shell(&netns, &format!("ip route get {group} || true")).contains(device))
    };
    assert!(goes_through("lan0"));

    shell(&netns, "ip route del default");
    wait_until("the overlay has them", TIMEOUT, || goes_through("eth0"));
    shell(&netns, add_default);
    wait_until("the LAN has them again", TIMEOUT, || goes_through("lan0"));
}

#[test(namespaces, programs("ip", "nft"))]
fn the_firewall_and_the_routes_of_a_vpn_client_leave_its_published_ports_open() {
    let cluster = cluster_that_checks_often();
    let netns = add_published(&cluster, NetNs::create().unwrap());
    let check = || {
        expect("web 192.0.2.99", || {
            ask(&cluster.client, cluster.addr(0), 8080)
        });
        expect("web 192.0.2.99", || {
            ask_udp(&udp_socket(&cluster.client, cluster.addr(0), 8080))
        });
    };

    shell(&netns, "ip route add 192.0.2.0/24 via 172.18.0.1");
    check();
    shell(&netns, "ip route del 192.0.2.0/24");

    // As in gluetun, a packet is admitted if its destination has a direct route through the same interface.
    shell(
        &netns,
        r#"nft 'table ip vpn { chain in { type filter hook input priority 0; policy drop; ct state established accept; }; }'
           ip route | while read subnet word device rest; do
               if [ $word = dev ]; then nft add rule ip vpn in iifname $device ip daddr $subnet accept; fi
           done"#,
    );
    check();
}

#[test(namespaces, programs("ip"))]
fn a_program_that_is_bound_to_a_vpn_does_not_get_out_through_the_gateway() {
    let cluster = cluster_that_checks_often();
    let netns = cluster.add_workload(0, 11, &[1], None);
    serve(&cluster.client, "outside");
    shell(&netns, "ip addr add 10.8.0.2/32 dev lo");

    let ask_from = |source: &str| {
        let socket = netns.run(|| UdpSocket::bind((source, 0))).unwrap().unwrap();
        socket
            .set_read_timeout(Some(Duration::from_millis(500)))
            .unwrap();
        socket.connect("192.0.2.99:80").unwrap();
        ask_udp(&socket)
    };
    expect("outside 192.0.2.10", || ask_from("10.0.1.11"));
    assert_eq!(ask_from("10.8.0.2"), None);
}

#[test(root, programs("ip", "nft"))]
#[ignore = "needs a kernel with ESP; run it with dev/scripts/kernels"]
fn what_an_ipsec_policy_of_a_workload_selects_never_leaves_in_the_clear() {
    let cluster = cluster_that_checks_often();
    let netns = cluster.add_workload(0, 11, &[1], None);
    serve(&cluster.client, "outside");
    let ask_outside = || ask_udp(&udp_socket(&netns, ip("192.0.2.99"), 80));
    expect("outside 192.0.2.10", ask_outside);

    shell(
        &cluster.client,
        "nft 'table ip seen { chain in { type filter hook input priority 0; meta l4proto esp counter; }; }'",
    );
    shell(
        &netns,
        "ends='src 10.0.1.11 dst 192.0.2.99'
         ip xfrm state add $ends proto esp spi 1 mode tunnel enc 'cbc(aes)' 0x000102030405060708090a0b0c0d0e0f
         ip xfrm policy add $ends proto udp dir out tmpl $ends proto esp mode tunnel",
    );

    assert_eq!(ask_outside(), None);
    assert!(shell(&cluster.client, "nft list table ip seen").contains("packets 1 "));
}

#[test(namespaces, programs("ip"))]
fn the_host_is_a_local_client_of_a_workload_without_published_ports() {
    let cluster = cluster_that_checks_often();
    let netns = cluster.add_workload(0, 11, &[1], None);
    serve(&netns, "web");

    let socket = udp_socket(cluster.hosts[0].netns(), ip("172.18.0.3"), 80);
    expect("web 172.18.0.1", || ask_udp(&socket));
    assert!(shell(&netns, "ip -4 addr").contains("172.18.0.3/16"));
    assert!(!shell(&netns, "ip route").contains("172.18.0.0/16"));
}

/// One host with the network 1.
fn cluster_that_checks_often() -> Cluster {
    let mut cluster = Cluster::new(1);
    cluster.restart_plane_with(0, |config| {
        config.check_interval = Duration::from_millis(100)
    });
    cluster.add_network(1, |_| {});
    cluster
}

/// Connects the only workload of a service that publishes the port 8080 for TCP and UDP.
fn add_published(cluster: &Cluster, netns: NetNs) -> Arc<NetNs> {
    let netns = Arc::new(netns);
    let service = Service::new("web")
        .with_port(Protocol::Tcp, 8080, 80)
        .with_port(Protocol::Udp, 8080, 80);
    let interfaces = [
        Interface::new("ingress", ip("10.0.0.20")),
        Interface::new("1", ip("10.0.1.20")),
    ];

    cluster.update_all(|state| {
        state.set_service("web", service.clone());
        let mut workload = Workload::new(Arc::clone(&netns), interfaces.clone());
        workload.service = Some("web".into());
        state.set_workload("web", workload).unwrap();

        for interface in &interfaces {
            let endpoint = Endpoint::new("0", interface.clone()).member_of("web");
            state.set_endpoint("web", endpoint).unwrap();
        }
    });
    serve(&netns, "web");
    netns
}

fn set_host_ports(cluster: &Cluster, id: &str, protocols: &[Protocol]) {
    cluster.update_all(|state| {
        let mut workload = state.workload(id).unwrap().clone();
        let ports = protocols
            .iter()
            .map(|protocol| PublishedPort::new(*protocol, 8000, 80));
        workload.host_ports = ports.collect();
        state.set_workload(id, workload).unwrap();
    });
}

#[track_caller]
fn assert_no_ipv6(netns: &NetNs) {
    let listed = shell(netns, "ip -o -6 addr; ip -6 route show table all");
    assert!(listed.lines().all(|line| line.contains("::1")), "{listed}");
    assert!(!listed.contains("eth"), "{listed}");
}

const TIMEOUT: Duration = Duration::from_secs(30);
