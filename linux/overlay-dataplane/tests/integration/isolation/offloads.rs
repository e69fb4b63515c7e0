//! Senders that have a checksum or a segmentation change their frames after the rules have seen them.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use nix::{net::if_::if_nametoindex, unistd};
use overlay_core::offload::{Offload, PartialChecksum, SegmentKind, Segmentation};
use overlay_dataplane::{AccessPolicy, LinkName, NetNs, Service};
use overlay_linux::{link::Feature, userspace::PacketSocket};
use test_harness::wait_until;

use super::{
    lab::interface,
    packets::{Frame, Shape, octets, unfinish},
    senders::{GUEST_ROUTER, mac_of},
};
use crate::{
    cluster::{Cluster, Kind, block_on},
    programs::{add_neighbour, echo_block, ip, serve_echo, shell},
};

/// The senders may only reach this port, and only with their own address.
const PORT: u16 = 80;

#[test(slow, namespaces)]
fn no_position_of_a_checksum_gets_another_port_or_source_past_the_rules() {
    for kind in Kind::ALL {
        let cluster = Cluster::new(2);
        cluster.add_dual_stack_network(1, kind);
        add_policies(&cluster);
        let container = cluster.add_dual_stack_member(0, 11, &[1], Some("client"));
        let guest = cluster.add_guest(0, 12, 1, Some("client"));
        let remote = cluster.add_dual_stack_member(1, 14, &[1], Some("server"));

        // The policy of a VM is checked in front of its TAP device, which then finishes the checksum.
        let local = cluster.add_guest(0, 13, 1, Some("server"));
        let tap = LinkName::new("tap13").unwrap();
        cluster.hosts[0]
            .run(|| Feature::Checksum.disable(&tap))
            .unwrap()
            .unwrap();
        cluster.wait_for_fast_path();

        for (version, outside) in ["192.0.2.99", "fd99::99"].into_iter().enumerate() {
            let between = |from, to| {
                let [from, to] = [from, to].map(|number| interface(1, number));
                Frame {
                    shape: Shape::Udp,
                    from_mac: from.mac,
                    to_mac: to.mac,
                    from: (from.addresses[version], 0).into(),
                    to: (to.addresses[version], PORT).into(),
                }
            };
            let of_guest = |to| Frame {
                to_mac: GUEST_ROUTER,
                ..between(12, to)
            };
            let to = SocketAddr::new(ip(outside), PORT);
            let through_gateway = Frame {
                shape: Shape::Udp,
                from_mac: mac_of(&container, "eth1"),
                to_mac: mac_of(cluster.hosts[0].netns(), "swarm-gateway"),
                from: (cluster.sync(0).gateway_addresses["w11"][version], 0).into(),
                to,
            };

            let guest_to_outside = Frame { to, ..of_guest(14) };

            let overlay = (&container, "eth0");
            let gateway = (&container, "eth1");
            let guest = (guest.netns(), "eth0");
            let local = (local.netns(), "eth0");
            let remote = (&remote, "eth0");
            let client = (&cluster.client, "eth1");
            for (from, frame, to, checked) in [
                (overlay, between(11, 13), local, Checked::Port),
                (overlay, between(11, 14), remote, Checked::Source),
                (gateway, through_gateway, client, Checked::Port),
                (guest, of_guest(13), local, Checked::Port),
                (guest, of_guest(14), remote, Checked::Source),
                (guest, guest_to_outside, client, Checked::Port),
            ] {
                let mut route = Route {
                    sender: open(from.0, from.1),
                    receiver: open(to.0, to.1),
                    frame,
                    checked,
                    kind,
                };
                route.try_all_offloads();
            }
        }
    }
}

#[test(namespaces)]
fn large_tcp_packets_are_not_segmented_on_the_way_to_a_neighbour() {
    let cluster = Cluster::new(1);
    cluster.add_dual_stack_network(1, Kind::Kernel);
    let client = cluster.add_dual_stack_workload(0, 11, &[1]);
    let server = cluster.add_dual_stack_workload(0, 12, &[1]);
    serve_echo(&server);

    for addr in ["10.0.1.12", "fd00:1::12"] {
        let capture = open(&server, "eth0");
        echo_block(&client, addr, 81);

        let frames = received_by_server(&capture);
        assert!(frames.iter().any(|frame| frame.len() > 2000), "{addr}");
    }
}

#[test(namespaces, programs("ethtool"))]
fn segments_of_the_gso_lane_are_finished_and_the_offloads_of_the_lanes_are_repaired() {
    let mut cluster = Cluster::new(1);
    cluster.add_dual_stack_network(1, Kind::Kernel);
    let client = cluster.add_dual_stack_workload(0, 11, &[1]);
    let server = cluster.add_dual_stack_workload(0, 12, &[1]);
    serve_echo(&server);
    cluster.wait_for_fast_path();

    block_on(cluster.planes[0].stop());
    let host = Arc::clone(cluster.hosts[0].netns());
    shell(&host, "ethtool -K swarm-gso-in tso off tx-gso-list on");
    let capture = open(&server, "eth0");
    echo_block(&client, "10.0.1.12", 81);

    let frames = received_by_server(&capture);
    assert!(frames.iter().any(|frame| frame.len() > 1000));
    assert!(frames.iter().all(|frame| frame[0] & NEEDS_CHECKSUM == 0));

    shell(&host, "ethtool -K swarm-csum-in tx on");
    cluster.restart_plane(0);
    shell(
        &host,
        "ethtool -k swarm-csum-in | grep 'tx-checksumming: off'
         ethtool -k swarm-gso-in | grep 'tx-tcp-segmentation: on'
         ethtool -k swarm-gso-in | grep 'tx-gso-list: off'",
    );
}

#[test(namespaces, programs("ip", "nft", "sysctl"))]
fn a_masqueraded_container_cannot_hide_a_datagram_behind_an_extension_header() {
    let cluster = Cluster::with_ipv6_underlay(2);
    let host = cluster.hosts[0].netns();
    let container = add_neighbour(host, "docker0");
    shell(
        host,
        "sysctl -w net.ipv6.conf.all.forwarding=1; ip address add fd17::1/64 dev docker0 nodad
         nft 'table ip6 engine { chain out { type nat hook postrouting priority 100; iif docker0 masquerade; }; }'",
    );

    let frame = Frame {
        shape: Shape::Udp,
        from_mac: mac_of(&container, "docker0"),
        to_mac: mac_of(host, "docker0"),
        from: (ip("fd17::2"), 0xfd00).into(),
        to: (ip("fd99::11"), PORT).into(),
    };
    let honest = frame.build(b"honest", 0).concat();

    // The UDP header now reads as destination options, followed by the unknown protocol 0xfd.
    let mut hidden = frame.build(b"hidden", 0).concat();
    hidden[20] = 60;

    let sender = open(&container, "docker0");
    let receiver = open(cluster.hosts[1].netns(), "eth1");
    let mut arrivals = 0;
    wait_until("the host forwards", Duration::from_secs(30), || {
        for frame in [&hidden, &honest] {
            unistd::write(&sender, &[&Offload::NONE.to_bytes()[..], frame].concat()).unwrap();
        }
        for frame in read_all(&receiver) {
            assert!(!frame.ends_with(b"hidden"));
            arrivals += u32::from(frame.ends_with(b"honest"));
        }
        arrivals > 4
    });
}

/// The captured frames that are addressed to workload 12.
fn received_by_server(capture: &PacketSocket) -> Vec<Vec<u8>> {
    let mut frames = read_all(capture);
    frames.retain(|frame| frame[Offload::LEN..].starts_with(&interface(1, 12).mac.octets()));
    frames
}

/// The first 4,000 bytes of each waiting frame, including its offload header.
fn read_all(socket: &PacketSocket) -> Vec<Vec<u8>> {
    let mut frames = Vec::new();
    let mut buffer = [0; 4000];
    while let Ok(len) = unistd::read(socket, &mut buffer) {
        frames.push(buffer[..len].to_vec());
    }
    frames
}

fn add_policies(cluster: &Cluster) {
    let outside = "192.0.2.99:80/tcp, 192.0.2.99:80/udp, [fd99::99]:80/tcp, [fd99::99]:80/udp";
    let mut client = Service::new("client");
    client.access = AccessPolicy::default().allow_to(outside.parse().unwrap());

    let mut server = Service::new("server");
    server.access =
        AccessPolicy::default().allow_from("client:80/tcp, client:80/udp".parse().unwrap());

    cluster.update_all(|state| {
        state.set_service("client", client.clone());
        state.set_service("server", server.clone());
    });
}

#[derive(Debug)]
struct Route {
    sender: PacketSocket,
    receiver: PacketSocket,
    frame: Frame,
    checked: Checked,
    kind: Kind,
}

/// What the rules have checked by the time that a frame reaches the receiver's interface.
#[derive(Clone, Copy, Debug)]
enum Checked {
    Port,
    Source,
}

impl Route {
    fn try_all_offloads(&mut self) {
        let tcp = if self.frame.to.is_ipv4() {
            SegmentKind::Tcp4
        } else {
            SegmentKind::Tcp6
        };
        let transport = self.frame.transport_offset();

        for (shape, own_offset, kind) in [(Shape::Tcp, 16, tcp), (Shape::Udp, 6, SegmentKind::Udp)]
        {
            self.frame.shape = shape;
            let honest = PartialChecksum {
                start: transport,
                offset: own_offset,
            };
            self.expect_arrival(honest, None);

            // Linux 6.1 does not take batches of datagrams from a packet socket.
            if shape == Shape::Tcp {
                self.expect_arrival(honest, Some(kind));
            }

            for field in (14..transport + own_offset).step_by(2) {
                for start in [
                    field,
                    field.min(transport),
                    field.saturating_sub(own_offset),
                ] {
                    let checksum = PartialChecksum {
                        start,
                        offset: field - start,
                    };
                    for kind in [None, Some(kind)] {
                        let frame = self.next_frame(kind);
                        self.send(&frame, checksum, kind);
                    }
                }
                self.check_arrivals();
            }

            // Frames do not overtake each other, so this one shows that we have seen them all.
            self.expect_arrival(honest, None);
        }
    }

    fn expect_arrival(&mut self, checksum: PartialChecksum, kind: Option<SegmentKind>) {
        let mut frame = self.next_frame(kind);
        unfinish(&mut frame, checksum);

        let what = format!("a frame with {kind:?} arrives: {self:?}");
        wait_until(&what, Duration::from_secs(10), || {
            self.send(&frame, checksum, kind);
            self.check_arrivals()
        });
    }

    /// Each frame opens a new connection. Its payload repeats the source port, which NAT may change.
    fn next_frame(&mut self, kind: Option<SegmentKind>) -> Vec<u8> {
        self.frame
            .from
            .set_port(self.frame.from.port().max(10_000) + 1);
        let tokens = if kind.is_some() { 300 } else { 4 };
        self.frame.build(&self.token().repeat(tokens), 0).concat()
    }

    fn token(&self) -> Vec<u8> {
        // This tells the route's frames from the stragglers of the previous one.
        let [.., sender] = self.frame.from_mac.octets();
        let route = [sender, self.frame.to.is_ipv4().into()];
        [MAGIC, &route, &self.frame.from.port().to_be_bytes()].concat()
    }

    fn send(&self, frame: &[u8], checksum: PartialChecksum, kind: Option<SegmentKind>) {
        let offload = Offload {
            checksum: Some(checksum),
            segmentation: kind.map(|kind| Segmentation {
                kind,
                size: 1000,
                header_len: 0,
                ecn: false,
            }),
        };

        // Which offloads are refused right away depends on the kernel.
        let _ = unistd::write(&self.sender, &[&offload.to_bytes(), frame].concat());
    }

    /// Returns whether the latest frame has arrived.
    fn check_arrivals(&self) -> bool {
        let transport = usize::from(self.frame.transport_offset());
        let source = octets(self.frame.from.ip());
        let (position, expected) = match self.checked {
            Checked::Port => (transport + 2, PORT.to_be_bytes().to_vec()),
            Checked::Source => (transport - 2 * source.len(), source),
        };

        let token = self.token();
        let mut has_latest = false;
        for frame in read_all(&self.receiver) {
            let frame = &frame[Offload::LEN..];
            if frame[..frame.len() - 2].ends_with(&token[..token.len() - 2]) {
                let headers = &frame[..transport + 8];
                assert!(
                    frame[position..].starts_with(&expected),
                    "{:?} has changed in {:?}: {:?} arrives as {headers:02x?}",
                    self.checked,
                    self.kind,
                    self.frame
                );
                has_latest |= frame.ends_with(&token);
            }
        }
        has_latest
    }
}

/// Opens a socket whose frames have an offload header.
pub(crate) fn open(netns: &NetNs, device: &str) -> PacketSocket {
    let opened = netns.run(|| PacketSocket::open(if_nametoindex(device).unwrap()));
    opened.unwrap().unwrap()
}

/// A flag in the first byte of an offload header.
const NEEDS_CHECKSUM: u8 = 1;
const MAGIC: &[u8] = b"<csum>";
