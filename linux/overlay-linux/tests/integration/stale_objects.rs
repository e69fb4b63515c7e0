//! What the kernel has made itself is never taken for ours, and deleting a stale object costs no desired one.

use std::sync::Arc;

use ipnet::IpNet;
use overlay_core::MacAddr;
use overlay_linux::link::{
    Desired, FdbEntry, IpVersion, Link, NeighbourKey, Netlink, NetnsLink, Route, Rule, Vxlan,
};
use overlay_linux::netns::NetNs;

use crate::common::{name, netns, reconcile, reconcile_fully, run, vni};

#[test(namespaces, programs("bridge"))]
fn a_learned_fdb_entry_is_neither_deleted_nor_taken_for_a_desired_one() {
    let host = netns();
    let netlink = Netlink::open_in(&host).unwrap();
    let mut desired = Desired::default();
    let tunnel = Link::vxlan(Vxlan::new(vni(7), "192.0.2.1".parse().unwrap()));
    desired.links.insert(name("ov1"), tunnel);
    reconcile_fully(&netlink, &desired);

    run(
        &host,
        "bridge fdb add 02:02:02:02:02:02 dev ov1 dst 192.0.2.9 dynamic",
    );
    assert!(reconcile(&netlink, &desired).is_noop());

    desired.fdb.insert(FdbEntry {
        dev: name("ov1"),
        mac: MacAddr::new([2; 6]),
        dst: "192.0.2.9".parse().unwrap(),
        vni: None,
    });
    reconcile_fully(&netlink, &desired);
    let entries = run(&host, "bridge fdb show dev ov1");
    assert!(entries.contains("192.0.2.9 self permanent"), "{entries}");
}

#[test(namespaces, programs("ip"))]
fn what_router_advertisements_have_configured_stays() {
    let (host, netlink, desired) = host_with_link();

    run(
        &host,
        "ip addr add fd00:9::1/64 dev eth0 valid_lft 600 preferred_lft 600 nodad",
    );
    run(
        &host,
        "ip route add fd00:8::/64 dev eth0 table 1000 proto ra",
    );
    assert!(reconcile(&netlink, &desired).is_noop());
}

#[test(namespaces, programs("ip"))]
fn a_stale_route_is_deleted_and_the_desired_one_to_its_destination_stays() {
    let (host, netlink, mut desired) = host_with_link();
    for via in ["10.0.1.2", "fd00:1::2"] {
        let route = Route::default_via(via.parse().unwrap()).onlink(name("eth0"));
        desired.routes.insert(route.in_table(1000));
    }
    reconcile_fully(&netlink, &desired);
    let list = || {
        run(
            &host,
            "ip -4 route show table 1000; ip -6 route show table 1000",
        )
    };
    let before = list();

    run(
        &host,
        "ip -4 route add default dev eth0 table 1000 metric 2000",
    );
    run(
        &host,
        "ip -6 route add default dev eth0 table 1000 metric 2000",
    );
    reconcile_fully(&netlink, &desired);
    assert_eq!(list(), before);
}

#[test(namespaces, programs("ip"))]
fn routes_and_neighbours_outlast_the_deletion_of_a_stale_address() {
    let (host, netlink, mut desired) = host_with_link();
    let via = "10.0.1.2".parse().unwrap();
    desired
        .routes
        .insert(Route::default_via(via).in_table(1000));
    let key = NeighbourKey {
        dev: name("eth0"),
        ip: via,
    };
    desired.neighbours.insert(key, MacAddr::new([2; 6]));
    reconcile_fully(&netlink, &desired);

    // The new address starts out as a secondary one, which the kernel deletes along with the old one.
    run(
        &host,
        "echo 0 | tee /proc/sys/net/ipv4/conf/*/promote_secondaries",
    );
    let link = desired.links.get_mut(&name("eth0")).unwrap();
    link.addresses = ["10.0.1.7/24".parse().unwrap()].into();
    reconcile_fully(&netlink, &desired);
}

#[test(namespaces)]
fn a_stale_rule_is_deleted_and_a_desired_one_with_more_selectors_stays() {
    let netlink = Netlink::open_in(&netns()).unwrap();
    let stale = Rule::new(IpVersion::V4, 100, 1000);
    let mut desired = Desired::default();
    for rule in [stale.clone().with_mark(7, u32::MAX), stale.clone()] {
        desired.rules.insert(rule);
        reconcile_fully(&netlink, &desired);
    }

    desired.rules.remove(&stale);
    reconcile_fully(&netlink, &desired);
}

fn host_with_link() -> (Arc<NetNs>, Netlink, Desired) {
    let host = netns();
    let netlink = Netlink::open_in(&host).unwrap();
    let link = Link::veth(NetnsLink::new(netns(), name("eth0")))
        .with_address("10.0.1.1/24".parse::<IpNet>().unwrap());

    let mut desired = Desired::default();
    desired.links.insert(name("eth0"), link);
    reconcile_fully(&netlink, &desired);
    (host, netlink, desired)
}
