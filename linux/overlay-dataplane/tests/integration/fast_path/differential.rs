//! The same random and malformed frames are sent with and without the fast path, and the same must arrive.

use std::{collections::BTreeMap, net::IpAddr, os::fd::AsRawFd, thread, time::Duration};

use nix::{
    errno::Errno,
    ifaddrs::getifaddrs,
    libc,
    sys::socket::{
        LinkAddr, MsgFlags, recvfrom, sendto, setsockopt,
        sockopt::{RcvBufForce, SndBufForce},
    },
};
use overlay_dataplane::{AccessPolicy, FastPath, MacAddr, NetNs, Service};
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};
use socket2::{Domain, Socket, Type};

use super::{Pair, expect_carried};
use crate::{
    cluster::{Cluster, Kind},
    isolation::packets::{Frame, Shape, checksum},
    programs::{ask_udp, expect, ip, serve, shell, udp_socket},
    published_ports::publish,
};

#[test(slow, root, programs("ip", "nft"))]
fn both_paths_deliver_the_same_frames() {
    let seed = std::env::var("PROPTEST_RNG_SEED").unwrap().parse().unwrap();
    let [fast, ordinary] = [FastPath::On, FastPath::Off].map(|setting| exchange(setting, seed));

    for port in (0..=ENTRY_HOST).filter(|port| *port != STRANGER) {
        let copies = ordinary.values().flatten();
        let count = copies.filter(|(index, _)| *index == port).count();
        assert!(count > usize::from(FRAMES / 25), "{count} at port {port}");
    }
    for id in 0..FRAMES {
        let (fast, ordinary) = (fast.get(&id), ordinary.get(&id));
        assert!(
            fast == ordinary,
            "seed {seed}, frame {id}:\n{fast:02x?}\n{ordinary:02x?}"
        );
    }
}

/// For each frame's id, the index of each port at which it has arrived, and its bytes there.
type Arrivals = BTreeMap<u16, Vec<(usize, Vec<u8>)>>;

fn exchange(setting: FastPath, seed: u64) -> Arrivals {
    let (pair, ports) = build_lab(setting);
    let uplinks = [0, 1].map(|host| Port::open(pair.cluster.hosts[host].netns(), "eth1"));
    let request_mac = pair.shell(1, "ip neighbour show 0.0.0.15 | cut -d ' ' -f 5");
    let request_mac = request_mac.trim().parse().unwrap();
    let before = pair.status(0);

    let mut rng = StdRng::seed_from_u64(seed);
    let mut arrivals = Arrivals::new();
    for id in 0..FRAMES {
        let filler = vec![0; *[0, 1, 30, 1000, 1380, 1414].choose(&mut rng).unwrap()];
        let payload = [&filler[..], MAGIC, &id.to_be_bytes()].concat();

        let entry = rng.random_range(0..5);
        let (vni, frame) = plausible_frame(&mut rng, entry, ports[GATEWAY].mac(), request_mac);
        for mut bytes in frame.build(&payload, id) {
            let is_damaged = damage(&mut rng, &mut bytes, 62);
            if entry <= GATEWAY {
                ports[entry].send(&bytes);
            } else {
                uplinks[1].send(&tunnel(&mut rng, &uplinks, vni, &bytes, is_damaged));
            }
        }
        if id % 50 == 0 {
            collect(&ports, &mut arrivals);
        }
    }
    for _ in 0..50 {
        thread::sleep(Duration::from_millis(10));
        collect(&ports, &mut arrivals);
    }

    let after = pair.status(0);
    for carried in [
        after.sent_packets - before.sent_packets,
        after.received_packets - before.received_packets,
        after.local_packets - before.local_packets,
    ] {
        assert_eq!(carried > 50, setting == FastPath::On, "{after:?}");
    }
    arrivals
}

/// Host 0 has the workload 10, which may route, the confined 12, the mesh server 13, and 14 in another
/// network. Host 1 has 11.
fn build_lab(setting: FastPath) -> (Pair, Vec<Port>) {
    let mut cluster = Cluster::new(2);
    for host in [0, 1] {
        cluster.restart_plane_with(host, |config| config.fast_path = setting);
    }
    let pair = Pair::on(cluster);
    let cluster = &pair.cluster;

    // The switch would drop malformed IP headers.
    shell(
        cluster.lab.switch(),
        "echo 0 | tee /proc/sys/net/bridge/bridge-nf-call-ip* || true",
    );

    let mut closed = Service::new("closed");
    closed.access = AccessPolicy::default().allow_to("none".parse().unwrap());
    cluster.update_all(|state| state.set_service("closed", closed.clone()));
    cluster.add_dual_stack_network(2, Kind::Kernel);
    publish(cluster);
    let stranger = cluster.add_dual_stack_workload(0, 14, &[2]);
    let mesh = cluster.add_workload(0, 13, &[0], Some("web"));
    let confined = cluster.add_workload(0, 12, &[1], Some("closed"));

    // New links lose packets until their carrier is up and their neighbours are known.
    serve(&mesh, "web");
    let socket = udp_socket(&cluster.client, cluster.addr(1), 8080);
    expect("web 192.0.2.99", || ask_udp(&socket));
    let socket = udp_socket(&confined, ip("10.0.1.11"), 80);
    expect("server 10.0.1.12", || ask_udp(&socket));
    if cluster.wait_for_fast_path() {
        expect_carried(&confined, "10.0.1.11", 80, || {
            vec![pair.status(0).sent_packets]
        });
    }

    // The workloads must not answer, because ICMP errors quote our frames and have a rate limit.
    let mute = "nft 'table inet mute { chain early { type filter hook prerouting priority -500; drop; }; }'";
    let mut ports = Vec::new();
    for workload in [&pair.client, &confined, &mesh, &pair.server, &stranger] {
        shell(workload, mute);
        ports.push(Port::open(workload, "eth0"));
    }
    ports.push(Port::open(cluster.hosts[1].netns(), "swarm-ingress"));
    (pair, ports)
}

/// Returns a frame that could enter at this point, except that some addresses may be those of others.
fn plausible_frame(
    rng: &mut StdRng,
    entry: usize,
    gateway_mac: MacAddr,
    request_mac: MacAddr,
) -> (u32, Frame) {
    let is_ipv6 = rng.random_ratio(1, 3);
    let either = |v4: &str, v6: &str| ip(if is_ipv6 { v6 } else { v4 });
    let endpoint = |network: u8, number: u8| -> (MacAddr, IpAddr) {
        let addr = either(
            &format!("10.0.{network}.{number}"),
            &format!("fd00:{network}::{number}"),
        );
        (MacAddr::from_ipv4([10, 0, network, number].into()), addr)
    };
    let mesh_addr = either("0.0.0.15", "fd73:aeaa:b819:1::f");
    let client = either("198.51.100.7", "2001:db8::7");
    let neighbour = endpoint(1, rng.random_range(10..=12));

    let (vni, mut ends) = match entry {
        0 => (4097, [endpoint(1, 10), neighbour]),
        1 => (4097, [endpoint(1, 12), neighbour]),
        GATEWAY => (
            4096,
            [(gateway_mac, mesh_addr), (endpoint(0, 13).0, client)],
        ),
        3 => (4096, [(endpoint(0, 2).0, client), (request_mac, mesh_addr)]),
        _ => (4097, [endpoint(1, 11), neighbour]),
    };
    for end in &mut ends {
        let other = endpoint(rng.random_range(0..=2), rng.random_range(10..=15));
        match rng.random_range(0..16) {
            0 => end.0 = other.0,
            1 => end.1 = other.1,
            2 => *end = other,
            _ => {}
        }
    }

    let shape = match rng.random_range(0..16) {
        0 => Shape::Fragments,
        1 => Shape::Tagged,
        2 if is_ipv6 => Shape::Claim,
        3 if is_ipv6 => Shape::RouterAdvertisement,
        4..10 => Shape::Tcp,
        _ => Shape::Udp,
    };
    let [(from_mac, from), (to_mac, to)] = ends;
    (
        vni,
        Frame {
            shape,
            from_mac,
            to_mac,
            from: (from, 40_000).into(),
            to: (to, 7).into(),
        },
    )
}

/// Wraps a frame as host 1 would for host 0, and may damage the outer headers.
fn tunnel(
    rng: &mut StdRng,
    uplinks: &[Port; 2],
    vni: u32,
    frame: &[u8],
    is_damaged: bool,
) -> Vec<u8> {
    let outer = Frame {
        shape: Shape::Udp,
        from_mac: uplinks[1].mac(),
        to_mac: uplinks[0].mac(),
        from: (ip("192.0.2.11"), 49_152).into(),
        to: (ip("192.0.2.10"), 4789).into(),
    };
    let header = [0x0800_0000, vni << 8].map(u32::to_be_bytes).concat();
    let mut bytes = outer.build(&[&header, frame].concat(), 0).concat();
    if rng.random() {
        bytes[40..42].fill(0);
    }

    // The hosts' MAC addresses are random, so damage to them would not be the same in both runs.
    let mut rest = bytes.split_off(12);
    let is_damaged_twice = damage(rng, &mut rest, 38) && is_damaged;
    bytes.extend(rest);

    // The fast path verifies the outer UDP checksum on the premise that the inner one is right. If both
    // are wrong by the same amount, it is the workload's stack that discards the packet: see `cards`.
    if is_damaged_twice {
        bytes[40..42].fill(0);
    }

    // With a correct header checksum, the damage gets further.
    if rng.random() {
        bytes[24..26].fill(0);
        let sum = checksum(&bytes[14..34]);
        bytes[24..26].copy_from_slice(&sum);
    }
    bytes
}

/// Changes something in the first `len` bytes of every second frame, and returns whether it did.
fn damage(rng: &mut StdRng, bytes: &mut Vec<u8>, len: usize) -> bool {
    let offset = rng.random_range(0..len.min(bytes.len() - TRAILER_LEN));
    match rng.random_range(0..16) {
        0..3 => bytes[offset] ^= 1 << rng.random_range(0..8),
        3 => bytes[offset] = rng.random(),
        4 | 5 => bytes[offset] = *[0, 1, 2, 3, 6, 17, 58, 255].choose(rng).unwrap(),
        6 => bytes.insert(offset, 0),
        7 => drop(bytes.drain(offset.max(22)..bytes.len() - TRAILER_LEN)),
        _ => return false,
    }
    true
}

fn collect(ports: &[Port], arrivals: &mut Arrivals) {
    for (index, port) in ports.iter().enumerate() {
        while let Some(mut frame) = port.receive() {
            let (rest, id) = frame.split_last_chunk().unwrap();
            let id = u16::from_be_bytes(*id);
            if !rest.ends_with(MAGIC) {
                continue;
            }

            // On the ordinary path, requests get the random MAC address of the link's other end, and the
            // host's ICMP errors have a rate limit.
            if index == GATEWAY {
                frame[6..12].fill(0);
                if frame[..6] == port.mac().octets() {
                    continue;
                }
            }
            let copies = arrivals.entry(id).or_default();
            copies.push((index, frame));
            copies.sort();
        }
    }
}

/// A packet socket on one link.
pub(super) struct Port {
    socket: Socket,
    link: LinkAddr,
}

impl Port {
    pub(super) fn open(netns: &NetNs, device: &str) -> Self {
        let opened = netns.run(|| {
            let link = getifaddrs()
                .unwrap()
                .filter(|entry| entry.interface_name == device)
                .find_map(|entry| entry.address?.as_link_addr().copied());

            let all_protocols = i32::from(3_u16.to_be()).into();
            let socket =
                Socket::new(Domain::PACKET, Type::RAW.nonblocking(), Some(all_protocols)).unwrap();
            setsockopt(&socket, RcvBufForce, &(4 << 20)).unwrap();

            // A reply to an entry host that does not exist waits three seconds for its neighbour entry,
            // and counts against this buffer meanwhile. There is room for all frames.
            setsockopt(&socket, SndBufForce, &(usize::from(FRAMES) * 4096)).unwrap();
            Self {
                socket,
                link: link.unwrap(),
            }
        });
        opened.unwrap()
    }

    pub(super) fn mac(&self) -> MacAddr {
        MacAddr::new(self.link.addr().unwrap())
    }

    /// Frames that exceed the link's MTU fail in both runs.
    pub(super) fn send(&self, frame: &[u8]) {
        let sent = sendto(
            self.socket.as_raw_fd(),
            frame,
            &self.link,
            MsgFlags::empty(),
        );
        assert!(matches!(sent, Ok(_) | Err(Errno::EMSGSIZE)), "{sent:?}");
    }

    pub(super) fn receive(&self) -> Option<Vec<u8>> {
        let mut buffer = [0; 2000];
        while let Ok((len, Some(from))) = recvfrom::<LinkAddr>(self.socket.as_raw_fd(), &mut buffer)
        {
            if from.ifindex() == self.link.ifindex() && from.pkttype() != libc::PACKET_OUTGOING {
                return Some(buffer[..len].to_vec());
            }
        }
        None
    }
}

const FRAMES: u16 = 20_000;
/// The index of the mesh server's port.
const GATEWAY: usize = 2;
/// The port of the workload in another network.
const STRANGER: usize = 4;
/// The last port, at which the mesh server's replies arrive.
const ENTRY_HOST: usize = 5;
/// Each frame ends with this and its id.
const MAGIC: &[u8] = b"frame:";
const TRAILER_LEN: usize = MAGIC.len() + 2;
