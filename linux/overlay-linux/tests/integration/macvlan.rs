//! Tasks on macvlans on top of a VXLAN device.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use ipnet::IpNet;
use overlay_core::MacAddr;
use overlay_linux::link::{
    Change, Desired, FdbEntry, Link, LinkName, NeighbourKey, Netlink, NetnsLink, Op, Ownership,
    Route, Vxlan,
};
use overlay_linux::netns::NetNs;

use crate::common::{self, name, netns, reconcile, reconcile_fully, tcp, vni, wire};

/// A task of the overlay network 10.0.1.0/24, fd01::/64.
#[derive(Clone)]
struct Task {
    netns: Arc<NetNs>,
    number: u8,
}

impl Task {
    fn new(number: u8) -> Self {
        Self {
            netns: Arc::new(NetNs::create().unwrap()),
            number,
        }
    }

    fn v4(&self) -> Ipv4Addr {
        Ipv4Addr::new(10, 0, 1, self.number)
    }

    fn v6(&self) -> IpAddr {
        Ipv6Addr::new(0xfd01, 0, 0, 0, 0, 0, 0, self.number.into()).into()
    }

    fn mac(&self) -> MacAddr {
        MacAddr::from_ipv4(self.v4())
    }

    fn peer(&self) -> NetnsLink {
        let mut peer = NetnsLink::new(self.netns.clone(), name("eth0"))
            .with_mac(self.mac())
            .with_mtu(1450_u32)
            .with_address(IpNet::new(self.v4().into(), 24).unwrap())
            .with_address(IpNet::new(self.v6(), 64).unwrap());
        peer.routes
            .insert(Route::default_via(Ipv4Addr::new(10, 0, 1, 1).into()));
        peer
    }

    fn key(&self) -> LinkName {
        name(&format!("ve{}", self.number))
    }

    fn eth0(&self) -> Option<overlay_linux::link::Interface> {
        Netlink::open_in(&self.netns)
            .unwrap()
            .interface("eth0")
            .unwrap()
    }
}

/// The desired state of one host: a VXLAN device, the local tasks, and the entries for the remote
/// ones.
fn overlay(host: &str, local: &[&Task], remote_host: &str, remote: &[&Task]) -> Desired {
    let tunnel = name("ov001001");
    let mut desired = Desired::default();
    desired.links.insert(name("un0"), Link::existing());
    let vxlan = Vxlan::new(vni(4097), host.parse().unwrap()).with_proxy();
    desired
        .links
        .insert(tunnel.clone(), Link::vxlan(vxlan).with_mtu(1450_u32));
    for task in local {
        desired
            .links
            .insert(task.key(), Link::macvlan(tunnel.clone(), task.peer()));
    }
    for task in remote {
        let mac = task.mac();
        for ip in [task.v4().into(), task.v6()] {
            desired.neighbours.insert(
                NeighbourKey {
                    dev: tunnel.clone(),
                    ip,
                },
                mac,
            );
        }
        let dst = remote_host.parse().unwrap();
        desired.fdb.insert(FdbEntry {
            dev: tunnel.clone(),
            mac,
            dst,
            vni: None,
        });
    }
    desired
}

#[test(namespaces)]
fn tasks_reach_each_other_on_one_host_and_on_two() {
    let a = netns();
    let b = netns();
    wire(&a, "10.77.0.1/24", &b, "10.77.0.2/24");
    let (one, two, three) = (Task::new(5), Task::new(6), Task::new(7));
    let on_a = overlay("10.77.0.1", &[&one, &three], "10.77.0.2", &[&two]);
    let mut on_b = overlay("10.77.0.2", &[&two], "10.77.0.1", &[&one, &three]);
    on_b.links.remove(&name("un0"));
    reconcile_fully(&Netlink::open_in(&a).unwrap(), &on_a);
    reconcile_fully(&Netlink::open_in(&b).unwrap(), &on_b);

    for (from, to) in [
        (&one, &two),
        (&two, &one),
        (&two, &three),
        (&one, &three),
        (&three, &one),
    ] {
        assert_eq!(
            tcp(&from.netns, &to.netns, to.v4().into()),
            IpAddr::from(from.v4())
        );
        assert_eq!(tcp(&from.netns, &to.netns, to.v6()), from.v6());
    }
    let eth0 = one.eth0().unwrap();
    assert_eq!(
        (eth0.kind.as_str(), eth0.mtu, eth0.mac),
        ("macvlan", 1450, Some(one.mac()))
    );
    let names: Vec<String> = Netlink::open_in(&a)
        .unwrap()
        .interfaces()
        .unwrap()
        .iter()
        .map(|link| link.name.to_string())
        .collect();
    assert_eq!(names, ["lo", "un0", "ov001001"], "there is no bridge");
}

#[test(namespaces)]
fn changes_inside_a_task_are_undone() {
    let host = netns();
    let netlink = Netlink::open_in(&host).unwrap();
    let (one, two) = (Task::new(5), Task::new(6));
    let mut desired = overlay("192.0.2.1", &[&one, &two], "192.0.2.2", &[]);
    desired.links.remove(&name("un0"));
    reconcile_fully(&netlink, &desired);

    let inside = Some(one.netns.clone());
    let address = IpNet::new(one.v4().into(), 24).unwrap();
    let (eth0, added) = (name("eth0"), "10.0.1.99/24".parse::<IpNet>().unwrap());
    let changes = [
        Change::SetMac {
            name: eth0.clone(),
            mac: MacAddr::new([2, 0, 0, 0, 0, 9]),
        },
        Change::SetMtu {
            name: eth0.clone(),
            mtu: 1300,
        },
        Change::SetGsoMaxSize {
            name: eth0.clone(),
            size: 30000,
        },
        Change::AddAddress {
            dev: eth0.clone(),
            address: added,
        },
        Change::DeleteAddress {
            dev: eth0.clone(),
            address,
        },
    ]
    .map(|change| Op {
        netns: inside.clone(),
        change,
    });
    assert!(netlink.apply(&changes).is_ok());
    reconcile(&netlink, &desired);
    reconcile_fully(&netlink, &desired);
    assert_eq!(
        tcp(&two.netns, &one.netns, one.v4().into()),
        IpAddr::from(two.v4())
    );

    let deletion = Op {
        netns: inside,
        change: Change::DeleteLink {
            name: eth0,
            group: common::ownership().group().in_other_namespaces(),
        },
    };
    assert!(netlink.apply(&[deletion]).is_ok());
    reconcile_fully(&netlink, &desired);
    assert_eq!(tcp(&two.netns, &one.netns, one.v6()), two.v6());

    // The VXLAN device is created again: after its deletion, and because its options change.
    assert!(netlink.delete_link(&name("ov001001")).unwrap());
    assert!(one.eth0().is_none());
    reconcile_fully(&netlink, &desired);
    let other = Vxlan::new(vni(4098), "192.0.2.1".parse().unwrap()).with_proxy();
    desired
        .links
        .insert(name("ov001001"), Link::vxlan(other).with_mtu(1400_u32));
    let small = |task: &Task| task.peer().with_mtu(1400_u32).with_gso_max_size(62000);
    for task in [&one, &two] {
        desired
            .links
            .insert(task.key(), Link::macvlan(name("ov001001"), small(task)));
    }
    reconcile_fully(&netlink, &desired);
    assert_eq!(one.eth0().unwrap().mtu, 1400);

    // The MTU of the lower device is increased first.
    let tunnel = desired.links.get_mut(&name("ov001001")).unwrap();
    tunnel.mtu = Some(1450);
    desired
        .links
        .insert(one.key(), Link::macvlan(name("ov001001"), one.peer()));
    reconcile_fully(&netlink, &desired);
    assert_eq!(one.eth0().unwrap().mtu, 1450);
}

#[test(namespaces)]
fn macvlans_that_are_not_desired_are_deleted_in_any_namespace() {
    let host = netns();
    let netlink = Netlink::open_in(&host).unwrap();
    let (one, two) = (Task::new(5), Task::new(6));
    let tunnel = name("ov001001");
    let mut desired = overlay("192.0.2.1", &[&one, &two], "192.0.2.2", &[]);
    desired.links.remove(&name("un0"));
    reconcile_fully(&netlink, &desired);

    // Only the kernel knows the namespace of the macvlan: the desired state does not name it, and
    // the handle is new.
    desired.links.remove(&one.key());
    let netlink_of_another_process = Netlink::open_in(&host).unwrap();
    reconcile_fully(&netlink_of_another_process, &desired);
    assert!(one.eth0().is_none() && two.eth0().is_some());

    // Another task gets the address, while the namespace of the first one still exists.
    let second = Task {
        number: two.number,
        ..one.clone()
    };
    desired.links.remove(&two.key());
    desired
        .links
        .insert(name("ve9"), Link::macvlan(tunnel.clone(), second.peer()));
    reconcile_fully(&netlink, &desired);
    assert!(one.eth0().is_some() && two.eth0().is_none());

    // Another key in the desired state changes nothing.
    let same = desired.links.remove(&name("ve9")).unwrap();
    desired.links.insert(name("ve8"), same);
    assert!(reconcile(&netlink, &desired).is_noop());

    // From macvlans to a bridge with veth pairs, and back.
    let with_macvlan = desired.clone();
    let bridge = name("ob001001");
    desired.links.insert(bridge.clone(), Link::bridge());
    let port = desired
        .links
        .remove(&tunnel)
        .unwrap()
        .with_master(bridge.clone());
    desired.links.insert(tunnel, port);
    desired
        .links
        .insert(name("ve8"), Link::veth(second.peer()).with_master(bridge));
    reconcile_fully(&netlink, &desired);
    assert_eq!(one.eth0().unwrap().kind, "veth");
    reconcile_fully(&netlink, &with_macvlan);
    assert_eq!(one.eth0().unwrap().kind, "macvlan");

    reconcile_fully(&netlink, &Desired::default());
    let left: BTreeSet<String> = netlink
        .interfaces()
        .unwrap()
        .iter()
        .map(|link| link.name.to_string())
        .collect();
    assert_eq!(left, BTreeSet::from(["lo".to_owned()]));
    assert!(one.eth0().is_none());
}

/// Older kernels, such as 6.1, look for the name of a new link in the namespace of the request.
#[test(namespaces)]
fn a_macvlan_may_have_the_name_of_a_link_of_the_host() {
    let host = netns();
    let netlink = Netlink::open_in(&host).unwrap();
    let task = Task::new(5);
    let mut desired = Desired::default();
    let cable = NetnsLink::new(netns(), name("cable"));
    desired.links.insert(name("eth0"), Link::veth(cable));
    desired
        .links
        .insert(task.key(), Link::macvlan(name("eth0"), task.peer()));

    reconcile_fully(&netlink, &desired);

    assert_eq!(task.eth0().unwrap().mac, Some(task.mac()));
}

#[test(namespaces)]
fn macvlans_of_other_programs_stay() {
    let host = netns();
    let netlink = Netlink::open_in(&host).unwrap();
    let (other, eth1) = (Task::new(5), name("eth1"));
    let mut of_others = Desired::default();
    of_others.links.insert(eth1.clone(), Link::bridge());
    of_others
        .links
        .insert(name("dm5"), Link::macvlan(eth1.clone(), other.peer()));
    assert!(
        netlink
            .reconcile(&Ownership::new("eth1"), &of_others)
            .unwrap()
            .is_ok()
    );

    let mut desired = Desired::default();
    desired.links.insert(eth1, Link::existing());
    assert!(reconcile(&netlink, &desired).is_noop());
    assert!(other.eth0().is_some());
}

#[test(namespaces)]
fn a_macvlan_without_lower_device_is_skipped() {
    let host = netns();
    let netlink = Netlink::open_in(&host).unwrap();
    let mut foreign = Desired::default();
    foreign.links.insert(
        name("flannel.1"),
        Link::vxlan(Vxlan::new(vni(4097), "192.0.2.1".parse().unwrap())),
    );
    assert!(
        netlink
            .reconcile(&Ownership::new("flannel"), &foreign)
            .unwrap()
            .is_ok()
    );
    let one = Task::new(5);
    let mut desired = overlay("192.0.2.1", &[&one], "192.0.2.2", &[]);
    desired.links.remove(&name("un0"));
    let report = netlink.reconcile(&common::ownership(), &desired).unwrap();
    assert_eq!(report.failed.len(), 1, "{report}");
    assert!(report.done.is_empty(), "{report}");
    assert!(netlink.delete_link(&name("flannel.1")).unwrap());
    reconcile_fully(&netlink, &desired);
}
