//! On a host with two uplinks, published ports answer over every kind of route.

use std::sync::Arc;

use overlay_dataplane::NetNs;

use crate::{
    cluster::Cluster,
    host_settings::{add_link, publish},
    programs::{ask, expect, ip, shell},
};

/// Ways to reach the client's networks, which `DEST4` and `DEST6` stand for, through its addresses on the LAN.
const ROUTES: [&str; 4] = [
    "ip -4 route add DEST4 nexthop via 192.0.2.98 nexthop via 192.0.2.99
     ip -6 route add DEST6 nexthop via fd99::98 nexthop via fd99::99",
    "ip -4 route add DEST4 via inet6 fd99::99 dev eth1
     ip -6 route add DEST6 via fd99::99",
    "ip -4 route add DEST4 nhid 4; ip -6 route add DEST6 nhid 6",
    "ip -4 route add DEST4 nhid 46; ip -6 route add DEST6 nhid 66",
];

#[test(namespaces, programs("ip"))]
fn replies_take_multipath_routes_ipv6_next_hops_and_next_hop_objects() {
    let (mut cluster, host, _management) = host_with_two_uplinks();
    shell(
        &host,
        "echo 0 > /proc/sys/net/ipv4/nexthop_compat_mode
         ip nexthop add id 4 via 192.0.2.99 dev eth1
         ip nexthop add id 6 via fd99::99 dev eth1
         ip nexthop add id 7 via fd99::98 dev eth1
         ip nexthop add id 46 group 4/6
         ip nexthop add id 66 group 6/7",
    );

    for [ipv4, ipv6] in [["10.50.0.0/16", "fd50::/64"], ["0.0.0.0/0", "::/0"]] {
        for routes in ROUTES {
            let routes = routes.replace("DEST4", ipv4).replace("DEST6", ipv6);
            eprintln!("{routes}");
            shell(&host, &routes);
            assert_ports_answer(&mut cluster);

            let deletions = format!("ip -4 route del {ipv4}; ip -6 route del {ipv6} metric 1024");
            shell(&host, &deletions);
        }
    }
}

#[test(namespaces, programs("ip"))]
fn replies_keep_to_their_uplink_if_the_other_has_a_route_to_the_client() {
    let (mut cluster, host, _management) = host_with_two_uplinks();
    shell(
        &host,
        "ip route add default nexthop via 192.0.2.99 nexthop via 192.168.7.2
         ip route add default nexthop via fd99::99 nexthop via fd07::2
         ip route add 10.50.0.0/16 via 192.168.7.2
         ip route add fd50::/64 via fd07::2",
    );
    assert_ports_answer(&mut cluster);
}

#[test(namespaces, programs("ip"))]
fn a_large_routing_table_is_used_and_not_copied() {
    let (mut cluster, host, _management) = host_with_two_uplinks();
    shell(
        &host,
        "for number in $(seq 0 199); do
             echo route add 10.$((number + 50)).0.0/16 via 192.0.2.99
             echo route add fd$((number % 50 + 50)):$((number / 50))::/64 via fd99::99
         done | ip -batch -",
    );
    assert_ports_answer(&mut cluster);

    let ours = shell(&host, "ip route show table all proto 147");
    assert!(
        !ours.contains("10.50.") && !ours.contains("fd50:"),
        "{ours}"
    );
}

/// The client is the router to its own further addresses. Nothing answers at the default routers of the host.
fn host_with_two_uplinks() -> (Cluster, Arc<NetNs>, Arc<NetNs>) {
    let cluster = Cluster::new(1);
    let host = Arc::clone(cluster.hosts[0].netns());
    publish(&cluster, 0);

    shell(
        &cluster.client,
        "ip address add 192.0.2.98/24 dev eth1; ip address add fd99::98/64 dev eth1 nodad
         ip address add 10.50.0.5/32 dev lo; ip address add fd50::5/128 dev eth1 nodad
         ip route add 192.0.2.10 dev eth1 src 10.50.0.5; ip route add fd99::10 dev eth1 src fd50::5",
    );
    let management = add_link(&host, "mgmt0", "192.168.7");
    shell(
        &host,
        "ip address add fd07::1/64 dev mgmt0 nodad
         ip route add default via 192.0.2.1 metric 500; ip route add default via fd99::1 metric 5000
         ip route add default via 192.168.7.2 metric 600; ip route add default via fd07::2 metric 6000",
    );
    (cluster, host, management)
}

/// The restart makes sure that no earlier copy of a route does the job.
fn assert_ports_answer(cluster: &mut Cluster) {
    cluster.restart_plane(0);
    expect("web 10.50.0.5", || {
        ask(&cluster.client, ip("192.0.2.10"), 8080)
    });
    expect("web fd50::5", || ask(&cluster.client, ip("fd99::10"), 8080));
}
