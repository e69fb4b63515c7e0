//! An IP address is reachable at once when it gets another MAC address.

use overlay_dataplane::{Interface, NetNs};

use crate::{
    cluster::{Cluster, Kind},
    programs::{answer_timeout, ask_udp, ip, serve, udp_socket},
};

#[test(namespaces)]
fn all_neighbours_reach_the_successor_of_a_workload() {
    for kind in Kind::ALL {
        let cluster = Cluster::new(2);
        cluster.add_dual_stack_network(1, kind);
        let first = cluster.add_dual_stack_workload(0, 11, &[1]);
        let second = cluster.add_dual_stack_workload(1, 12, &[1]);
        let guest = cluster.add_guest(0, 13, 1, None);
        let clients = [(11, &*first), (12, &*second), (13, &**guest.netns())];

        // In the last step only the IPv6 address gets another MAC address: both follow from IPv4.
        for (host, name, ipv4, mac) in [
            (0, "requested", "10.0.1.50", Some("02:00:00:00:00:77")),
            (0, "other", "10.0.1.50", Some("02:00:00:00:00:78")),
            (1, "default", "10.0.1.50", None),
            (1, "next", "10.0.1.51", None),
        ] {
            let interface = interface(ipv4, mac);
            serve(&cluster.add_with_interface(host, name, &interface), name);
            for (number, client) in clients {
                expect_server(client, number, &interface, name);
            }

            cluster.update_all(|state| {
                state.remove_endpoint(name, "1");
                state.remove_workload(name);
            });
        }
    }
}

#[test(namespaces)]
fn a_successor_may_be_described_before_its_predecessor_is_removed() {
    for (old, new) in [(HIGH, LOW), (LOW, HIGH)] {
        let cluster = Cluster::new(2);
        cluster.add_dual_stack_network(1, Kind::Kernel);
        let client = cluster.add_dual_stack_workload(0, 11, &[1]);

        let old = interface("10.0.1.50", Some(old));
        serve(&cluster.add_with_interface(1, "old", &old), "old");
        expect_server(&client, 11, &old, "old");

        let new = interface("10.0.1.50", Some(new));
        serve(&cluster.add_with_interface(1, "new", &new), "new");
        cluster.update_all(|state| {
            state.remove_endpoint("old", "1");
            state.remove_workload("old");
        });
        expect_server(&client, 11, &new, "new");
    }
}

fn interface(ipv4: &str, mac: Option<&str>) -> Interface {
    let mut interface = Interface::new("1", ip(ipv4));
    interface.addresses.push(ip("fd00:1::50"));
    if let Some(mac) = mac {
        interface.mac = mac.parse().unwrap();
    }
    interface
}

/// Sends a single datagram to each address. A retry would succeed as soon as a stale neighbour entry expires.
#[track_caller]
fn expect_server(client: &NetNs, number: u8, server: &Interface, name: &str) {
    for (addr, prefix) in server.addresses.iter().zip(["10.0.1.", "fd00:1::"]) {
        let socket = udp_socket(client, *addr, 80);
        socket.set_read_timeout(Some(answer_timeout())).unwrap();
        assert_eq!(ask_udp(&socket), Some(format!("{name} {prefix}{number}")));
    }
}

const LOW: &str = "02:00:00:00:00:01";
const HIGH: &str = "02:00:00:00:00:02";
