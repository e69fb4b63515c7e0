//! The number of segments that one frame can become in the user-space data plane.

use std::{
    io::{Read, Write},
    net::{Ipv4Addr, Shutdown, SocketAddr, TcpStream},
    sync::Arc,
};

use overlay_core::{
    offload::{Offload, PartialChecksum, SegmentKind, Segmentation},
    wire::Checksum,
};
use overlay_dataplane::{MacAddr, NetNs, Network};
use overlay_linux::{link::Netlink, userspace::PacketSocket};
use socket2::{Domain, Socket, Type};

use crate::{
    cluster::{Cluster, Kind},
    programs::{answer_timeout, ask, expect, ip, serve, serve_echo},
};

#[test(namespaces)]
fn a_frame_that_asks_for_7500_segments_becomes_128() {
    let (cluster, client) = encrypted_network(|_| {});
    let netlink = Netlink::open_in(&client).unwrap();
    let index = netlink.interface("eth0").unwrap().unwrap().index;
    let socket = client.run(|| PacketSocket::open(index)).unwrap().unwrap();
    let sealed = || cluster.planes[0].stats().user_plane_packets["sealed"];

    // The request travels behind the frame, so both have been sent when it is answered.
    let before = sealed();
    nix::unistd::write(&socket, &frame_with_tiny_segments()).unwrap();
    expect("web 10.0.1.11", || ask(&client, ip("10.0.1.12"), 80));

    let datagrams = sealed() - before;
    assert!((128..200).contains(&datagrams), "{datagrams}");
}

#[test(namespaces)]
fn a_connection_with_the_smallest_mss_loses_nothing_even_on_a_narrow_path() {
    for path_mtu in [None, Some(400)] {
        let (cluster, client) = encrypted_network(|network| network.path_mtu = path_mtu);

        let socket = client.run(|| Socket::new(Domain::IPV4, Type::STREAM, None));
        let socket = socket.unwrap().unwrap();
        socket.set_tcp_mss(88).unwrap();
        socket.set_read_timeout(Some(answer_timeout())).unwrap();
        socket
            .connect(&SocketAddr::new(ip("10.0.1.12"), 81).into())
            .unwrap();

        let block = Vec::from_iter((0..200_000).flat_map(u64::to_be_bytes));
        let mut stream = TcpStream::from(socket);
        stream.write_all(&block).unwrap();
        stream.shutdown(Shutdown::Write).unwrap();
        let mut echo = Vec::new();
        stream.read_to_end(&mut echo).unwrap();

        assert!(echo == block);
        for plane in &cluster.planes {
            let drops = plane.stats().user_plane_drops;
            assert_eq!(
                (drops["too_many_segments"], drops["too_big"]),
                (0, 0),
                "{path_mtu:?}"
            );
        }
    }
}

/// Returns a client whose server at 10.0.1.12 is on another host.
fn encrypted_network(configure: impl Fn(&mut Network)) -> (Cluster, Arc<NetNs>) {
    let cluster = Cluster::new(2);
    cluster.add_network(1, |network| {
        Kind::Encrypted.configure(network);
        configure(network);
    });
    let client = cluster.add_workload(0, 11, &[1], None);
    let server = cluster.add_workload(1, 12, &[1], None);

    serve(&server, "web");
    serve_echo(&server);
    expect("web 10.0.1.11", || ask(&client, ip("10.0.1.12"), 80));
    (cluster, client)
}

/// 60,000 bytes of TCP from the client to the server, behind an offload header that asks for segments of 8.
fn frame_with_tiny_segments() -> Vec<u8> {
    let [from, to] = [11, 12].map(|last| Ipv4Addr::new(10, 0, 1, last));
    let offload = Offload {
        checksum: Some(PartialChecksum {
            start: 34,
            offset: 16,
        }),
        segmentation: Some(Segmentation {
            kind: SegmentKind::Tcp4,
            size: 8,
            header_len: 54,
            ecn: false,
        }),
    };

    let mut ip = vec![0x45, 0];
    ip.extend(60_040_u16.to_be_bytes());
    ip.extend([0, 0, 0x40, 0, 64, 6, 0, 0]);
    ip.extend([from.octets(), to.octets()].concat());
    let checksum = Checksum::new().add_bytes(&ip).finish();
    ip[10..12].copy_from_slice(&checksum.to_be_bytes());

    // A reset causes no reply.
    let reset = [
        0, 1, 0, 9, 0, 0, 0, 0, 0, 0, 0, 0, 0x50, 0x14, 0, 0, 0, 0, 0, 0,
    ];
    [
        &offload.to_bytes()[..],
        &MacAddr::from_ipv4(to).octets(),
        &MacAddr::from_ipv4(from).octets(),
        &[8, 0],
        &ip,
        &reset,
        &vec![0; 60_000],
    ]
    .concat()
}
