//! Encrypted networks use the fast path within a host, and have no way from it to the wire.

use std::{iter, net::UdpSocket};

use overlay_dataplane::MacAddr;
use test_harness::wait_until;

use super::{Pair, TIMEOUT, differential::Port, expect_carried};
use crate::{
    cluster::{Cluster, Kind, block_on, use_fast_path},
    isolation::packets::{Frame, Shape, tunnelled},
    programs::{ask_udp, echo_block, expect, ip, serve, serve_echo, udp_socket},
};

#[test(root)]
fn it_carries_packets_between_workloads_and_to_and_from_the_tunnel() {
    use_fast_path();
    for cluster in [Cluster::new(2), Cluster::with_ipv6_underlay(2)] {
        cluster.add_dual_stack_network(2, Kind::Encrypted);
        let client = cluster.add_dual_stack_workload(0, 20, &[2]);
        for (host, number) in [(1, 21), (0, 22)] {
            let server = cluster.add_dual_stack_workload(host, number, &[2]);
            serve(&server, "server");
            serve_echo(&server);
        }

        // Each host counts the request and the answer.
        let round_trips = |host: usize| cluster.planes[host].fast_path().local_packets / 2;
        for addr in ["10.0.2.21", "fd00:2::21"] {
            expect_carried(&client, addr, 80, || vec![round_trips(0), round_trips(1)]);
            echo_block(&client, addr, 81);
        }
        for addr in ["10.0.2.22", "fd00:2::22"] {
            expect_carried(&client, addr, 80, || vec![round_trips(0)]);
            echo_block(&client, addr, 81);
        }
        assert_eq!(cluster.fast_path_packets()[..2], [0, 0]);
    }
}

/// A plain network between the same hosts earns the leases, which are per peer.
#[test(root, programs("ip"))]
fn no_plaintext_enters_or_leaves_with_or_without_a_data_plane() {
    let pair = Pair::new();
    let cluster = &pair.cluster;
    cluster.add_dual_stack_network(2, Kind::Encrypted);
    let near = cluster.add_dual_stack_workload(0, 20, &[2]);
    serve(&cluster.add_dual_stack_workload(1, 21, &[2]), "server");
    expect_carried(&near, "10.0.2.21", 80, || {
        vec![pair.status(0).local_packets]
    });

    let uplinks = [0, 1].map(|host| Port::open(cluster.hosts[host].netns(), "eth1"));
    let [control, victim] = [&pair.client, &near].map(|netns| {
        let socket = netns.run(|| UdpSocket::bind("0.0.0.0:9")).unwrap().unwrap();
        socket.set_nonblocking(true).unwrap();
        socket
    });

    // Besides the VNI, try the bytes that stand for the network in the maps.
    let port = pair.shell(0, "ip -o link show ov001002-u | cut -d : -f 1");
    let port: u32 = port.trim().parse().unwrap();
    let mut packets = vec![plain_packet(
        &uplinks,
        (4097_u32 << 8).to_be_bytes(),
        [10, 0, 1, 10],
    )];
    for vni in [(4098_u32 << 8).to_be_bytes(), port.to_ne_bytes(), [0xff; 4]] {
        packets.push(plain_packet(&uplinks, vni, [10, 0, 2, 20]));
    }

    let secret = udp_socket(&near, ip("10.0.2.21"), 80);
    for is_running in [true, false] {
        if is_running {
            expect("server 10.0.2.20", || ask_udp(&secret));
        } else {
            block_on(cluster.planes[0].stop());
        }

        let before = pair.status(0).received_packets;
        wait_until("the plain network receives under a lease", TIMEOUT, || {
            pair.expect_answer();
            secret.send(SECRET).unwrap();
            packets.iter().for_each(|packet| uplinks[1].send(packet));
            control.recv(&mut [0; 64]).is_ok() && pair.status(0).received_packets > before + 20
        });

        assert!(victim.recv(&mut [0; 64]).is_err());
        for frame in iter::from_fn(|| uplinks[1].receive()) {
            assert!(!frame.windows(SECRET.len()).any(|bytes| bytes == SECRET));
        }
    }
}

/// A tunnel packet from host 1 to port 9 of a workload on host 0.
fn plain_packet(uplinks: &[Port; 2], vni_field: [u8; 4], to: [u8; 4]) -> Vec<u8> {
    let mut payload = tunnelled(0, MacAddr::from_ipv4(to.into()), (to, 9).into(), b"plain");
    payload[4..8].copy_from_slice(&vni_field);

    let outer = Frame {
        shape: Shape::Udp,
        from_mac: uplinks[1].mac(),
        to_mac: uplinks[0].mac(),
        from: (ip("192.0.2.11"), 49_152).into(),
        to: (ip("192.0.2.10"), 4789).into(),
    };
    outer.build(&payload, 0).concat()
}

const SECRET: &[u8] = b"not for the wire";
