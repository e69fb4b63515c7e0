//! Telling an owner's routine changes from those of other programs.

use std::process::Command;
use std::sync::Arc;

use overlay_linux::link::{Desired, Link, Netlink, NetnsLink, Route};
use overlay_linux::netns::NetNs;
use overlay_linux::notifications::{Notifications, SettingChanges};

use crate::common::{name, netns, ownership, reconcile};

#[test(namespaces)]
fn links_that_their_owner_creates_and_deletes_are_no_change() {
    let host = Host::new();
    let settings = host.netns.run(SettingChanges::open).unwrap().unwrap();
    let with_port = with_port(&host, &netns());

    for (from, to) in [(&bridge(&host), &with_port), (&with_port, &bridge(&host))] {
        assert!(host.netlink.update(&ownership(), from, to).unwrap().is_ok());
        assert!(host.notifications.drain().unwrap().is_empty());
        assert!(
            !host
                .netns
                .run(|| settings.drain_except_new_entries())
                .unwrap()
        );
    }
}

#[test(namespaces, programs("ip", "bridge"))]
fn a_foreign_change_is_reported_even_among_the_notifications_about_a_new_link() {
    for script in [
        "ip link set ve0 down; ip link set ve0 up",
        "ip link set ve0 mtu 1400",
        "ip link set ve0 address 02:00:00:00:00:07",
        "ip link set ve0 nomaster; ip link set ve0 master br0",
        "bridge link set dev ve0 isolated off",
        "ip link set br0 type bridge stp_state 1",
        "ip link delete ve0",
        "ip address add 10.9.9.9/32 dev ve0",
        "ip address flush dev ve0",
        "ip route delete 10.1.0.2",
        "ip route add 10.9.9.9 dev ve0 proto 147",
        "ip link add other type bridge",
    ] {
        let host = Host::new();
        let desired = with_port(&host, &netns());
        reconcile(&host.netlink, &desired);

        let status = host
            .netns
            .run(|| Command::new("sh").args(["-ec", script]).status());
        assert!(status.unwrap().unwrap().success(), "{script}");
        assert!(!host.notifications.drain().unwrap().is_empty(), "{script}");
    }
}

#[test(namespaces)]
fn a_few_links_can_be_compared_without_reading_the_others() {
    let host = Host::new();
    let workload = netns();
    let desired = with_port(&host, &workload);
    let has_links = || host.netlink.has_links(&ownership(), &desired).unwrap();
    assert!(!has_links());

    reconcile(&host.netlink, &desired);
    assert!(has_links());

    Netlink::open_in(&workload)
        .unwrap()
        .set_down(&name("eth0"))
        .unwrap();
    assert!(!has_links());
}

/// A namespace with the [`bridge`].
struct Host {
    netns: Arc<NetNs>,
    netlink: Netlink,
    notifications: Notifications,
    neighbour: Arc<NetNs>,
}

impl Host {
    fn new() -> Self {
        let netns = netns();
        let netlink = Netlink::open_in(&netns).unwrap();
        let is_own = |group| group == u32::from(ownership().group());
        let notifications = Notifications::open_in(&netns).unwrap().ignoring(is_own);
        notifications.set_requester(&netlink);

        let host = Self {
            netns,
            netlink,
            notifications,
            neighbour: crate::common::netns(),
        };
        reconcile(&host.netlink, &bridge(&host));
        host.notifications.drain().unwrap();
        host
    }
}

/// A bridge with one port, which keeps it from losing its carrier.
fn bridge(host: &Host) -> Desired {
    let bridge = Link::bridge().with_mac("02:00:00:00:00:01".parse().unwrap());
    let other_end = NetnsLink::new(Arc::clone(&host.neighbour), name("eth0"));

    let mut desired = Desired::default();
    desired.links.insert(name("br0"), bridge);
    desired
        .links
        .insert(name("ve1"), Link::veth(other_end).with_master(name("br0")));
    desired
}

fn with_port(host: &Host, workload: &Arc<NetNs>) -> Desired {
    let inside = NetnsLink::new(Arc::clone(workload), name("eth0"));
    let mut port = Link::veth(inside)
        .with_master(name("br0"))
        .isolated()
        .with_address("10.1.0.1/32".parse::<ipnet::IpNet>().unwrap());
    port.sticky_mac = Some("02:00:00:00:00:02".parse().unwrap());

    let mut desired = bridge(host);
    desired.links.insert(name("ve0"), port);
    let route = Route::on_link("10.1.0.2/32".parse().unwrap(), name("ve0"));
    desired.routes.insert(route);
    desired
}
