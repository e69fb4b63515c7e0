//! Multicast and broadcast reach the workloads of a network, and nobody else.

use std::{
    net::{IpAddr, Ipv4Addr, UdpSocket},
    process::Command,
    thread,
    time::Duration,
};

use overlay_dataplane::NetNs;
use overlay_linux::link::{Desired, Netlink, Ownership};

use crate::{
    cluster::{Cluster, Kind},
    programs::{expect, ip},
};

#[test(namespaces)]
fn all_kinds_of_networks_deliver_to_their_own_workloads_on_all_hosts() {
    let cluster = Cluster::new(2);
    let of_hosts = [0, 1].map(|host| listen(cluster.hosts[host].netns()));

    for (number, kind) in (1..).zip(Kind::ALL) {
        cluster.add_dual_stack_network(number, kind);
    }
    for (number, kind) in (1..).zip(Kind::ALL) {
        // The second network must not get what is sent without a choice of the interface.
        let second = number % 3 + 1;
        let caller = cluster.add_dual_stack_workload(0, number * 10, &[number, second]);
        for (host, name) in [(0, "near"), (1, "far")] {
            let last = number * 10 + 1 + host;
            let member = cluster.add_dual_stack_workload(host.into(), last, &[number]);
            answer_groups(&member, format!("{name}-{kind:?}"));
        }

        let subnet = format!("10.0.{number}.255");
        for to in GROUPS
            .into_iter()
            .chain([&subnet, "255.255.255.255", "ff02::1"])
        {
            let expected = format!("{to}: far-{kind:?} near-{kind:?}");
            expect(&expected, || {
                Some(format!("{to}: {}", call(&caller, ip(to))))
            });
        }
    }

    for socket in of_hosts {
        socket.set_nonblocking(true).unwrap();
        let received = socket.recv_from(&mut [0; 64]);
        assert!(received.is_err(), "a host has received {received:?}");
    }
}

#[test(namespaces)]
fn the_flood_list_has_the_other_hosts_with_an_endpoint() {
    let cluster = Cluster::new(3);
    cluster.add_network(1, |_| {});
    cluster.add_network(2, |_| {});
    cluster.add_workload(0, 11, &[1, 2], None);
    assert_eq!(flood_lists(&cluster), [""; 0]);

    cluster.add_workload(1, 12, &[0, 1], None);
    cluster.add_workload(1, 13, &[1], None);
    cluster.add_workload(2, 14, &[1, 2], None);
    let all = [
        "ov001001 192.0.2.11",
        "ov001001 192.0.2.12",
        "ov001002 192.0.2.12",
    ];
    assert_eq!(flood_lists(&cluster), all);

    cluster.update_all(|state| state.remove_endpoint("w12", "1"));
    assert_eq!(flood_lists(&cluster), all);

    cluster.update_all(|state| state.remove_endpoint("w13", "1"));
    assert_eq!(flood_lists(&cluster), all[1..]);

    cluster.update_all(|state| state.remove_host("2"));
    assert_eq!(flood_lists(&cluster), [""; 0]);
}

#[test(namespaces, programs("ip"))]
fn a_workload_can_add_its_own_route_for_multicast() {
    let cluster = Cluster::new(1);
    cluster.add_dual_stack_network(1, Kind::Kernel);
    cluster.add_dual_stack_network(2, Kind::Kernel);
    let caller = cluster.add_dual_stack_workload(0, 11, &[1, 2]);
    answer_groups(
        &cluster.add_dual_stack_workload(0, 12, &[2]),
        "second".into(),
    );

    let mut add_route = Command::new("ip");
    add_route.args(["route", "add", "224.0.0.0/4", "dev", "eth1"]);
    assert!(
        caller
            .run(|| add_route.status())
            .unwrap()
            .unwrap()
            .success()
    );

    expect("second", || Some(call(&caller, ip("239.2.2.3"))));
}

fn listen(netns: &NetNs) -> UdpSocket {
    netns.run(|| UdpSocket::bind("[::]:5000")).unwrap().unwrap()
}

/// Joins the groups without naming an interface, and answers each datagram with a name.
pub(crate) fn answer_groups(netns: &NetNs, name: String) {
    let socket = listen(netns);
    for group in GROUPS {
        let joined = match ip(group) {
            IpAddr::V4(group) => socket.join_multicast_v4(&group, &Ipv4Addr::UNSPECIFIED),
            IpAddr::V6(group) => socket.join_multicast_v6(&group, 0),
        };
        joined.unwrap();
    }

    thread::spawn(move || {
        while let Ok((_, caller)) = socket.recv_from(&mut [0; 64]) {
            let _ = socket.send_to(name.as_bytes(), caller);
        }
    });
}

/// The sorted names of those who answer.
pub(crate) fn call(from: &NetNs, to: IpAddr) -> String {
    let any = if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
    let socket = from.run(|| UdpSocket::bind(any)).unwrap().unwrap();
    socket.set_broadcast(true).unwrap();
    socket
        .set_read_timeout(Some(Duration::from_millis(150)))
        .unwrap();

    // This fails during the duplicate address detection of the link-local address.
    let _ = socket.send_to(b"?", (to, 5000));

    let mut names = Vec::new();
    let mut buffer = [0; 64];
    while let Ok(len) = socket.recv(&mut buffer) {
        names.push(String::from_utf8_lossy(&buffer[..len]).into_owned());
    }
    names.sort();
    names.join(" ")
}

/// The FDB entries for the all-zero MAC address on host 0.
fn flood_lists(cluster: &Cluster) -> Vec<String> {
    let netlink = Netlink::open_in(cluster.hosts[0].netns()).unwrap();
    let observed = netlink
        .observe(&Ownership::new("overlay-dataplane"), &Desired::default())
        .unwrap();

    observed
        .fdb
        .iter()
        .filter(|entry| !entry.mac.is_unicast())
        .map(|entry| format!("{} {}", entry.dev, entry.dst))
        .collect()
}

const GROUPS: [&str; 4] = ["224.0.0.251", "239.2.2.3", "ff02::fb", "ff05::1:3"];
