//! What overlay networks put on the wire, and what becomes of their tunnels.

use std::{io::Read, iter, net::IpAddr};

use nix::{
    errno::Errno,
    libc::ETH_P_ALL,
    sys::socket::{setsockopt, sockopt::Ipv6DontFrag},
};
use overlay_dataplane::{
    Endpoint, FailedObject, Host, Interface, NetNs, Network, NetworkKind, Vni,
};
use overlay_linux::link::Netlink;
use socket2::{Domain, Socket, Type};

use super::{receiver, tcp_server};
use crate::{
    cluster::{Cluster, Kind, block_on},
    programs::{ask, expect, ip, serve, shell, udp_socket},
};

/// S99, S121, S149, S375, S376, S408, S749, S790, S791, S792.
#[test(slow, namespaces, programs("ip"))]
fn the_largest_packet_of_a_workload_fills_one_packet_of_the_underlay() {
    let networks = [
        (Kind::Kernel, 1500),
        (Kind::UserSpace, 1500),
        (Kind::Encrypted, 1500),
        (Kind::Kernel, 1400),
        (Kind::Encrypted, 1400),
    ];

    for (cluster, vtep) in [
        (Cluster::new(2), ip("192.0.2.11")),
        (Cluster::with_ipv6_underlay(2), ip("fd99::11")),
    ] {
        for (number, (kind, underlay_mtu)) in (1..).zip(networks) {
            cluster.add_network(number, |network| {
                let subnet = format!("fd00:{number}::/64").parse().unwrap();
                network.subnets.push(subnet);
                network.path_mtu = (underlay_mtu < 1500).then_some(underlay_mtu);
                kind.configure(network);
            });

            // The data planes' own probes may be among these.
            let mut packets = send_largest_packet(&cluster, number);
            packets.retain(|packet| packet.to == vtep && packet.len == usize::from(underlay_mtu));
            let case = format!("{kind:?} to {vtep} with an MTU of {underlay_mtu}");
            assert!(!packets.is_empty(), "{case}");

            let readable = packets
                .iter()
                .find(|packet| packet.payload.ends_with(&[FILLER; 100]));
            assert_eq!(
                readable.is_none(),
                matches!(kind, Kind::Encrypted),
                "{case}"
            );
            if let Some(packet) = readable {
                let vxlan_header = [0x08, 0, 0, 0, 0, 0x10, number, 0];
                let ethernet_destination = [0x02, 0x42, 10, 0, number, 20 + number];
                assert_eq!(packet.port, 4789, "{case}");
                assert_eq!(packet.payload[..8], vxlan_header, "{case}");
                assert_eq!(packet.payload[8..14], ethernet_destination, "{case}");
            }
        }
    }
}

/// S748, S750, S1016.
#[test(namespaces, programs("nft"))]
fn plain_vxlan_enters_only_while_the_vni_is_not_encrypted_whatever_the_firewall_accepts() {
    let cluster = Cluster::new(2);
    shell(
        cluster.hosts[1].netns(),
        "nft 'table ip filter { chain INPUT {
            type filter hook input priority 0; udp dport 4789 counter accept
        }; }'",
    );
    cluster.add_network(1, |network| Kind::Encrypted.configure(network));
    let client = cluster.add_workload(0, 11, &[1], None);
    let server = cluster.add_workload(1, 12, &[1], None);
    serve(&server, "server");
    let inbox = receiver(&server);
    let outbox = udp_socket(&client, ip("10.0.1.12"), 9);
    expect("server 10.0.1.11", || ask(&client, ip("10.0.1.12"), 80));

    // Only the first host believes that the network has no keys.
    cluster.planes[0].update(|state| state.set_network("1", plain_network()).unwrap());
    assert_eq!(cluster.sync(0).check(), Ok(()));
    outbox.send(b"early").unwrap();
    assert_eq!(ask(&client, ip("10.0.1.12"), 80), None);

    cluster.update_all(|state| state.set_network("1", plain_network()).unwrap());
    expect("server 10.0.1.11", || ask(&client, ip("10.0.1.12"), 80));
    outbox.send(b"later").unwrap();

    let mut first = [0; 5];
    inbox.recv(&mut first).unwrap();
    assert_eq!(&first, b"later");
}

/// S751, S816, S817, S822.
#[test(namespaces)]
fn another_network_takes_over_a_vni_that_was_freed_while_no_data_plane_ran() {
    for (old, new) in [
        (Kind::Encrypted, Kind::Kernel),
        (Kind::Kernel, Kind::Encrypted),
        (Kind::Kernel, Kind::Kernel),
    ] {
        let mut cluster = Cluster::new(2);
        cluster.add_network(1, |network| old.configure(network));
        let _former = [0, 1].map(|host| cluster.add_workload(host, [11, 12][host], &[1], None));

        // The first host misses the removal, and its next data plane only hears of the new network.
        block_on(cluster.planes[0].stop());
        for plane in &cluster.planes {
            plane.update(|state| {
                for id in ["w11", "w12"] {
                    state.remove_endpoint(id, "1");
                    state.remove_workload(id);
                }
                state.remove_network("1");

                let mut network =
                    Network::new(Vni::new(VNI).unwrap(), "10.0.2.0/24".parse().unwrap());
                new.configure(&mut network);
                state.set_network("2", network).unwrap();
            });
        }
        cluster.replace_stopped_plane(0, |_| {});

        let client = cluster.add_workload(0, 21, &[2], None);
        serve(&cluster.add_workload(1, 22, &[2], None), "new");
        expect("new 10.0.2.21", || ask(&client, ip("10.0.2.22"), 80));

        let [restarted, other] = [0, 1].map(|host| count_links(cluster.hosts[host].netns()));
        assert_eq!(restarted, other, "from {old:?} to {new:?}");
    }
}

/// S879, for a client on a host that has neither the old nor the new workload.
#[test(namespaces)]
fn a_third_host_follows_an_address_from_one_host_to_another_and_back() {
    let cluster = Cluster::new(3);
    cluster.add_network(1, |_| {});
    let client = cluster.add_workload(2, 11, &[1], None);
    let interface = Interface::new("1", ip("10.0.1.50"));

    for (host, name) in [(0, "first"), (1, "second"), (0, "third")] {
        serve(&cluster.add_with_interface(host, name, &interface), name);
        expect(&format!("{name} 10.0.1.11"), || {
            ask(&client, ip("10.0.1.50"), 80)
        });

        cluster.update_all(|state| {
            state.remove_endpoint(name, "1");
            state.remove_workload(name);
        });
    }
}

/// S713.
#[test(namespaces)]
fn an_internal_network_does_not_take_the_way_out_of_a_workload_that_has_another() {
    let cluster = Cluster::new(1);
    cluster.add_network(1, |network| network.kind = NetworkKind::Internal);
    cluster.add_network(2, |_| {});
    serve(&cluster.client, "outside");

    for (number, networks) in [(11, [1, 2]), (12, [2, 1])] {
        let workload = cluster.add_workload(0, number, &networks, None);
        expect("outside 192.0.2.10", || {
            ask(&workload, ip("192.0.2.99"), 80)
        });
    }
}

/// S940.
#[test(variant, namespaces)]
fn a_hundred_networks_carry_traffic_between_two_hosts() {
    let cluster = Cluster::new(2);
    for number in 1..=100 {
        cluster.add_network(number, |_| {});
    }

    let workloads = Vec::from_iter((1..=100).map(|number| {
        let client = cluster.add_workload(0, number, &[number], None);
        let server = cluster.add_workload(1, 100 + number, &[number], None);
        serve(&server, "server");
        (number, client)
    }));

    for (number, client) in workloads {
        let server = [10, 0, number, 100 + number].into();
        expect(&format!("server 10.0.{number}.{number}"), || {
            ask(&client, server, 80)
        });
    }
}

/// S973. The kernel refuses an FDB entry whose tunnel address is of another IP version than the device's.
#[test(namespaces)]
fn a_peer_that_cannot_be_programmed_is_reported_and_does_not_affect_the_others() {
    let cluster = Cluster::new(2);
    cluster.add_network(1, |_| {});
    let client = cluster.add_workload(0, 11, &[1], None);
    serve(&cluster.add_workload(1, 12, &[1], None), "server");

    cluster.planes[0].update(|state| {
        state.set_host("odd", Host::new(ip("fd99::77")));
        let endpoint = Endpoint::new("odd", Interface::new("1", ip("10.0.1.77")));
        state.set_endpoint("odd", endpoint).unwrap();
    });
    let report = cluster.sync(0);
    let failure = report
        .failures
        .iter()
        .find(|failure| failure.reason.contains("02:42:0a:00:01:4d to fd99::77"));
    assert_eq!(failure.unwrap().object, FailedObject::Network("1".into()));
    expect("server 10.0.1.11", || ask(&client, ip("10.0.1.12"), 80));

    cluster.planes[0].update(|state| state.remove_endpoint("odd", "1"));
    assert_eq!(cluster.sync(0).check(), Ok(()));
}

/// A UDP packet between two hosts.
struct UnderlayPacket {
    /// Includes the IP header.
    len: usize,
    to: IpAddr,
    port: u16,
    payload: Vec<u8>,
}

impl UnderlayPacket {
    /// Returns `None` for other protocols than UDP. Panics at a fragment.
    fn parse(frame: &[u8]) -> Option<Self> {
        let packet = &frame[14..];
        let (to, protocol, udp) = match frame[12..14] {
            [0x08, 0x00] => {
                let fragment = u16::from_be_bytes([packet[6], packet[7]]) & 0x3fff;
                assert_eq!(fragment, 0, "an IPv4 fragment");
                let to = *packet[16..].first_chunk::<4>().unwrap();
                (to.into(), packet[9], &packet[20..])
            }
            [0x86, 0xdd] => {
                assert_ne!(packet[6], 44, "an IPv6 fragment");
                let to = *packet[24..].first_chunk::<16>().unwrap();
                (to.into(), packet[6], &packet[40..])
            }
            _ => return None,
        };

        (protocol == 17).then(|| Self {
            len: packet.len(),
            to,
            port: u16::from_be_bytes([udp[2], udp[3]]),
            payload: udp[8..].to_vec(),
        })
    }
}

/// Sends a packet that fills the MTU of a new workload to one on the second host, and returns what the underlay has
/// carried meanwhile. One more byte must be refused.
fn send_largest_packet(cluster: &Cluster, network: u8) -> Vec<UnderlayPacket> {
    let client = cluster.add_dual_stack_workload(0, 10 + network, &[network]);
    let server = cluster.add_dual_stack_workload(1, 20 + network, &[network]);
    let to = ip(&format!("fd00:{network}::{}", 20 + network));
    serve(&server, "server");
    expect("server", || tcp_server(&client, to, 80));

    let link = shell(&client, "ip -o link show eth0 | cut -d ' ' -f 5");
    let mtu: usize = link.trim().parse().unwrap();
    let datagram = vec![FILLER; mtu - IPV6_AND_UDP_HEADERS + 1];

    let inbox = receiver(&server);
    let outbox = udp_socket(&client, to, 9);
    setsockopt(&outbox, Ipv6DontFrag, &true).unwrap();
    let error = outbox.send(&datagram).unwrap_err();
    assert_eq!(error.raw_os_error(), Some(Errno::EMSGSIZE as i32));

    let mut capture = capture(cluster.lab.switch());
    let mut buffer = [0; 2000];
    let sent = outbox.send(&datagram[1..]).unwrap();
    assert_eq!(inbox.recv(&mut buffer).unwrap(), sent);

    let frames = iter::from_fn(|| {
        let len = capture.read(&mut buffer).ok()?;
        Some(UnderlayPacket::parse(&buffer[..len]))
    });
    frames.flatten().collect()
}

fn capture(switch: &NetNs) -> Socket {
    let all_protocols = i32::from(u16::try_from(ETH_P_ALL).unwrap().to_be());
    let kind = Type::RAW.nonblocking();
    let opened = switch.run(|| Socket::new(Domain::PACKET, kind, Some(all_protocols.into())));
    opened.unwrap().unwrap()
}

fn plain_network() -> Network {
    Network::new(Vni::new(VNI).unwrap(), "10.0.1.0/24".parse().unwrap())
}

fn count_links(host: &NetNs) -> usize {
    Netlink::open_in(host).unwrap().interfaces().unwrap().len()
}

/// The VNI of the network 1.
const VNI: u32 = 4097;
const FILLER: u8 = 0xa5;
const IPV6_AND_UDP_HEADERS: usize = 48;
