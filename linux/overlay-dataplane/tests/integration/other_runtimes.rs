//! Namespaces that belong to another program, and outlive their workloads.

use std::{net::UdpSocket, sync::Arc, time::Duration};

use overlay_dataplane::{AccessPolicy, AllowList, Config, NetNs, Workload, clear_namespace};
use test_harness::{require_tun, wait_until};

use crate::{
    attachments::{
        attach, attachment, detach, expect_ports, link_names, new_netns, restart_with, with_ports,
    },
    cluster::{Cluster, Kind, block_on},
    programs::{
        add_neighbour, answer_timeout, ask, ask_udp, connect, expect, ip, serve, shell, udp_socket,
    },
};

#[test(namespaces, programs("ip"))]
fn a_foreign_default_route_stays_and_ours_follows_when_it_is_gone() {
    let mut cluster = Cluster::new(2);
    block_on(cluster.planes[0].stop());
    let plane = cluster.start_plane_with(0, check_quickly);
    cluster.planes[0].update(|old| plane.update(|new| std::mem::swap(old, new)));
    cluster.planes[0] = plane;
    cluster.add_dual_stack_network(1, Kind::Kernel);
    serve(&cluster.client, "outside");

    let netns = new_netns();
    let bridge = add_foreign_network(&netns);
    serve(&bridge, "bridge");
    shell(&netns, "echo 1 > /proc/sys/net/ipv4/conf/all/rp_filter");
    serve(&netns, "web");
    let workload = with_ports(&cluster, 11, attachment(&netns, 11, 1, "eth1"));
    attach(&cluster, 11, &workload);

    expect("bridge 10.88.0.2", || ask(&netns, ip("192.0.2.99"), 80));
    expect_ports(&cluster, 11, "web");
    let local = udp_socket(cluster.hosts[0].netns(), ip("127.0.0.1"), 9011);
    expect("web 172.18.0.1", || ask_udp(&local));

    shell(&netns, "ip link del eth0");
    expect("outside 192.0.2.10", || ask(&netns, ip("192.0.2.99"), 80));
    expect_ports(&cluster, 11, "web");
}

#[test(namespaces, programs("ip"))]
fn a_network_that_podman_connects_after_ours_takes_the_default_route_at_once() {
    let mut cluster = start_with_quick_checks();
    serve(&cluster.client, "outside");
    let netns = new_netns();
    serve(&netns, "web");
    attach(&cluster, 11, &of_podman(&cluster, &netns));
    expect_ports(&cluster, 11, "web");

    block_on(cluster.planes[0].stop());
    let bridge = add_foreign_network(&netns);
    shell(
        &netns,
        "ip addr add fd88::2/64 dev eth0 nodad; ip route add default via fd88::1",
    );
    assert_eq!(default_devices(&netns), ["eth0", "eth0"]);

    // The runtime forwards a published port like this, with the address of a distant client.
    let client = bridge.run(|| UdpSocket::bind("192.0.2.99:0")).unwrap();
    let client = client.unwrap();
    client.set_read_timeout(Some(answer_timeout())).unwrap();
    client.connect("10.88.0.2:80").unwrap();
    expect("web 192.0.2.99", || ask_udp(&client));

    cluster.replace_stopped_plane(0, check_quickly);
    expect_ports(&cluster, 11, "web");

    shell(&netns, "ip link del eth0");
    assert_eq!(default_devices(&netns), ["gw0", "gw0"]);
    expect("outside 192.0.2.10", || ask(&netns, ip("192.0.2.99"), 80));
    expect_ports(&cluster, 11, "web");
}

#[test(namespaces, programs("ip"))]
fn a_steady_udp_client_is_served_while_another_network_comes_and_goes() {
    let cluster = start_with_quick_checks();
    let netns = new_netns();
    serve(&netns, "web");
    attach(&cluster, 11, &of_podman(&cluster, &netns));
    let client = udp_socket(&cluster.client, cluster.addr(0), 8011);
    expect("web 192.0.2.99", || ask_udp(&client));

    let _bridge = add_foreign_network(&netns);
    shell(&netns, "ip route prepend default via 10.88.0.1");
    expect("web 192.0.2.99", || ask_udp(&client));

    shell(&netns, "ip link del eth0");
    expect("web 192.0.2.99", || ask_udp(&client));
}

#[test(namespaces, programs("ip"))]
fn a_default_route_with_the_metric_0_gives_way_unless_it_enforces_a_policy() {
    let cluster = start_with_quick_checks();
    let netns = new_netns();
    let mut workload = of_podman(&cluster, &netns);
    workload.access = Some(AccessPolicy::default().allow_to(AllowList::default()));
    attach(&cluster, 11, &workload);
    cluster.sync(0);

    let _bridge = add_foreign_network(&netns);
    wait_until("the bridge is noticed", TIMEOUT, || {
        cluster.sync(0).workload_failure("w11").is_some()
    });
    assert_eq!(default_devices(&netns)[0], "gw0");

    // Version 0.3 gave every workload such a route.
    workload.access = None;
    attach(&cluster, 11, &workload);
    expect("eth0", || Some(default_devices(&netns).remove(0)));

    shell(&netns, "ip link del eth0");
    expect("default", || {
        let routes = shell(&netns, "ip route show default");
        routes.split(' ').next().map(str::to_owned)
    });
}

#[test(namespaces, programs("ip"))]
fn a_vpn_that_replaces_the_default_route_leaves_no_other_way_out() {
    require_tun();
    for runtime_holds_ports in [false, true] {
        let cluster = start_with_quick_checks();
        let netns = new_netns();
        let mut workload = of_podman(&cluster, &netns);
        workload.runtime_holds_ports = runtime_holds_ports;
        attach(&cluster, 11, &workload);
        cluster.sync(0);

        shell(
            &netns,
            "ip tuntap add tun0 mode tun; ip link set tun0 up; ip route replace default dev tun0",
        );
        wait_until("our route is gone", TIMEOUT, || {
            !shell(&netns, "ip route show default").contains("gw0")
        });

        shell(&netns, "ip link del tun0");
        workload.dns_addr = [127, 0, 0, 99].into();
        attach(&cluster, 11, &workload);
        cluster.sync(0);
        assert_eq!(shell(&netns, "ip route show default"), "");
    }
}

#[test(namespaces, programs("ip", "nft", "ss"))]
fn nothing_of_ours_stays_after_the_last_workload() {
    for kind in Kind::ALL {
        let cluster = Cluster::new(1);
        cluster.add_dual_stack_network(1, kind);
        cluster.add_dual_stack_network(2, kind);

        let netns = new_netns();
        shell(&netns, "nft 'table ip own { chain c { counter; }; }'");
        shell(&netns, "ip rule add pref 100 to 10.9.0.0/16 table 7");
        let empty = contents(&netns);
        shell(&netns, "ip link set lo down");

        let first = with_ports(&cluster, 11, attachment(&netns, 11, 1, "eth0"));
        attach(&cluster, 11, &first);
        let neighbours = shell(&netns, "ip neigh show nud permanent | sort; ip rule");
        let second = with_ports(&cluster, 12, attachment(&netns, 12, 2, "eth1"));
        attach(&cluster, 12, &second);
        let idle_client = connect(&netns, ip("127.0.0.11"), 53).unwrap();

        detach(&cluster, 12);
        assert_eq!(
            shell(&netns, "ip neigh show nud permanent | sort; ip rule"),
            neighbours
        );
        detach(&cluster, 11);
        assert_eq!(contents(&netns), empty, "{kind:?}");

        // The kernel deletes this link with the namespace, when nothing refers to that any more.
        let witness = add_neighbour(&netns, "witness");
        drop((netns, first, second, idle_client));
        expect("lo", || Some(link_names(&witness).join(" ")));
    }
}

#[test(namespaces, programs("ip", "nft", "ss"))]
fn a_namespace_whose_workload_has_ended_during_a_restart_can_be_cleared() {
    let mut cluster = Cluster::new(1);
    cluster.add_dual_stack_network(1, Kind::Kernel);
    let netns = new_netns();
    let empty = contents(&netns);
    let workload = with_ports(&cluster, 11, attachment(&netns, 11, 1, "eth0"));
    attach(&cluster, 11, &workload);

    restart_with(&mut cluster, &[]);
    assert_ne!(contents(&netns), empty);

    clear_namespace(&netns).unwrap();
    assert_eq!(contents(&netns), empty);
}

#[test(namespaces)]
fn a_namespace_of_docker_gets_ipv6_although_it_is_disabled() {
    let cluster = Cluster::new(1);
    cluster.add_dual_stack_network(1, Kind::Kernel);
    let netns = new_netns();
    shell(&netns, "echo 1 > /proc/sys/net/ipv6/conf/all/disable_ipv6");
    serve(&netns, "web");

    let workload = with_ports(&cluster, 11, attachment(&netns, 11, 1, "eth0"));
    attach(&cluster, 11, &workload);
    expect_ports(&cluster, 11, "web");
}

#[test(namespaces)]
fn a_workload_that_fails_does_not_affect_the_others_of_its_namespace() {
    let cluster = Cluster::new(1);
    cluster.add_dual_stack_network(1, Kind::Kernel);
    cluster.add_dual_stack_network(2, Kind::Kernel);
    let netns = new_netns();
    serve(&netns, "web");
    let good = with_ports(&cluster, 11, attachment(&netns, 11, 1, "eth0"));
    attach(&cluster, 11, &good);

    let bad = attachment(&netns, 12, 2, "all");
    let described = cluster.planes[0].update(|state| state.set_workload("w12", bad));
    described.unwrap();

    let report = cluster.sync(0);
    assert!(report.workload_failure("w12").is_some());
    assert_eq!(report.workload_failure("w11"), None);
    expect_ports(&cluster, 11, "web");
}

/// The kernel refuses the name `all`, because /proc/sys has it.
#[test(namespaces)]
fn a_workload_that_fails_does_not_affect_the_others() {
    for kind in Kind::ALL {
        let cluster = Cluster::new(1);
        cluster.add_dual_stack_network(1, kind);
        let netns = new_netns();
        let good = with_ports(&cluster, 12, attachment(&netns, 12, 1, "eth0"));
        let mut bad = with_ports(&cluster, 11, attachment(&new_netns(), 11, 1, "all"));
        bad.gateway_interface_name = Some("default".parse().unwrap());

        let plane = &cluster.planes[0];
        plane
            .update(|state| state.set_workload("w11", bad))
            .unwrap();
        assert!(cluster.sync(0).workload_failure("w11").is_some());
        plane
            .update(|state| state.set_workload("w12", good))
            .unwrap();

        let report = cluster.sync(0);
        assert!(report.workload_failure("w11").is_some());
        assert_eq!(report.workload_failure("w12"), None);
        assert_eq!(report.host_failure(), None);
        serve(&netns, "web");
        expect("web 192.0.2.99", || {
            ask(&cluster.client, cluster.addr(0), 9012)
        });

        plane.update(|state| state.remove_workload("w11"));
        assert_eq!(cluster.sync(0).check(), Ok(()));
    }
}

fn start_with_quick_checks() -> Cluster {
    let mut cluster = Cluster::new(1);
    cluster.restart_plane_with(0, check_quickly);
    cluster.add_dual_stack_network(1, Kind::Kernel);
    cluster
}

const fn check_quickly(config: &mut Config) {
    config.check_interval = Duration::from_millis(300);
}

/// The workload 11 with published ports, as Podman's plugins describe it.
fn of_podman(cluster: &Cluster, netns: &Arc<NetNs>) -> Workload {
    let mut workload = with_ports(cluster, 11, attachment(netns, 11, 1, "eth1"));
    workload.runtime_holds_ports = true;
    workload
}

/// The devices through which the namespace reaches distant IPv4 and IPv6 addresses.
fn default_devices(netns: &NetNs) -> Vec<String> {
    let routes = shell(netns, "ip route get 203.0.113.1; ip route get 2001:db8::1");
    let words: Vec<&str> = routes.split_whitespace().collect();
    let devices = words.array_windows().filter(|[key, _]| *key == "dev");
    devices.map(|[_, device]| (*device).to_owned()).collect()
}

/// Gives the namespace an `eth0` with a default route, like a bridge network of Podman or Docker.
/// Returns the router, which also has 192.0.2.99.
pub(crate) fn add_foreign_network(netns: &NetNs) -> Arc<NetNs> {
    let router = add_neighbour(netns, "eth0");
    shell(
        &router,
        "ip addr add 10.88.0.1/24 dev eth0; ip addr add 192.0.2.99/32 dev lo",
    );
    shell(
        netns,
        "ip addr add 10.88.0.2/24 dev eth0; ip route add default via 10.88.0.1 metric 100",
    );
    router
}

fn contents(netns: &NetNs) -> String {
    let links = "ip -br addr; ip route show table all; ip -6 route show table all";
    shell(
        netns,
        &format!("{links}; ip rule; ip -6 rule; nft list ruleset; ss -ltun"),
    )
}

const TIMEOUT: Duration = Duration::from_secs(20);
