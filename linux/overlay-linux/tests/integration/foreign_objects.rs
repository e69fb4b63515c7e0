//! The links and routes of other programs are seen, in whatever form the kernel reports them.

use overlay_linux::link::{Desired, Link, Netlink, Route, RouteQuery};

use crate::common::{name, netns, reconcile, reconcile_fully, run};

#[test(namespaces, programs("ip"))]
fn a_link_is_listed_whatever_bytes_its_alias_and_its_name_have() {
    let host = netns();
    run(
        &host,
        r#"ip link add uplink up index 7 type veth peer "$(printf 'caf\351')" index 8
           ip link set uplink alias "$(printf 'B\374ro')"
           ip address add 192.0.2.1/24 dev uplink label "$(printf 'uplink:\374')"
           ip rule add iif "$(printf 'caf\351')" table 9"#,
    );
    let netlink = Netlink::open_in(&host).unwrap();

    let interfaces = netlink.interfaces().unwrap();
    let names: Vec<_> = interfaces.iter().map(|link| link.name.as_str()).collect();
    assert!(names.ends_with(&["uplink", "?8"]), "{names:?}");

    let uplink = netlink.interface("uplink").unwrap().unwrap();
    assert!(uplink.addresses.contains(&"192.0.2.1/24".parse().unwrap()));
    let rules = netlink.rules_of_others().unwrap();
    assert!(rules.iter().any(|rule| rule.table == 9));
}

#[test(namespaces, programs("ip"))]
fn the_next_hops_of_each_kind_of_route_are_found() {
    let host = netns();
    run(
        &host,
        "ip link add one up type veth peer two; ip link set two up
         ip address add 192.0.2.1/24 dev one; ip address add 198.51.100.1/24 dev two
         echo 0 > /proc/sys/net/ipv4/nexthop_compat_mode
         ip nexthop add id 1 via 192.0.2.2 dev one
         ip nexthop add id 2 via fe80::2 dev two
         ip nexthop add id 3 group 1/2
         ip route add 10.1.0.0/16 nexthop via 192.0.2.2 nexthop via inet6 fe80::2 dev two
         ip route add 10.2.0.0/16 via inet6 fe80::2 dev two
         ip route add 10.3.0.0/16 nhid 3
         ip route add fd00:1::/64 nexthop via fe80::1 dev one nexthop via fe80::2 dev two
         ip route add fd00:2::/64 nhid 2",
    );
    let netlink = Netlink::open_in(&host).unwrap();

    let mut routes = netlink.routes().unwrap();
    routes.retain(|route| route.via.is_some());
    assert_eq!(
        routes.iter().map(Route::to_string).collect::<Vec<_>>(),
        [
            r#"route 10.1.0.0/16 via 192.0.2.2 on "one""#,
            r#"route 10.1.0.0/16 via fe80::2 on "two""#,
            r#"route 10.2.0.0/16 via fe80::2 on "two""#,
            r#"route 10.3.0.0/16 via 192.0.2.2 on "one""#,
            r#"route 10.3.0.0/16 via fe80::2 on "two""#,
            r#"route fd00:1::/64 via fe80::1 on "one""#,
            r#"route fd00:1::/64 via fe80::2 on "two""#,
            r#"route fd00:2::/64 via fe80::2 on "two""#,
        ]
    );

    let next_hop = |ip: &str| {
        let found = netlink.next_hop_of(&RouteQuery::to(ip.parse().unwrap()));
        found.unwrap().and_then(|(_, via)| via)
    };
    assert_eq!(next_hop("fd00:2::1"), "fe80::2".parse().ok());
    assert_eq!(next_hop("10.3.0.1"), None);
}

/// The handle of a host asks the kernel only for its own routes.
#[test(namespaces, programs("ip"))]
fn a_host_repairs_its_routes_in_every_table() {
    let host = netns();
    let netlink = host.run(Netlink::open).unwrap().unwrap();
    let mut desired = Desired::default();
    let bridge = Link::bridge().with_address("10.0.1.1/24".parse::<ipnet::IpNet>().unwrap());
    desired.links.insert(name("br0"), bridge);
    let route = Route::via("10.9.0.0/16".parse().unwrap(), "fe80::1".parse().unwrap());
    for table in [Route::MAIN, 1000] {
        let route = route.clone().onlink(name("br0")).in_table(table);
        desired.routes.insert(route);
    }
    reconcile_fully(&netlink, &desired);

    for (change, is_repaired) in [
        ("ip route add 10.8.0.0/16 dev br0", false),
        ("ip route add 10.8.0.0/16 dev br0 table 1000", true),
        (
            "ip route add 10.8.0.0/16 dev br0 table 1001 proto 147",
            true,
        ),
        ("ip route del 10.9.0.0/16", true),
        ("ip route del local 10.0.1.1 table local", true),
    ] {
        run(&host, change);
        let report = reconcile(&netlink, &desired);
        assert_eq!(!report.done.is_empty(), is_repaired, "{change}");
        assert!(reconcile(&netlink, &desired).is_noop(), "{change}");
    }
}
