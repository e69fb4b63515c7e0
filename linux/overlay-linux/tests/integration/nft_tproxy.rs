//! One UDP port for a socket and a VXLAN device: a `tproxy` rule selects the networks of the socket
//! by VNI.

use std::io::{IoSlice, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;

use nix::sys::socket::{
    AddressFamily, ControlMessage, ControlMessageOwned, MsgFlags, SockFlag, SockProtocol, SockType,
    SockaddrStorage, recvmsg, sendmsg, sendto, setsockopt, socket,
    sockopt::{IpTransparent, UdpGroSegment},
};
use overlay_core::{MacAddr, VXLAN_PORT};
use overlay_linux::link::{Desired, FdbEntry, Link, NeighbourKey, Netlink, Vxlan};
use overlay_linux::netns::NetNs;
use overlay_linux::nft::{
    BaseChain, Chain, Field, Hook, Nft, Rule, Ruleset, Set, Statement, TableKey, Type, Verdict,
};

use crate::common::{TIMEOUT, name, netns, reconcile_fully, tcp, vni, wire};

/// The VNIs of the socket and of the VXLAN device.
const SOCKET_VNI: u32 = 0x00_ab_cd;
const DEVICE_VNI: u32 = 0x00_ab_ce;
const SOCKET_PORT: u16 = 4790;

#[test(namespaces)]
fn a_socket_and_a_vxlan_device_share_a_port_over_ipv4() {
    shared_port("10.77.0.1/24", "10.77.0.2/24");
}

#[test(namespaces)]
fn a_socket_and_a_vxlan_device_share_a_port_over_ipv6() {
    shared_port("fd77::1/64", "fd77::2/64");
}

fn shared_port(one: &str, other: &str) {
    let a = netns();
    let b = netns();
    wire(&a, one, &b, other);
    let ip = |net: &str| net.parse::<ipnet::IpNet>().unwrap().addr();
    let (ip_a, ip_b) = (ip(one), ip(other));
    let end_a = TunnelEnd {
        vtep: ip_a,
        number: 1,
    };
    let end_b = TunnelEnd {
        vtep: ip_b,
        number: 2,
    };
    create_tunnel(&a, &end_a, &end_b);
    create_tunnel(&b, &end_b, &end_a);
    let receiver = b
        .run(|| UdpSocket::bind((ip_b, SOCKET_PORT)))
        .unwrap()
        .unwrap();
    setsockopt(&receiver, IpTransparent, &true).unwrap();
    receiver.set_read_timeout(Some(TIMEOUT)).unwrap();
    setsockopt(&receiver, UdpGroSegment, &true).unwrap();
    let mut nft = Nft::open_in(&b).unwrap();
    nft.reconcile(&redirect(ip_b)).unwrap();
    assert!(
        nft.reconcile(&redirect(ip_b)).unwrap().ops.is_empty(),
        "nothing is left to do"
    );

    let sender = a.run(|| UdpSocket::bind((ip_a, 0))).unwrap().unwrap();
    let to = SocketAddr::new(ip_b, VXLAN_PORT);
    let hello = datagram(SOCKET_VNI, 100);
    tcp(&a, &b, ip_b); // from here on the wire drops nothing
    sender.send_to(&hello, to).unwrap();
    assert_eq!(
        receive(&receiver),
        (hello.clone(), None, sender.local_addr().unwrap().port())
    );

    // Coalesced datagrams.
    let large: Vec<u8> = (0..40)
        .flat_map(|at| datagram(SOCKET_VNI, if at < 39 { 1400 } else { 700 }))
        .collect();
    let message = [ControlMessage::UdpGsoSegments(&1400)];
    let address = SockaddrStorage::from(to);
    let iov = [IoSlice::new(&large)];
    sendmsg(
        sender.as_raw_fd(),
        &iov,
        &message,
        MsgFlags::empty(),
        Some(&address),
    )
    .unwrap();
    let (received, segment, _) = receive(&receiver);
    assert_eq!((received.len(), segment), (large.len(), Some(1400)));
    assert!(received == large);

    // The kernel verifies checksums.
    send_raw(&a, ip_a, ip_b, &hello, Checksum::Right);
    assert_eq!(receive(&receiver).0, hello);
    send_raw(&a, ip_a, ip_b, &datagram(SOCKET_VNI, 200), Checksum::Wrong);
    if ip_b.is_ipv4() {
        // IPv6 sockets reject datagrams without a checksum.
        send_raw(&a, ip_a, ip_b, &hello, Checksum::None);
        assert_eq!(receive(&receiver).0, hello);
    }

    // The VXLAN device gets the datagrams of all other networks.
    for other in [
        datagram(DEVICE_VNI, 100),
        datagram(SOCKET_VNI << 1, 100),
        vec![8; 9],
    ] {
        sender.send_to(&other, to).unwrap();
    }
    let (task_a, task_b) = (Ipv4Addr::new(10, 0, 1, 1), Ipv4Addr::new(10, 0, 1, 2));
    assert_eq!(tcp(&a, &b, task_b.into()), IpAddr::from(task_a));
    assert_eq!(tcp(&b, &a, task_a.into()), IpAddr::from(task_b));
    sender.send_to(&hello, to).unwrap();
    assert_eq!(
        receive(&receiver).0,
        hello,
        "no other datagram was received"
    );
}

/// Redirects the socket's networks to its port.
fn redirect(ip: IpAddr) -> Ruleset {
    let ours = Rule::new()
        .when(Field::UdpDestination, VXLAN_PORT)
        .when_in_set(Field::VxlanVni, "vnis")
        .then(Statement::TransparentProxy {
            addr: ip.into(),
            port: SOCKET_PORT,
        })
        .verdict(Verdict::Accept);
    let prerouting = Chain::base(BaseChain::filter(Hook::Prerouting, -150)).rule(ours);
    let mut ruleset = Ruleset::default();
    let table = ruleset.table(if ip.is_ipv4() {
        TableKey::ip("user")
    } else {
        TableKey::ip6("user")
    });
    table
        .set(
            "vnis",
            Set::keys([Type::Vni])
                .member(vni(SOCKET_VNI))
                .member(vni(7)),
        )
        .chain("prerouting", prerouting);
    ruleset
}

/// An end of the tunnel between the hosts.
struct TunnelEnd {
    vtep: IpAddr,
    /// The last byte of its address in 10.0.1.0/24.
    number: u8,
}

/// Creates the VXLAN device of the `local` end.
fn create_tunnel(host: &NetNs, local: &TunnelEnd, remote: &TunnelEnd) {
    let address = |end: &TunnelEnd| Ipv4Addr::new(10, 0, 1, end.number);
    let dev = name("ov1");
    let mut desired = Desired::default();
    let link = Link::vxlan(Vxlan::new(vni(DEVICE_VNI), local.vtep)).with_mtu(1430_u32);
    let net = ipnet::Ipv4Net::new(address(local), 24).unwrap();
    desired.links.insert(
        dev.clone(),
        link.with_mac(MacAddr::from_ipv4(address(local)))
            .with_address(net),
    );
    let mac = MacAddr::from_ipv4(address(remote));
    desired.neighbours.insert(
        NeighbourKey {
            dev: dev.clone(),
            ip: address(remote).into(),
        },
        mac,
    );
    desired.fdb.insert(FdbEntry {
        dev,
        mac,
        dst: remote.vtep,
        vni: None,
    });
    let netlink = Netlink::open_in(host).unwrap();
    if netlink.interface("un0").unwrap().is_some() {
        desired.links.insert(name("un0"), Link::existing());
    }
    reconcile_fully(&netlink, &desired);
}

/// A VXLAN datagram of `len` bytes with an invalid frame.
fn datagram(vni: u32, len: usize) -> Vec<u8> {
    let mut bytes: Vec<u8> = (0..len).map(|at| (at * 7 + len) as u8).collect();
    let [_, high, mid, low] = vni.to_be_bytes();
    bytes[..8].copy_from_slice(&[8, 0, 0, 0, high, mid, low, 0]);
    bytes
}

/// Receives one datagram or several coalesced ones: the bytes, the length of each, and the sender's
/// port.
fn receive(socket: &UdpSocket) -> (Vec<u8>, Option<i32>, u16) {
    let mut bytes = vec![0; 65536];
    let mut iov = [IoSliceMut::new(&mut bytes)];
    let mut space = nix::cmsg_space!(i32);
    let received = recvmsg::<SockaddrStorage>(
        socket.as_raw_fd(),
        &mut iov,
        Some(&mut space),
        MsgFlags::empty(),
    )
    .unwrap();
    let segment = received.cmsgs().unwrap().find_map(|message| {
        if let ControlMessageOwned::UdpGroSegments(size) = message {
            Some(size)
        } else {
            None
        }
    });
    let (from, len) = (received.address.unwrap(), received.bytes);
    let port = from
        .as_sockaddr_in()
        .map(nix::sys::socket::SockaddrIn::port);
    let port = port
        .or_else(|| {
            from.as_sockaddr_in6()
                .map(nix::sys::socket::SockaddrIn6::port)
        })
        .unwrap();
    bytes.truncate(len);
    (bytes, segment, port)
}

#[derive(Clone, Copy, Eq, PartialEq)]
enum Checksum {
    Right,
    Wrong,
    None,
}

/// Sends a datagram to VXLAN's port through a raw socket, so that the kernel does not compute the
/// checksum.
fn send_raw(host: &Arc<NetNs>, from: IpAddr, to: IpAddr, payload: &[u8], checksum: Checksum) {
    let len = (payload.len() + 8) as u16;
    let mut bytes = Vec::new();
    for field in [40_000, VXLAN_PORT, len, 0] {
        bytes.extend(u16::to_be_bytes(field));
    }
    bytes.extend(payload);
    let octets = |ip: IpAddr| match ip {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    let mut summed: Vec<u8> = [
        octets(from),
        octets(to),
        vec![0, 17],
        len.to_be_bytes().to_vec(),
    ]
    .concat();
    summed.extend(&bytes);
    let mut sum: u32 = summed
        .chunks(2)
        .map(|pair| u32::from(pair[0]) << 8 | u32::from(*pair.get(1).unwrap_or(&0)))
        .sum();
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    let sum = match checksum {
        Checksum::Right => !(sum as u16),
        Checksum::Wrong => !(sum as u16) ^ 0x0100,
        Checksum::None => 0,
    };
    bytes[6..8].copy_from_slice(&sum.to_be_bytes());
    let family = if to.is_ipv4() {
        AddressFamily::Inet
    } else {
        AddressFamily::Inet6
    };
    let raw: OwnedFd = host
        .run(|| socket(family, SockType::Raw, SockFlag::empty(), SockProtocol::Udp))
        .unwrap()
        .unwrap();
    let address = SockaddrStorage::from(SocketAddr::new(to, 0));
    sendto(raw.as_raw_fd(), &bytes, &address, MsgFlags::empty()).unwrap();
}
