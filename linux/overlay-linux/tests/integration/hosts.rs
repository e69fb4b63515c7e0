//! Traffic between tasks on two hosts.

use std::net::{IpAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use nix::sys::socket::{getsockopt, sockopt::IpMtu};
use overlay_core::MacAddr;
use overlay_linux::link::{
    Change, Desired, FdbEntry, IpVersion, Link, NeighbourKey, Netlink, NetnsLink, Op, Ownership,
    Route, Rule, Vxlan,
};
use overlay_linux::netns::NetNs;
use overlay_linux::nft::{BaseChain, Chain, Hook, Nft, Policy, Ruleset, TableKey};
use test_harness::{cannot_run, wait_until};

use crate::common::{
    self, Task, name, netns, overlay, ping, reconcile, reconcile_fully, tcp, vni, wire,
};

struct Host {
    netns: Arc<NetNs>,
    netlink: Netlink,
    ip: IpAddr,
}

/// Two hosts at 10.77.0.1 and 10.77.0.2.
fn hosts() -> (Host, Host) {
    let a = netns();
    let b = netns();
    wire(&a, "10.77.0.1/24", &b, "10.77.0.2/24");
    let host = |netns: Arc<NetNs>, ip: &str| Host {
        netlink: Netlink::open_in(&netns).unwrap(),
        netns,
        ip: ip.parse().unwrap(),
    };
    (host(a, "10.77.0.1"), host(b, "10.77.0.2"))
}

/// The wire matches the owned names, so the desired state must contain it.
fn with_wire(mut desired: Desired) -> Desired {
    desired.links.insert(name("un0"), Link::existing());
    desired
}

#[test(namespaces)]
fn tasks_on_two_hosts_reach_each_other() {
    let (a, b) = hosts();
    let task = |ip: &str| Task {
        netns: Arc::new(NetNs::create().unwrap()),
        ip: ip.parse().unwrap(),
    };
    let (one, two) = (task("10.0.1.5"), task("10.0.1.6"));
    let on_a = with_wire(overlay(a.ip, &one, b.ip, two.ip));
    let on_b = overlay(b.ip, &two, a.ip, one.ip);
    reconcile_fully(&a.netlink, &on_a);
    reconcile_fully(&b.netlink, &on_b);

    for task in [&one, &two] {
        let mut inside = Desired::default();
        inside
            .sysctls
            .insert("net.ipv4.ping_group_range".to_owned(), "0 0".to_owned());
        reconcile_fully(&Netlink::open_in(&task.netns).unwrap(), &inside);
    }
    ping(&one.netns, two.ip.into(), 56);
    ping(&two.netns, one.ip.into(), 1450 - 28);
    assert_eq!(
        tcp(&one.netns, &two.netns, two.ip.into()),
        IpAddr::from(one.ip)
    );
    assert_eq!(
        tcp(&two.netns, &one.netns, one.ip.into()),
        IpAddr::from(two.ip)
    );
    assert_eq!(path_mtu(&one.netns, two.ip.into()), 1450);

    let inside = Netlink::open_in(&one.netns).unwrap();
    let eth0 = inside.interface("eth0").unwrap().unwrap();
    assert_eq!(
        (eth0.mtu, eth0.mac, eth0.up),
        (1450, Some("02:42:0a:00:01:05".parse().unwrap()), true)
    );
    let route = inside
        .route_to("192.0.2.7".parse().unwrap())
        .unwrap()
        .unwrap();
    assert_eq!(
        (route.via, route.mtu),
        (Some("10.0.1.1".parse().unwrap()), 1450)
    );
    assert!(
        inside
            .routes()
            .unwrap()
            .iter()
            .any(|route| route.dest.prefix_len() == 0)
    );

    // Entries for the other task that another program deletes are added again.
    let key = NeighbourKey {
        dev: name("ov001001"),
        ip: two.ip.into(),
    };
    let entry = on_a.fdb.first().unwrap().clone();
    let broken = [Change::DeleteNeighbour { key }, Change::DeleteFdb { entry }].map(Op::new);
    assert!(a.netlink.apply(&broken).is_ok());
    assert_eq!(reconcile(&a.netlink, &on_a).done.len(), 2);
    assert_eq!(
        tcp(&one.netns, &two.netns, two.ip.into()),
        IpAddr::from(one.ip)
    );
    assert!(reconcile(&a.netlink, &on_a).is_noop());
}

#[test(namespaces)]
fn hosts_reach_each_other_over_a_vxlan_device() {
    let (a, b) = hosts();
    let on_a = vxlan_to_peer(&a, "10.0.0.2", &b, "10.0.0.3");
    let mut on_b = vxlan_to_peer(&b, "10.0.0.3", &a, "10.0.0.2");
    on_b.links.remove(&name("un0"));
    reconcile_fully(&a.netlink, &on_a);
    reconcile_fully(&b.netlink, &on_b);
    let (ip_a, ip_b): (IpAddr, IpAddr) = ("10.0.0.2".parse().unwrap(), "10.0.0.3".parse().unwrap());
    assert_eq!(tcp(&a.netns, &b.netns, ip_b), ip_a);
    assert_eq!(tcp(&b.netns, &a.netns, ip_a), ip_b);
    assert_eq!(
        tcp(&a.netns, &a.netns, "127.0.0.1".parse().unwrap()),
        "127.0.0.1".parse::<IpAddr>().unwrap()
    );

    let read = |path: &str| {
        a.netns
            .run(|| std::fs::read_to_string(path).unwrap())
            .unwrap()
    };
    assert_eq!(
        read("/proc/sys/net/ipv4/conf/ofabric/accept_local").trim(),
        "1"
    );
    let observed = a.netlink.observe(&common::ownership(), &on_a).unwrap();
    assert_eq!(
        observed.rules,
        on_a.rules.iter().cloned().collect::<Vec<_>>()
    );
    assert_eq!(observed.routes, on_a.routes);

    // An empty desired state deletes everything, and restores the rule for the local table.
    let mut nothing = with_wire(Desired::default());
    for family in [IpVersion::V4, IpVersion::V6] {
        nothing.rules.insert(Rule::new(family, 0, Route::LOCAL));
    }
    reconcile_fully(&a.netlink, &nothing);
    let names: Vec<String> = a
        .netlink
        .interfaces()
        .unwrap()
        .iter()
        .map(|link| link.name.to_string())
        .collect();
    assert_eq!(names, ["lo", "un0"]);
    let routes = a.netlink.routes().unwrap();
    let on_link = Route {
        src: Some(a.ip),
        ..Route::on_link("10.77.0.0/24".parse().unwrap(), name("un0"))
    };
    assert!(routes.contains(&on_link), "{routes:?}");
}

/// A VXLAN device with the address `own`, and the entries, routes and rules for the other host.
fn vxlan_to_peer(host: &Host, own: &str, other: &Host, others: &str) -> Desired {
    let dev = name("ofabric");
    let mac = |ip: &str| MacAddr::from_ipv4(ip.parse().unwrap());
    let mut desired = Desired::default();
    let address: ipnet::IpNet = format!("{own}/24").parse().unwrap();
    let link = Link::vxlan(Vxlan::new(vni(4096), host.ip)).with_mtu(1450_u32);
    desired
        .links
        .insert(dev.clone(), link.with_mac(mac(own)).with_address(address));

    let key = NeighbourKey {
        dev: dev.clone(),
        ip: others.parse().unwrap(),
    };
    desired.neighbours.insert(key, mac(others));
    let entry = FdbEntry {
        dev: dev.clone(),
        mac: mac(others),
        dst: other.ip,
        vni: None,
    };
    desired.fdb.insert(entry);

    let via = Route::default_via(others.parse().unwrap())
        .onlink(dev.clone())
        .in_table(1001);
    desired.routes.insert(via);
    let mut rule = Rule::new(IpVersion::V4, 10, 1001).with_mark(0x102, 0xfff);
    rule.iif = Some(dev.clone());
    desired.rules.insert(rule);
    // Our rules are evaluated before the local table: the rule with preference 0 is replaced by
    // one with 100.
    desired
        .rules
        .insert(Rule::new(IpVersion::V4, 100, Route::LOCAL));
    desired
        .rules
        .insert(Rule::new(IpVersion::V6, 100, Route::LOCAL));

    for value in ["rp_filter 0", "accept_local 1"] {
        let (key, value) = value.split_once(' ').unwrap();
        desired
            .sysctls
            .insert(format!("net.ipv4.conf.ofabric.{key}"), value.to_owned());
    }
    desired
        .sysctls
        .insert("net.ipv4.ip_forward".to_owned(), "1".to_owned());
    with_wire(desired)
}

#[test(namespaces)]
fn ipv6_tasks_reach_each_other_over_an_ipv6_underlay() {
    let a = netns();
    let b = netns();
    wire(&a, "fd77::1/64", &b, "fd77::2/64");
    let net: ipnet::Ipv6Net = "fd01::/64".parse().unwrap();
    let side = |host: &str, task: &Arc<NetNs>, own: u8, other_host: &str, other: u8| {
        let ip = |n: u8| std::net::Ipv6Addr::from(u128::from(net.network()) + u128::from(n));
        let mac = |n: u8| MacAddr::new([2, 0x42, 0, 0, 0, n]);
        let (bridge, dev) = (name("ob2"), name("ov2"));
        let mut desired = with_wire(Desired::default());
        desired.links.insert(bridge.clone(), Link::bridge());
        let vxlan = Vxlan::new(vni(4098), host.parse().unwrap()).with_proxy();
        let vxlan = Link::vxlan(vxlan)
            .with_mtu(1430_u32)
            .with_master(bridge.clone());
        desired.links.insert(dev.clone(), vxlan);
        let peer = NetnsLink::new(task.clone(), name("eth0"))
            .with_mac(mac(own))
            .with_mtu(1430_u32)
            .with_address(ipnet::IpNet::new(ip(own).into(), 64).unwrap());
        desired
            .links
            .insert(name("ve2"), Link::veth(peer).with_master(bridge));
        desired.neighbours.insert(
            NeighbourKey {
                dev: dev.clone(),
                ip: ip(other).into(),
            },
            mac(other),
        );
        let dst = other_host.parse().unwrap();
        desired.fdb.insert(FdbEntry {
            dev,
            mac: mac(other),
            dst,
            vni: None,
        });
        (desired, IpAddr::from(ip(own)))
    };
    let (one, two) = (
        Arc::new(NetNs::create().unwrap()),
        Arc::new(NetNs::create().unwrap()),
    );
    let (on_a, ip_one) = side("fd77::1", &one, 5, "fd77::2", 6);
    let (mut on_b, ip_two) = side("fd77::2", &two, 6, "fd77::1", 5);
    on_b.links.remove(&name("un0"));
    reconcile_fully(&Netlink::open_in(&a).unwrap(), &on_a);
    reconcile_fully(&Netlink::open_in(&b).unwrap(), &on_b);
    assert_eq!(tcp(&one, &two, ip_two), ip_one);
    assert_eq!(tcp(&two, &one, ip_one), ip_two);
}

#[test(namespaces)]
fn isolated_ports_reach_their_host_but_not_each_other() {
    let host = netns();
    let netlink = Netlink::open_in(&host).unwrap();
    let net = |text: &str| text.parse::<ipnet::IpNet>().unwrap();
    let bridge = name("obgw");
    let (one, two) = (
        Arc::new(NetNs::create().unwrap()),
        Arc::new(NetNs::create().unwrap()),
    );
    let port = |task: &Arc<NetNs>, address: &str| {
        let peer = NetnsLink::new(task.clone(), name("eth0")).with_address(net(address));
        Link::veth(peer).with_master(bridge.clone())
    };
    let (to_one, to_two) = (port(&one, "172.18.0.2/16"), port(&two, "172.18.0.3/16"));
    let mut desired = Desired::default();
    desired.links.insert(
        bridge.clone(),
        Link::bridge().with_address(net("172.18.0.1/16")),
    );
    desired.links.insert(name("ve1"), to_one.clone().isolated());
    desired.links.insert(name("ve2"), to_two.isolated());
    reconcile_fully(&netlink, &desired);
    tcp(&one, &host, "172.18.0.1".parse().unwrap());
    tcp(&host, &two, "172.18.0.3".parse().unwrap());
    let connect = || {
        let listener = two
            .run(|| TcpListener::bind("172.18.0.3:0"))
            .unwrap()
            .unwrap();
        let to = listener.local_addr().unwrap();
        one.run(|| TcpStream::connect_timeout(&to, Duration::from_millis(300)).is_ok())
            .unwrap()
    };
    assert!(!connect());
    desired.links.insert(name("ve1"), to_one);
    reconcile_fully(&netlink, &desired);
    tcp(&one, &two, "172.18.0.3".parse().unwrap());
}

#[test(namespaces)]
fn netfilter_processes_bridged_frames_only_if_the_sysctl_is_set() {
    let host = netns();
    let key = |family: &str| format!("net.bridge.bridge-nf-call-{family}");
    if !host
        .run(|| std::path::Path::new("/proc/sys/net/bridge").exists())
        .unwrap()
    {
        cannot_run("needs the kernel module br_netfilter");
    }
    let netlink = Netlink::open_in(&host).unwrap();
    let (one, two) = (
        Arc::new(NetNs::create().unwrap()),
        Arc::new(NetNs::create().unwrap()),
    );
    let port = |task: &Arc<NetNs>, address: &str| {
        let peer = NetnsLink::new(task.clone(), name("eth0"))
            .with_address(address.parse::<ipnet::IpNet>().unwrap());
        Link::veth(peer).with_master(name("ob1"))
    };
    let mut desired = Desired::default();
    desired.links.insert(name("ob1"), Link::bridge());
    desired.links.insert(name("ve1"), port(&one, "10.0.1.5/24"));
    desired.links.insert(name("ve2"), port(&two, "10.0.1.6/24"));
    for family in ["iptables", "ip6tables", "arptables"] {
        desired.sysctls.insert(key(family), "0".to_owned());
    }
    reconcile_fully(&netlink, &desired);
    let mut closed = Ruleset::default();
    let policy = BaseChain {
        policy: Policy::Drop,
        ..BaseChain::filter(Hook::Forward, 0)
    };
    closed
        .table(TableKey::ip("closed"))
        .chain("forward", Chain::base(policy));
    Nft::open_in(&host).unwrap().reconcile(&closed).unwrap();
    let to = "10.0.1.6".parse().unwrap();
    tcp(&one, &two, to);

    // This is the default of a namespace. The options of the bridge, which are off, have no effect.
    desired.sysctls.insert(key("iptables"), "1".to_owned());
    reconcile_fully(&netlink, &desired);
    let listener = two.run(|| TcpListener::bind((to, 0))).unwrap().unwrap();
    let at = listener.local_addr().unwrap();
    let connect = || {
        one.run(|| TcpStream::connect_timeout(&at, Duration::from_millis(300)).is_ok())
            .unwrap()
    };
    assert!(!connect());
}

#[test(namespaces)]
fn a_namespace_is_deleted_with_its_last_descriptor() {
    let (a, b) = hosts();
    assert!(a.netlink.interface("un0").unwrap().is_some());
    drop(b);
    wait_until(
        "the other end of the wire is deleted",
        Duration::from_secs(10),
        || a.netlink.interface("un0").unwrap().is_none(),
    );
    let gone = a
        .netlink
        .reconcile(&Ownership::new("test"), &with_wire(Desired::default()))
        .unwrap();
    assert_eq!(
        gone.failed[0].1.to_string(),
        "link \"un0\": set up: no link \"un0\""
    );
}

/// The path MTU that the kernel assumes.
fn path_mtu(from: &NetNs, to: IpAddr) -> i32 {
    let socket = from.run(|| UdpSocket::bind("0.0.0.0:0")).unwrap().unwrap();
    socket.connect((to, 9)).unwrap();
    getsockopt(&socket, IpMtu).unwrap()
}
