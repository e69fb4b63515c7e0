//! The administrator's rules, routes and sysctls work as they would without a data plane.

use std::{sync::Arc, time::Duration};

use overlay_dataplane::{Cause, NetNs, Protocol, PublishOn, Service, Severity};
use overlay_linux::{conntrack::Conntrack, firewall::Firewall, link::IpVersion};
use test_harness::wait_until;

use crate::{
    cluster::Cluster,
    programs::{add_neighbour, ask, ask_udp, connect, expect, ip, serve, shell, udp_socket},
};

/// Of two chains with the same priority the newer one runs first, so these are older than ours.
#[test(namespaces, programs("ip", "nft"))]
fn the_nat_rules_of_the_host_come_first() {
    let cluster = Cluster::with_prepared_hosts(1, |_, host| {
        shell(host.netns(), "ip addr add 192.0.2.200/24 dev eth1");
        shell(host.netns(), OWN_NAT);
    });
    let host = cluster.hosts[0].netns();
    let machine = add_link(host, "vm0", "192.168.122");
    shell(host, "echo 1 > /proc/sys/net/ipv4/ip_forward");
    serve(&machine, "vm");
    serve(&cluster.client, "outside");

    let workload = publish(&cluster, 0);
    expect("outside 192.0.2.200", || {
        ask(&workload, ip("192.0.2.99"), 80)
    });
    expect("web 192.0.2.99", || {
        ask(&cluster.client, ip("192.0.2.10"), 8080)
    });
    expect("vm 192.0.2.99", || {
        ask(&cluster.client, ip("192.0.2.200"), 8080)
    });
    expect("vm 192.0.2.10", || ask(host, ip("192.0.2.200"), 8080));

    // The SNAT rule is not meant for the way to a published port.
    let neighbour = cluster.add_workload(0, 12, &[], None);
    expect("web 172.18.0.1", || ask(&neighbour, ip("192.0.2.10"), 8080));

    // Nor is a limit of that port meant for the machine.
    let mut limited = service();
    let mut publish_on = PublishOn::default();
    publish_on.interfaces.insert("lo".to_owned());
    limited.publish_on = Some(publish_on);
    cluster.update_all(|state| state.set_service("web", limited.clone()));
    assert_eq!(ask(&cluster.client, ip("192.0.2.10"), 8080), None);
    expect("vm 192.0.2.99", || {
        ask(&cluster.client, ip("192.0.2.200"), 8080)
    });
}

#[test(slow, namespaces)]
fn ports_that_are_limited_to_what_the_host_lacks_are_reported() {
    let cluster = Cluster::new(2);
    let set_limits = |entries: &[&str]| {
        for (entry, port) in entries.iter().zip(8080_u16..) {
            let mut publish_on = PublishOn::default();
            match entry.parse() {
                Ok(network) => publish_on.networks.insert(network),
                Err(_) => publish_on.interfaces.insert((*entry).to_owned()),
            };

            let mut limited = Service::new(port.to_string()).with_port(Protocol::Tcp, port, 80);
            limited.publish_on = Some(publish_on);
            cluster.update_all(|state| state.set_service(port.to_string(), limited.clone()));
        }
    };
    let reported = || {
        let mut findings = cluster.planes[0].findings();
        findings.retain(|finding| finding.cause == Cause::UnknownInterface);
        findings.sort_by_key(|finding| finding.object.clone());
        Vec::from_iter(
            findings
                .into_iter()
                .map(|finding| (finding.object, finding.severity)),
        )
    };

    set_limits(&[
        "ETH1",
        "eth7",
        "203.0.113.0/24",
        "eth1",
        "lo",
        "192.0.2.0/24",
        "127.0.0.1/32",
    ]);
    let expected = [
        ("203.0.113.0/24".to_owned(), Severity::Problem),
        ("ETH1".to_owned(), Severity::Problem),
        ("eth7".to_owned(), Severity::Note),
    ];
    wait_until("the ports are reported", Duration::from_secs(30), || {
        reported() == expected
    });

    set_limits(&["eth1"; 3]);
    wait_until("the findings end", Duration::from_secs(30), || {
        reported().is_empty()
    });
}

#[test(namespaces, programs("nft"))]
fn a_redirected_connection_outlasts_the_end_of_another_workload() {
    let cluster = Cluster::new(1);
    let host = cluster.hosts[0].netns();
    publish(&cluster, 0);
    let client = cluster.add_workload(0, 12, &[], None);
    serve(host, "proxy");
    shell(
        host,
        "nft 'table ip proxy { chain pre { type nat hook prerouting priority dstnat; tcp dport 81 redirect to 80; }; }'",
    );
    let _redirected = connect(&client, ip("192.0.2.99"), 81).unwrap();
    let _published = connect(&cluster.client, cluster.addr(0), 8080).unwrap();

    cluster.update_all(|state| {
        state.remove_endpoint("w11", "ingress");
        state.remove_workload("w11");
    });

    let has_entry = |port| {
        let entries = host
            .run(|| Conntrack::open()?.entries(IpVersion::V4))
            .unwrap()
            .unwrap();
        entries
            .iter()
            .any(|entry| entry.original.destination_port == port)
    };
    wait_until("conntrack has been searched", TIMEOUT, || !has_entry(8080));
    assert!(has_entry(81));
}

#[test(namespaces, programs("ip", "nft"))]
fn local_clients_arrive_from_the_gateway_address() {
    let cluster = Cluster::new(1);
    let host = cluster.hosts[0].netns();
    publish(&cluster, 0);
    let workload = cluster.add_workload(0, 12, &[], None);

    // An engine masquerades its containers with a rule of its own.
    let container = add_link(host, "docker0", "172.17.0");
    shell(
        host,
        "nft 'table ip engine { chain out {
            type nat hook postrouting priority srcnat; ip saddr 172.17.0.0/16 masquerade
        }; }'",
    );

    expect("web 172.18.0.1", || ask(host, ip("127.0.0.1"), 8080));
    for client in [&workload, &container] {
        expect("web 172.18.0.1", || ask(client, cluster.addr(0), 8080));
    }
}

#[test(namespaces, programs("ip", "nft"))]
fn a_second_uplink_keeps_static_routes_and_the_marks_of_others() {
    let mut cluster = Cluster::new(1);
    let host = Arc::clone(cluster.hosts[0].netns());
    publish(&cluster, 0);

    // The client is also the router to a branch office. Nothing answers at the default routers.
    let _wifi = add_link(&host, "wlan0", "192.168.7");
    shell(&cluster.client, "ip addr add 10.50.0.5/32 dev lo");
    shell(
        &cluster.client,
        "ip route add 192.0.2.10 dev eth1 src 10.50.0.5",
    );
    shell(
        &host,
        "ip route add default via 192.0.2.1
         ip route add default via 192.168.7.2 metric 600
         ip route add 10.50.0.0/16 via 192.0.2.99",
    );
    cluster.restart_plane(0);
    assert!(shell(&host, "ip rule").contains("fwmark"));
    expect("web 10.50.0.5", || {
        ask(&cluster.client, cluster.addr(0), 8080)
    });

    // wg-quick copies the mark of a connection to all of its datagrams.
    shell(
        &host,
        &mangle("vpn", "meta l4proto udp meta mark set ct mark"),
    );
    let socket = udp_socket(&cluster.client, cluster.addr(0), 8080);
    for _ in 0..3 {
        expect("web 10.50.0.5", || ask_udp(&socket));
    }

    shell(&host, &mangle("marks", "tcp dport 8080 ct mark set 7"));
    shell(
        &host,
        "nft 'table ip filter { chain forward {
            type filter hook forward priority 0; meta l4proto tcp ct mark != 7 drop
        }; }'",
    );
    expect("web 10.50.0.5", || {
        ask(&cluster.client, cluster.addr(0), 8080)
    });
}

#[test(namespaces, programs("ip", "nft"))]
fn workloads_pass_a_strict_reverse_path_filter() {
    let cluster = Cluster::new(2);
    let host = cluster.hosts[0].netns();
    let workload = publish(&cluster, 0);
    serve(host, "host");
    assert_eq!(
        shell(host, "ip rule | wc -l"),
        "3\n",
        "a policy rule slows the host down"
    );
    serve(&cluster.client, "outside");
    for host in &cluster.hosts {
        shell(
            host.netns(),
            "nft 'table inet strict { chain pre {
                type filter hook prerouting priority -140
                icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept
                fib saddr . iif oif missing drop
            }; }'",
        );
    }

    expect("outside 192.0.2.10", || {
        ask(&workload, ip("192.0.2.99"), 80)
    });
    expect("host 172.18.0.3", || ask(&workload, cluster.addr(0), 80));
    expect("web 172.18.0.1", || ask(host, ip("127.0.0.1"), 8080));
    for (addr, client) in [
        ("192.0.2.10", "192.0.2.99"),
        ("192.0.2.11", "192.0.2.99"),
        ("fd99::10", "fd99::99"),
        ("fd99::11", "fd99::99"),
    ] {
        expect(&format!("web {client}"), || {
            ask(&cluster.client, ip(addr), 8080)
        });
    }
}

#[test(namespaces, programs("iptables-nft", "nft"))]
fn each_kind_of_reverse_path_filter_is_recognised() {
    use IpVersion::{V4, V6};

    let nft = |rule: &str| {
        format!(
            "nft 'table inet own {{ chain pre {{ type filter hook prerouting priority 0; {rule}; }}; }}'"
        )
    };
    for (script, expected) in [
        (
            "iptables-nft -t raw -A PREROUTING -m rpfilter -j RETURN".to_owned(),
            &[V4][..],
        ),
        (nft("fib saddr . mark . iif oif exists accept"), &[V4, V6]),
        (
            nft("meta nfproto ipv6 fib saddr . iif oif missing drop"),
            &[V6],
        ),
        (nft("fib saddr type local accept"), &[]),
    ] {
        let host = NetNs::create().unwrap();
        shell(&host, &script);
        let found = host.run(Firewall::reverse_path_filters).unwrap().unwrap();
        assert_eq!(found, expected, "{script}");
    }
}

#[test(namespaces)]
fn the_conntrack_settings_of_the_host_are_left_alone() {
    let cluster = Cluster::new(1);
    publish(&cluster, 0);

    let script =
        "grep . /proc/sys/net/netfilter/nf_conntrack_*timeout* /proc/sys/net/netfilter/*liberal";
    let fresh = NetNs::create().unwrap();
    assert_eq!(
        shell(cluster.hosts[0].netns(), script),
        shell(&fresh, script)
    );
}

fn service() -> Service {
    Service::new("web")
        .with_port(Protocol::Tcp, 8080, 80)
        .with_port(Protocol::Udp, 8080, 80)
}

/// Starts the only workload of [`service`].
pub(crate) fn publish(cluster: &Cluster, host: usize) -> Arc<NetNs> {
    cluster.add_network(1, |_| {});
    cluster.update_all(|state| state.set_service("web", service()));
    let workload = cluster.add_workload(host, 11, &[0, 1], Some("web"));
    serve(&workload, "web");
    workload
}

/// Returns a machine with the address `PREFIX.2`, whose default router is the host at `PREFIX.1`.
pub(crate) fn add_link(host: &NetNs, device: &str, prefix: &str) -> Arc<NetNs> {
    let machine = add_neighbour(host, device);
    shell(host, &format!("ip addr add {prefix}.1/24 dev {device}"));
    shell(
        &machine,
        &format!("ip addr add {prefix}.2/24 dev {device}; ip route add default via {prefix}.1"),
    );
    machine
}

fn mangle(table: &str, rule: &str) -> String {
    format!(
        "nft 'table ip {table} {{ chain pre {{ type filter hook prerouting priority mangle; {rule}; }}; }}'"
    )
}

const OWN_NAT: &str = "nft 'table ip own {
    chain in { type nat hook prerouting priority -100; ip daddr 192.0.2.200 tcp dport 8080 dnat to 192.168.122.2:80; }
    chain local { type nat hook output priority -100; ip daddr 192.0.2.200 tcp dport 8080 dnat to 192.168.122.2:80; }
    chain out { type nat hook postrouting priority 100; ip saddr 172.18.0.0/16 snat to 192.0.2.200; }
}'";

const TIMEOUT: Duration = Duration::from_secs(60);
