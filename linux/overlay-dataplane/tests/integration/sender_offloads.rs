//! A network in user space carries whatever the kernel's would, although a workload's interface leaves work undone.

use std::net::UdpSocket;

use nix::sys::socket::{setsockopt, sockopt::UdpGsoSegment};

use crate::{
    cluster::{Cluster, Kind},
    programs::{answer_timeout, ask, echo_block, expect, ip, serve, serve_echo, shell, udp_socket},
};

/// `.ci/full` repeats this on Linux 6.1, whose packet sockets cannot read or write such packets.
#[test(namespaces)]
fn every_datagram_of_udp_segment_arrives_even_in_the_first_burst() {
    for kind in Kind::ALL {
        let cluster = Cluster::new(2);
        cluster.add_network(1, |network| kind.configure(network));
        let client = cluster.add_workload(0, 11, &[1], None);
        let server = cluster.add_workload(1, 12, &[1], None);
        serve(&server, "web");
        expect("web 10.0.1.11", || ask(&client, ip("10.0.1.12"), 80));

        let receiver = server
            .run(|| UdpSocket::bind("0.0.0.0:90"))
            .unwrap()
            .unwrap();
        receiver.set_read_timeout(Some(answer_timeout())).unwrap();
        let sender = udp_socket(&client, ip("10.0.1.12"), 90);
        setsockopt(&sender, UdpGsoSegment, &1000).unwrap();

        let burst: Vec<u8> = (0..10).flat_map(|number| [number; 1000]).collect();
        sender.send(&burst).unwrap();
        for datagram in burst.chunks(1000) {
            let mut buffer = [0; 2000];
            let len = receiver.recv(&mut buffer).unwrap();
            assert_eq!(&buffer[..len], datagram, "{kind:?}");
        }
    }
}

#[test(namespaces, programs("ip", "ethtool"))]
fn a_tunnel_between_workloads_carries_bulk_traffic() {
    for kind in Kind::ALL {
        let cluster = Cluster::new(2);
        cluster.add_network(1, |network| kind.configure(network));
        let client = cluster.add_workload(0, 11, &[1], None);
        let server = cluster.add_workload(1, 12, &[1], None);

        for (netns, own, peer) in [(&client, 11, 12), (&server, 12, 11)] {
            let script = format!(
                "ip link add inner up type vxlan id 7 dev eth0 dstport 8472 remote 10.0.1.{peer}
                 ip addr add 10.9.0.{own}/24 dev inner"
            );
            shell(netns, &script);
        }
        serve_echo(&server);
        echo_block(&client, "10.9.0.12", 81);

        // The test's kernel may lack SCTP and GRE, so look at what the tunnel offers for them.
        if matches!(kind, Kind::Kernel) {
            continue;
        }
        let features = shell(cluster.hosts[0].netns(), "ethtool -k ov001001");
        for feature in [
            "tx-checksum-sctp",
            "tx-sctp-segmentation",
            "tx-gre-segmentation",
        ] {
            let is_off = features.contains(&format!("{feature}: off"));
            assert!(is_off, "{kind:?}: {feature}");
        }
    }
}
