//! Notifications about changes of a network namespace.

use std::os::fd::AsFd;

use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use overlay_linux::link::{Change, Desired, Link, Netlink, Op, Route};
use overlay_linux::nft::{Chain, Nft, Ruleset, TableKey};
use overlay_linux::notifications::{Changes, Notifications, RouteChanges};

use crate::common::{name, netns, reconcile};

#[test(namespaces, programs("ip"))]
fn links_count_as_changes_of_routes_only_if_they_can_have_changed_any() {
    let host = netns();
    let changes = host.run(RouteChanges::open).unwrap().unwrap();

    for (command, is_change) in [
        ("link add own up group 7 type bridge", false),
        ("link add other up type bridge", false),
        (
            "link add port up master own group 7 type veth peer peer",
            false,
        ),
        ("link set peer group 7 up", false),
        ("link del port", false),
        ("address add 192.0.2.1/24 dev other", true),
        ("route add 10.1.0.0/16 via 192.0.2.2 table 9", true),
        ("route add fd00:1::/64 dev other", true),
        ("route add 10.2.0.2 dev own proto 147", false),
        ("link add foreign up master other type veth peer end", false),
        ("link set foreign down", false),
        ("nexthop add id 1 blackhole", true),
        ("link del own", false),
        ("route del fd00:1::/64 dev other", true),
        ("link set other down", true),
    ] {
        let ip = || {
            std::process::Command::new("ip")
                .args(command.split(' '))
                .status()
        };
        assert!(host.run(ip).unwrap().unwrap().success(), "{command}");
        assert_eq!(changes.drain(|group| group == 7), is_change, "{command}");
    }
}

#[test(namespaces)]
fn each_kind_of_change_is_reported_once() {
    let host = netns();
    let netlink = Netlink::open_in(&host).unwrap();
    let notifications = Notifications::open_in(&host).unwrap();
    assert!(notifications.drain().unwrap().is_empty());

    let mut desired = Desired::default();
    desired.links.insert(
        name("ob1"),
        Link {
            up: false,
            ..Link::bridge()
        },
    );
    reconcile(&netlink, &desired);
    assert_eq!(
        notifications.drain().unwrap(),
        Changes {
            links: true,
            ..Changes::default()
        }
    );
    assert!(notifications.drain().unwrap().is_empty());

    let address = "192.0.2.1/32".parse().unwrap();
    assert!(
        netlink
            .apply(&[Op::new(Change::AddAddress {
                dev: name("ob1"),
                address
            })])
            .is_ok()
    );
    assert!(notifications.drain().unwrap().addresses);

    let route = Route::on_link("198.51.100.0/24".parse().unwrap(), name("lo"));
    assert!(
        netlink
            .apply(&[Op::new(Change::SetRoute { route })])
            .is_ok()
    );
    assert_eq!(
        notifications.drain().unwrap(),
        Changes {
            routes: true,
            ..Changes::default()
        }
    );

    let mut ruleset = Ruleset::default();
    ruleset
        .table(TableKey::ip("t"))
        .chain("c", Chain::regular());
    Nft::open_in(&host).unwrap().reconcile(&ruleset).unwrap();
    assert_eq!(
        notifications.drain().unwrap(),
        Changes {
            nftables: true,
            ..Changes::default()
        }
    );
}

#[test(namespaces)]
fn reconciling_without_differences_causes_no_notification() {
    let host = netns();
    let (netlink, mut nft) = (
        Netlink::open_in(&host).unwrap(),
        Nft::open_in(&host).unwrap(),
    );
    let mut desired = Desired::default();
    desired.links.insert(
        name("ob1"),
        Link::bridge().with_address("192.0.2.1/24".parse::<ipnet::IpNet>().unwrap()),
    );
    // Otherwise the kernel adds a route for the link-local address a second or two later.
    desired
        .sysctls
        .insert("net.ipv6.conf.ob1.disable_ipv6".to_owned(), "1".to_owned());
    let mut ruleset = Ruleset::default();
    ruleset
        .table(TableKey::ip("t"))
        .chain("c", Chain::regular());
    reconcile(&netlink, &desired);
    nft.reconcile(&ruleset).unwrap();

    let notifications = Notifications::open_in(&host).unwrap();
    assert!(reconcile(&netlink, &desired).is_noop());
    assert!(nft.reconcile(&ruleset).unwrap().ops.is_empty());
    let changes = notifications.drain().unwrap();
    assert!(!changes.nftables && !changes.routes, "{changes:?}");
}

#[test(namespaces)]
fn after_an_overflow_everything_is_reported_as_changed() {
    let host = netns();
    let netlink = Netlink::open_in(&host).unwrap();
    let notifications = Notifications::open_in(&host).unwrap();
    for mtu in 1000..1500 {
        assert!(
            netlink
                .apply(&[Op::new(Change::SetMtu {
                    name: name("lo"),
                    mtu
                })])
                .is_ok()
        );
    }
    let changes = notifications.drain().unwrap();
    assert_eq!(
        changes,
        Changes {
            links: true,
            addresses: true,
            routes: true,
            nftables: false
        }
    );
    assert!(notifications.drain().unwrap().is_empty());
    assert!(
        netlink
            .apply(&[Op::new(Change::SetMtu {
                name: name("lo"),
                mtu: 1500
            })])
            .is_ok()
    );
    assert_eq!(
        notifications.drain().unwrap(),
        Changes {
            links: true,
            ..Changes::default()
        }
    );
}

/// Async runtimes use edge-triggered events: each new notification must cause one, also while older
/// ones are not read.
#[test(namespaces)]
fn the_descriptor_works_with_edge_triggered_events() {
    let host = netns();
    let netlink = Netlink::open_in(&host).unwrap();
    let notifications = Notifications::open_in(&host).unwrap();
    let runtime = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC).unwrap();
    let interest = EpollFlags::EPOLLIN | EpollFlags::EPOLLRDHUP | EpollFlags::EPOLLET;
    runtime
        .add(notifications.as_fd(), EpollEvent::new(interest, 0))
        .unwrap();
    let mut events = [EpollEvent::empty()];
    let mut is_ready = |timeout: u16| {
        runtime
            .wait(&mut events, EpollTimeout::from(timeout))
            .unwrap()
            == 1
    };
    assert!(!is_ready(0));
    for (mtu, drain) in [
        (1400, true),
        (1401, true),
        (1402, false),
        (1403, true),
        (1404, true),
    ] {
        assert!(
            netlink
                .apply(&[Op::new(Change::SetMtu {
                    name: name("lo"),
                    mtu
                })])
                .is_ok()
        );
        assert!(is_ready(5000), "after MTU {mtu}");
        assert!(!drain || notifications.drain().unwrap().links);
        assert!(!is_ready(0), "after MTU {mtu}");
    }
}
