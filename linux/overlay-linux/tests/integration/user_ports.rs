//! Ports of the user-space data plane: several on one host, deleted devices, broadcasts.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use ipnet::IpNet;
use overlay_core::{Location, MacAddr, Network, PortId};
use overlay_linux::link::{Desired, Link, Netlink, NetnsLink, Ownership};
use overlay_linux::netns::NetNs;
use overlay_linux::userspace::{
    PacketSocket, UserPlane, UserPlaneConfig, UserPlaneError, UserPlaneStats,
};
use test_harness::wait_for;

use crate::common::{self, name, netns, vni};
use crate::user_support::{self, VNI, ping, transfer};

/// A host with a data plane and tasks, which have the addresses 10.0.1.1, 10.0.1.2, ...
struct Host {
    netns: Arc<NetNs>,
    tasks: Vec<Arc<NetNs>>,
    plane: UserPlane,
}

#[test(namespaces)]
fn tasks_of_one_host_reach_each_other() {
    let host = Host::new(2, false);
    for (from, to) in [(0, 1), (1, 0)] {
        ping(&host.tasks[from], ip(to), 56);
        transfer(&host.tasks[from], &host.tasks[to], ip(to), 10 << 20);
    }
    let stats = host.plane.stats();
    let port = &stats.ports[&port(1)];
    assert!(
        port.sent_frames * 10_000 < port.sent_bytes,
        "super-frames are not segmented: {port:?}"
    );
    assert_eq!(
        (stats.underlay.sent_datagrams, stats.vtep.delivered > 0),
        (0, true)
    );
}

#[test(namespaces)]
fn broadcasts_reach_all_other_tasks() {
    let host = Host::new(3, true);
    ping(&host.tasks[0], ip(1), 56);
    let bind = |task: &NetNs| task.run(|| UdpSocket::bind("0.0.0.0:67")).unwrap().unwrap();
    let sockets: Vec<_> = host.tasks.iter().map(|task| bind(task)).collect();
    sockets[0].set_broadcast(true).unwrap();
    let mut buffer = [0; 16];
    for socket in &sockets[1..] {
        socket
            .set_read_timeout(Some(Duration::from_millis(100)))
            .unwrap();
        let received = (0..50).any(|_| {
            sockets[0].send_to(b"broadcast", "10.0.1.255:67").unwrap();
            socket.recv(&mut buffer).is_ok()
        });
        assert!(received && buffer.starts_with(b"broadcast"));
    }
}

#[test(namespaces)]
fn a_port_with_a_deleted_device_is_detached_and_can_be_attached_again() {
    let mut host = Host::new(2, false);
    ping(&host.tasks[0], ip(1), 56);
    let netlink = Netlink::open_in(&host.netns).unwrap();
    netlink.delete_link(&name("ve1")).unwrap();
    let stats = wait(&host.plane, |stats| stats.ports[&port(1)].device_removed);
    assert!(!stats.ports[&port(0)].device_removed);
    host.tasks[1] = netns();
    host.attach(1);
    ping(&host.tasks[0], ip(1), 56);
    assert!(!host.plane.stats().ports[&port(1)].device_removed);

    // A port whose interface is down for a moment stays attached.
    let mut down = Desired::default();
    down.links.insert(
        name("ve1"),
        Link {
            up: false,
            ..Link::existing()
        },
    );
    let scope = Ownership::new("other");
    assert!(netlink.reconcile(&scope, &down).unwrap().is_ok());
    thread::sleep(Duration::from_millis(50));
    netlink.set_up(&name("ve1")).unwrap();
    ping(&host.tasks[0], ip(1), 56);
    host.plane.detach(port(1));
    assert!(!host.plane.stats().ports.contains_key(&port(1)));
}

#[test(namespaces)]
fn invalid_networks_and_used_addresses_are_rejected() {
    let host = Host::new(1, false);
    let second = host
        .netns
        .run(|| UserPlane::start(UserPlaneConfig::default()))
        .unwrap();
    assert!(matches!(second, Err(UserPlaneError::Listen { .. })));
    let mut group = Network::default();
    group.forwarding_table = [(MacAddr::new([1; 6]), Location::Port(port(0)))].into();
    assert!(matches!(
        host.plane.set_network(vni(9), group),
        Err(UserPlaneError::Network(_))
    ));
}

impl Host {
    fn new(tasks: u8, flood: bool) -> Self {
        let netns = netns();
        let plane = netns
            .run(|| UserPlane::start(UserPlaneConfig::default()))
            .unwrap()
            .unwrap();
        let tasks: Vec<_> = (0..tasks).map(|_| common::netns()).collect();
        let host = Self {
            netns,
            tasks,
            plane,
        };
        let all = || 0..host.tasks.len();
        all().for_each(|number| host.attach(number));
        let mut network = Network::default();
        network.forwarding_table = all()
            .map(|number| (mac(number), Location::Port(port(number))))
            .collect();
        network.neighbours = all().map(|number| (ip(number), mac(number))).collect();
        network.flood = flood;
        host.plane.set_network(vni(VNI), network).unwrap();
        for task in &host.tasks {
            allow_ping(task);
        }
        host
    }

    fn attach(&self, number: usize) {
        let peer = NetnsLink::new(self.tasks[number].clone(), name("eth0"))
            .with_mac(mac(number))
            .with_address(IpNet::new(ip(number), 24).unwrap());
        let link = format!("ve{number}");
        let mut desired = Desired::default();
        desired.links.insert(name(&link), Link::veth(peer));
        desired
            .sysctls
            .insert(format!("net/ipv6/conf/{link}/disable_ipv6"), "1".to_owned());
        desired
            .sysctls
            .insert(format!("net/ipv4/conf/{link}/arp_ignore"), "8".to_owned());
        let netlink = Netlink::open_in(&self.netns).unwrap();
        assert!(
            netlink
                .reconcile(&Ownership::new(&link), &desired)
                .unwrap()
                .is_ok()
        );
        let index = netlink.interface(&link).unwrap().unwrap().index;
        let socket = self
            .netns
            .run(|| PacketSocket::open(index))
            .unwrap()
            .unwrap();
        self.plane.attach(port(number), socket).unwrap();
        allow_ping(&self.tasks[number]);
    }
}

fn allow_ping(task: &NetNs) {
    let mut inside = Desired::default();
    inside
        .sysctls
        .insert("net.ipv4.ping_group_range".to_owned(), "0 0".to_owned());
    user_support::apply(&Netlink::open_in(task).unwrap(), &inside);
}

fn wait(plane: &UserPlane, until: impl Fn(&UserPlaneStats) -> bool) -> UserPlaneStats {
    wait_for("the counters of the data plane", common::TIMEOUT, || {
        Some(plane.stats()).filter(&until)
    })
}

fn port(number: usize) -> PortId {
    PortId::new(u32::try_from(number).unwrap())
}

fn ip(number: usize) -> IpAddr {
    let SocketAddr::V4(first) = "10.0.1.1:0".parse().unwrap() else {
        unreachable!()
    };
    Ipv4Addr::from_bits(first.ip().to_bits() + u32::try_from(number).unwrap()).into()
}

fn mac(number: usize) -> MacAddr {
    MacAddr::new([2, 0x42, 10, 0, 1, u8::try_from(number).unwrap() + 1])
}
