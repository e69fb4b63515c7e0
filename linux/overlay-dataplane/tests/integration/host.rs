//! The data plane as a guest on its host.

use std::{collections::BTreeSet, time::Duration};

use overlay_linux::{
    link::{Desired, Link, LinkName, Netlink, Ownership},
    nft::Nft,
};
use test_harness::wait_until;

use crate::{
    cluster::{Cluster, Kind, block_on},
    programs::{add_neighbour, ask, expect, ip, serve, shell},
    published_ports::publish,
};

#[test(namespaces)]
fn a_deleted_link_is_restored_before_the_next_periodic_check() {
    let mut cluster = Cluster::new(1);
    block_on(cluster.planes.remove(0).stop());
    let plane = cluster.start_plane_with(0, |config| {
        config.check_interval = Duration::from_secs(3600)
    });
    cluster.planes.push(plane);
    cluster.add_network(1, |_| {});
    cluster.add_remote_endpoint(1);

    let netlink = Netlink::open_in(cluster.hosts[0].netns()).unwrap();
    for _ in 0..3 {
        assert!(
            netlink
                .delete_link(&LinkName::new("ov001001").unwrap())
                .unwrap()
        );
        wait_until("the link is restored", Duration::from_secs(10), || {
            netlink.interface("ov001001").unwrap().is_some()
        });
    }
}

/// That nothing is read shows in a sysctl whose change the kernel does not announce.
#[test(namespaces)]
fn a_workload_that_comes_and_goes_makes_no_check_read_the_host() {
    let mut cluster = Cluster::new(1);
    cluster.restart_plane_with(0, |config| config.check_interval = CHECK_INTERVAL);

    // The checks of a small host read it for a while after a start.
    cluster.add_network(1, |_| {});
    let _others =
        Vec::from_iter((11..28).map(|number| cluster.add_workload(0, number, &[1], None)));

    let host = cluster.hosts[0].netns();
    let sysctl = "/proc/sys/net/ipv4/conf/swarm-gateway/route_localnet";
    wait_until(
        "a job leaves the sysctl alone",
        Duration::from_secs(10),
        || {
            shell(host, &format!("echo 0 > {sysctl}"));

            cluster.add_network(2, |network| Kind::Encrypted.configure(network));
            let _job = cluster.add_workload(0, 30, &[2], None);
            std::thread::sleep(CHECK_INTERVAL * 4);
            cluster.update_all(|state| {
                state.remove_workload("w30");
                state.remove_network("2");
            });
            std::thread::sleep(CHECK_INTERVAL * 4);

            shell(host, &format!("cat {sysctl}")).trim() == "0"
        },
    );
}

/// The checks of such a host read the kernel only if they have a reason.
#[test(slow, namespaces, programs("ip", "bridge", "nft"))]
fn an_idle_host_with_many_workloads_is_repaired() {
    let mut cluster = Cluster::new(2);
    block_on(cluster.planes[0].stop());
    let plane = cluster.start_plane_with(0, |config| config.check_interval = CHECK_INTERVAL);
    cluster.planes[0].update(|old| plane.update(|new| std::mem::swap(old, new)));
    cluster.planes[0] = plane;

    cluster.add_network(1, |_| {});
    cluster.add_workload(1, 99, &[1], None);
    let workloads: Vec<_> = (11..28)
        .map(|number| cluster.add_workload(0, number, &[1], None))
        .collect();

    let host = cluster.hosts[0].netns();
    let interferences = [
        (
            host,
            "cat /proc/sys/net/ipv4/ip_forward",
            "echo 0 > /proc/sys/net/ipv4/ip_forward",
        ),
        (
            host,
            "ip -4 neigh show nud permanent",
            "ip -4 neigh flush nud permanent",
        ),
        (
            host,
            "bridge fdb show dev ov001001",
            "bridge fdb del 02:42:0a:00:01:63 dev ov001001",
        ),
        (&workloads[3], "nft list tables", "nft flush ruleset"),
    ];
    for (netns, list, interfere) in interferences {
        // The checks after the last change have a reason.
        std::thread::sleep(CHECK_INTERVAL * 8);
        let lines = || BTreeSet::from_iter(shell(netns, list).lines().map(str::to_owned));
        let before = lines();
        assert!(!before.is_empty(), "{list}");

        shell(netns, interfere);
        wait_until(interfere, Duration::from_secs(10), || lines() == before);
    }
}

const CHECK_INTERVAL: Duration = Duration::from_millis(100);

#[test(namespaces)]
fn everything_is_removed_at_the_end_except_for_the_links_of_other_programs() {
    let cluster = Cluster::new(1);
    let netlink = Netlink::open_in(cluster.hosts[0].netns()).unwrap();
    let mut foreign = Desired::default();
    for name in ["ob000007", "ve.f0000123.0", "br-0123456789ab"] {
        foreign
            .links
            .insert(LinkName::new(name).unwrap(), Link::bridge());
    }
    assert!(
        netlink
            .reconcile(&Ownership::new("other"), &foreign)
            .unwrap()
            .is_ok()
    );

    cluster.add_network(1, |_| {});
    publish(&cluster);
    let _workload = cluster.add_workload(0, 11, &[0, 1], Some("web"));
    block_on(cluster.planes[0].stop());
    assert_eq!(
        cluster.hosts[0]
            .run(|| overlay_dataplane::remove_all(&cluster.state_dir(0)))
            .unwrap(),
        []
    );

    let interfaces = netlink.interfaces().unwrap();
    let names: BTreeSet<&str> = interfaces
        .iter()
        .map(|interface| interface.name.as_str())
        .collect();
    assert_eq!(
        names,
        ["lo", "eth1", "ob000007", "ve.f0000123.0", "br-0123456789ab"].into()
    );

    let mut nft = Nft::open_in(cluster.hosts[0].netns()).unwrap();
    assert_eq!(nft.clear().unwrap().ops, [""; 0]);
}

#[test(namespaces)]
fn a_failure_names_the_workloads_that_it_affects() {
    let cluster = Cluster::new(1);
    cluster.add_network(1, |_| {});
    cluster.add_remote_endpoint(1);
    cluster.add_network(2, |_| {});
    let _workloads = [11, 12].map(|number| cluster.add_workload(0, number, &[number - 10], None));

    // Another program has a link with the name that network 1 needs after this change.
    let mut foreign = Desired::default();
    foreign
        .links
        .insert(LinkName::new("ov000007").unwrap(), Link::bridge());
    let netlink = Netlink::open_in(cluster.hosts[0].netns()).unwrap();
    assert!(
        netlink
            .reconcile(&Ownership::new("other"), &foreign)
            .unwrap()
            .is_ok()
    );
    cluster.planes[0].update(|state| {
        let mut network = state.networks().next().unwrap().1.clone();
        network.vni = overlay_dataplane::Vni::new(7).unwrap();
        state.set_network("1", network).unwrap();
    });

    let report = cluster.sync(0);
    assert!(
        report
            .workload_failure("w11")
            .unwrap()
            .reason
            .contains("ov000007")
    );
    assert_eq!(report.workload_failure("w12"), None);

    netlink
        .reconcile(&Ownership::new("other"), &Desired::default())
        .unwrap();
    assert_eq!(cluster.sync(0).check(), Ok(()));
}

#[test(namespaces, programs("ip"))]
fn a_vxlan_link_of_another_program_on_the_same_port_keeps_working() {
    let cluster = Cluster::new(1);
    let host = cluster.hosts[0].netns();
    for (netns, remote, addr) in [(host, 99, 1), (&cluster.client, 10, 2)] {
        let vxlan = format!("vxlan id 42 dstport 4789 remote 192.0.2.{remote} udpcsum");
        shell(netns, &format!("ip link add other up type {vxlan}"));
        shell(netns, &format!("ip addr add 10.42.0.{addr}/24 dev other"));
    }

    serve(host, "host");
    expect("host 10.42.0.2", || {
        ask(&cluster.client, ip("10.42.0.1"), 80)
    });
}

#[test(namespaces, programs("ip"))]
fn the_bridges_of_a_docker_engine_stay_and_workloads_cannot_enter_them() {
    let cluster = Cluster::new(1);
    let host = cluster.hosts[0].netns();
    let container = add_neighbour(host, "veth0");
    shell(host, "ip link add docker_gwbridge up type bridge");
    shell(host, "ip link set veth0 master docker_gwbridge");
    shell(host, "ip addr add 172.30.0.1/16 dev docker_gwbridge");
    shell(&container, "ip addr add 172.30.0.2/16 dev veth0");
    shell(&container, "ip route add default via 172.30.0.1");
    shell(host, "ip route add default via 172.30.0.2 table 100");
    serve(&container, "container");

    let workload = cluster.add_workload(0, 11, &[], None);
    let to_container = || ask(host, ip("172.30.0.2"), 80);
    expect("container 172.30.0.1", to_container);
    wait_until("the bridge is protected", Duration::from_secs(15), || {
        ask(&workload, ip("172.30.0.2"), 80).is_none()
    });

    block_on(cluster.planes[0].stop());
    let failures = cluster.hosts[0].run(|| overlay_dataplane::remove_all(&cluster.state_dir(0)));
    assert_eq!(failures.unwrap(), []);
    expect("container 172.30.0.1", to_container);
}

#[test(namespaces, programs("ip"))]
fn a_policy_rule_of_another_program_stays_although_it_has_our_preference() {
    let mut cluster = Cluster::new(1);
    shell(
        cluster.hosts[0].netns(),
        "ip rule add pref 147 from 10.7.0.1 lookup 7",
    );

    cluster.restart_plane(0);

    assert!(shell(cluster.hosts[0].netns(), "ip rule").contains("10.7.0.1"));
}
