//! The reconciliation of one namespace.

use std::{process::Command, sync::Arc};

use ipnet::IpNet;
use overlay_core::MacAddr;
use overlay_linux::link::{
    Change, Desired, FdbEntry, Link, LinkError, LinkKind, Netlink, NetnsLink, Op, Ownership, Route,
    Vxlan,
};
use overlay_linux::netns::NetNs;

use crate::common::{self, name, netns, reconcile, reconcile_fully, vni};

fn tunnel(id: u32) -> Link {
    Link::vxlan(Vxlan::new(vni(id), "192.0.2.1".parse().unwrap())).with_mtu(1450_u32)
}

#[test(namespaces, programs("bridge"))]
fn a_bridge_keeps_its_mtu_and_the_sticky_addresses_of_its_ports() {
    let host = netns();
    let netlink = Netlink::open_in(&host).unwrap();
    let mut port = tunnel(7).with_master(name("ob1"));
    port.sticky_mac = Some(MacAddr::new([2; 6]));

    let mut desired = Desired::default();
    desired
        .links
        .insert(name("ob1"), Link::bridge().with_mtu(1500_u32));
    desired.links.insert(name("ov1"), port);

    // Deleting the entry only succeeds if it was there.
    let mut delete = Command::new("bridge");
    delete.args(["fdb", "del", "02:02:02:02:02:02", "dev", "ov1", "master"]);
    for _ in 0..2 {
        reconcile_fully(&netlink, &desired);
        assert_eq!(netlink.interface("ob1").unwrap().unwrap().mtu, 1500);
        assert!(host.run(|| delete.status()).unwrap().unwrap().success());
    }
}

#[test(namespaces)]
fn a_vxlan_device_with_another_vni_is_created_again() {
    let host = netns();
    let netlink = Netlink::open_in(&host).unwrap();
    let mut desired = Desired::default();
    let bridge = name("ob1");
    desired.links.insert(bridge.clone(), Link::bridge());
    desired
        .links
        .insert(name("ov1"), tunnel(7).with_master(bridge.clone()));
    let mac = MacAddr::new([2, 0, 0, 0, 0, 9]);
    let dst = "192.0.2.9".parse().unwrap();
    desired.fdb.insert(FdbEntry {
        dev: name("ov1"),
        mac,
        dst,
        vni: None,
    });
    reconcile_fully(&netlink, &desired);

    desired
        .links
        .insert(name("ov1"), tunnel(8).with_master(bridge));
    let report = reconcile(&netlink, &desired);
    assert!(
        matches!(report.done[0].change, Change::DeleteLink { .. }),
        "{report}"
    );
    assert!(reconcile(&netlink, &desired).is_noop());

    // Another device has the VNI, and is deleted first.
    let link = desired.links.remove(&name("ov1")).unwrap();
    desired.links.insert(name("ov2"), link);
    desired.fdb.clear();
    reconcile_fully(&netlink, &desired);
    let names: Vec<String> = netlink
        .interfaces()
        .unwrap()
        .iter()
        .map(|link| link.name.to_string())
        .collect();
    assert_eq!(names[1..], ["ob1", "ov2"]);
}

#[test(namespaces)]
fn the_error_about_a_vni_in_use_names_the_device() {
    let host = netns();
    let netlink = Netlink::open_in(&host).unwrap();
    let mut foreign = Desired::default();
    foreign.links.insert(name("flannel.1"), tunnel(5));
    assert!(
        netlink
            .reconcile(&Ownership::new("flannel"), &foreign)
            .unwrap()
            .is_ok()
    );

    let mut desired = Desired::default();
    desired.links.insert(name("ov5"), tunnel(5));
    desired.links.insert(name("ov6"), tunnel(6));
    let report = netlink.reconcile(&common::ownership(), &desired).unwrap();
    let (_, error) = &report.failed[0];
    assert!(matches!(error, LinkError::VniTaken { .. }));
    assert_eq!(
        error.to_string(),
        "link \"ov5\": create: link \"flannel.1\" already uses VNI 5 on port 4789"
    );
    assert_eq!(
        report.skipped.len(),
        1,
        "a step that needs ov5 is skipped: {report}"
    );
    assert!(
        netlink.interface("ov6").unwrap().unwrap().up,
        "the other steps are applied"
    );
    assert!(netlink.interface("flannel.1").unwrap().is_some());

    let on_missing = Op::new(Change::SetMtu {
        name: name("ov5"),
        mtu: 1400,
    });
    assert_eq!(
        netlink.apply(&[on_missing]).failed[0].1.to_string(),
        "link \"ov5\": set MTU 1400: no link \"ov5\""
    );
    let duplicate = Op::new(Change::CreateLink {
        name: name("ov6"),
        link: Link::bridge(),
        group: common::ownership().group(),
    });
    let error = netlink.apply(&[duplicate]).failed.remove(0).1.to_string();
    assert!(
        error.starts_with("link \"ov6\": create: EEXIST (File exists)"),
        "{error}"
    );
}

#[test(namespaces)]
fn settings_and_addresses_are_reconciled() {
    let host = netns();
    let netlink = Netlink::open_in(&host).unwrap();
    let task = Arc::new(NetNs::create().unwrap());
    let net = |text: &str| text.parse::<IpNet>().unwrap();
    let peer = |last: u8| {
        let mut peer = NetnsLink::new(task.clone(), name("eth0"))
            .with_mtu(1400 + u32::from(last))
            .with_address(net(&format!("10.0.1.{last}/24")))
            .with_address(net("10.0.1.200/24"))
            .with_address(net("fd00::5/64"));
        peer.routes
            .insert(Route::default_via("10.0.1.1".parse().unwrap()));
        peer
    };
    let mut desired = Desired::default();
    desired.links.insert(
        name("ob1"),
        Link::bridge().with_address(net("172.18.0.1/16")),
    );
    desired
        .links
        .insert(name("ve1"), Link::veth(peer(5)).with_master(name("ob1")));
    desired.links.insert(
        name("lo"),
        Link::existing().with_address(net("10.9.9.9/32")),
    );
    reconcile_fully(&netlink, &desired);

    // With the first address of a network the kernel deletes the others and the route.
    desired.links.insert(name("ve1"), Link::veth(peer(6)));
    let bridge = Link::bridge()
        .with_mtu(1300_u32)
        .with_mac(MacAddr::new([2, 0, 0, 0, 0, 1]));
    desired
        .links
        .insert(name("ob1"), bridge.with_address(net("172.19.0.1/16")));
    reconcile(&netlink, &desired);
    reconcile_fully(&netlink, &desired);
    let inside = Netlink::open_in(&task).unwrap();
    let eth0 = inside.interface("eth0").unwrap().unwrap();
    assert_eq!(eth0.mtu, 1406);
    assert_eq!(
        without_link_local(&eth0.addresses),
        ["10.0.1.6/24", "10.0.1.200/24", "fd00::5/64"]
    );
    let via = inside
        .route_to("192.0.2.1".parse().unwrap())
        .unwrap()
        .unwrap()
        .via;
    assert_eq!(via, Some("10.0.1.1".parse().unwrap()));
    assert_eq!(netlink.interface("ve1").unwrap().unwrap().master, None);
    let bridge = netlink.interface("ob1").unwrap().unwrap();
    assert_eq!((bridge.mtu, bridge.kind.as_str()), (1300, "bridge"));

    // The other end of the pair moves to another namespace.
    let other = Arc::new(NetNs::create().unwrap());
    let moved = NetnsLink::new(other.clone(), name("eth0"));
    desired.links.insert(name("ve1"), Link::veth(moved));
    reconcile_fully(&netlink, &desired);
    assert!(inside.interface("eth0").unwrap().is_none());
    assert!(
        Netlink::open_in(&other)
            .unwrap()
            .interface("eth0")
            .unwrap()
            .unwrap()
            .up
    );

    desired
        .links
        .retain(|_, link| link.kind == LinkKind::Existing);
    reconcile_fully(&netlink, &desired);
    assert_eq!(netlink.interfaces().unwrap().len(), 1, "only lo is left");
    assert!(
        netlink
            .delete_link(&name("ve1"))
            .is_ok_and(|existed| !existed)
    );
}

#[test(namespaces)]
fn an_mtu_that_is_too_small_for_ipv6_is_named() {
    let host = netns();
    let mut desired = Desired::default();
    let address: IpNet = "fd00::1/64".parse().unwrap();
    desired.links.insert(
        name("ob1"),
        Link::bridge().with_mtu(1279_u32).with_address(address),
    );
    let report = Netlink::open_in(&host)
        .unwrap()
        .reconcile(&common::ownership(), &desired)
        .unwrap();
    assert!(
        report.to_string().contains("MTU of at least 1280"),
        "{report}"
    );
}

#[test(namespaces)]
fn an_address_that_vanishes_with_ipv6_needs_no_deletion() {
    let netlink = Netlink::open_in(&netns()).unwrap();
    let address: IpNet = "fd00::1/64".parse().unwrap();

    for link in [
        Link::bridge().with_address(address),
        Link::bridge().with_mtu(1279_u32),
    ] {
        let mut desired = Desired::default();
        desired.links.insert(name("ob1"), link);
        let report = netlink.reconcile(&common::ownership(), &desired).unwrap();
        assert!(report.is_ok(), "{report}");
    }
}

#[test(namespaces)]
fn an_update_changes_the_addresses_of_a_veth_peer_unless_that_switches_ipv6() {
    let netlink = Netlink::open_in(&netns()).unwrap();
    let workload = netns();
    let with = |address: &str| {
        let mut other_end = NetnsLink::new(Arc::clone(&workload), name("eth0"))
            .with_address(address.parse::<IpNet>().unwrap());
        other_end.has_ipv6_on_demand = true;

        let mut desired = Desired::default();
        desired.links.insert(name("oe1"), Link::veth(other_end));
        desired
    };

    for (from, to, is_updated) in [
        ("10.0.1.2/24", "10.0.2.2/24", true),
        ("10.0.1.2/24", "fd00::2/64", false),
        ("fd00::2/64", "10.0.1.2/24", false),
    ] {
        reconcile(&netlink, &with(from));
        let report = netlink.update(&common::ownership(), &with(from), &with(to));
        assert_eq!(report.is_some(), is_updated, "{from} to {to}");
    }
}

#[test(namespaces)]
fn a_pinned_namespace_can_be_opened_by_name() {
    let made = netns();
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("blue");
    made.pin(&path).unwrap();
    let opened = NetNs::open(&path).unwrap();
    assert!(opened == *made && opened.inode() == made.inode());
    let inside = made.run(NetNs::current).unwrap().unwrap();
    assert_eq!(inside, *made);
    assert_ne!(NetNs::current().unwrap(), *made);
    assert_eq!(
        NetNs::of_process(std::process::id()).unwrap(),
        NetNs::current().unwrap()
    );
    NetNs::unpin(&path).unwrap();
    assert!(!path.exists());
    std::fs::write(&path, "no namespace").unwrap();
    assert_eq!(
        NetNs::open(&path).unwrap_err().kind(),
        std::io::ErrorKind::InvalidInput
    );
}

#[test(namespaces)]
fn a_namespace_is_at_its_path_until_it_is_unpinned_and_has_its_own_cookie() {
    let made = netns();
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("blue");
    made.pin(&path).unwrap();
    assert!(made.is_at(&path).unwrap());
    assert!(!netns().is_at(&path).unwrap());

    let cookie = NetNs::open(&path).unwrap().cookie().unwrap();
    assert_eq!(made.cookie().unwrap(), cookie);
    assert_ne!(netns().cookie().unwrap(), cookie);

    NetNs::unpin(&path).unwrap();
    assert!(!made.is_at(&path).unwrap());
}

#[test]
fn a_fifo_is_refused_without_waiting_for_a_writer() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("fifo");
    nix::unistd::mkfifo(&path, nix::sys::stat::Mode::S_IRWXU).unwrap();

    let error = NetNs::open(&path).unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::InvalidInput);
}

fn without_link_local<'a>(addresses: impl IntoIterator<Item = &'a IpNet>) -> Vec<String> {
    addresses
        .into_iter()
        .map(ToString::to_string)
        .filter(|text| !text.starts_with("fe80"))
        .collect()
}
