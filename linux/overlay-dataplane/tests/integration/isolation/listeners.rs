//! Sends probes, and finds out which of them reach their receiver.
//!
//! Each probe ends with a token that names it. Raw sockets receive whatever gets past the input hook
//! of their namespace, on any port.

use std::{
    cell::Cell,
    collections::BTreeMap,
    net::{IpAddr, SocketAddr, UdpSocket},
    os::fd::{AsRawFd, OwnedFd},
    thread,
    time::Duration,
};

use nix::{
    ifaddrs::getifaddrs,
    sys::socket::{LinkAddr, MsgFlags, SockaddrStorage, recvfrom, sendto, setsockopt, sockopt},
};
use overlay_dataplane::NetNs;
use overlay_linux::{conntrack::Conntrack, userspace::PacketSocket};
use socket2::{Domain, Socket, Type};

use super::{
    lab::{Lab, PORT},
    offloads,
    packets::{self, Hidden},
    senders::{Expectation, Means, Probe, SocketOptions},
};

pub(super) struct Listeners {
    /// Each with the inode of its namespace.
    sockets: Vec<(u64, Socket)>,
    /// Tokens contain it, so that a late packet does not count in the next round.
    round: Cell<u8>,
    /// Whether a task's probe has shown that this kernel does not let a sender choose where a checksum is written.
    pub(super) kernel_moves_checksums: Cell<bool>,
}

/// The open sockets of the senders, by the inode of their namespace.
#[derive(Default)]
struct Senders {
    links: BTreeMap<(u64, String), (OwnedFd, LinkAddr)>,
    offloading_links: BTreeMap<(u64, String), PacketSocket>,
    sockets: BTreeMap<(u64, bool, SocketOptions), UdpSocket>,
}

impl Listeners {
    pub(super) fn start(lab: &Lab) -> Self {
        let mut sockets = Vec::new();
        for netns in namespaces(lab) {
            let opened = netns.run(open_raw_sockets).unwrap();
            sockets.extend(opened.into_iter().map(|socket| (netns.inode(), socket)));
        }

        Self {
            sockets,
            round: Cell::new(0),
            kernel_moves_checksums: Cell::new(false),
        }
    }

    /// Sends the probes with the selected indexes. Returns the indexes of those that have arrived,
    /// each with whether it had its forged source address.
    pub(super) fn exchange(
        &self,
        lab: &Lab,
        probes: &[Probe],
        is_selected: impl Fn(usize) -> bool,
    ) -> BTreeMap<usize, bool> {
        self.round.set(self.round.get() + 1);
        for node in [0, 1] {
            let conntrack = Conntrack::open_in(lab.node(node)).unwrap();
            conntrack.delete_matching(|_| true).unwrap();
        }

        // Reading in between keeps the receivers' buffers from overflowing.
        let mut senders = Senders::default();
        let mut arrived = BTreeMap::new();
        for (count, index) in (0..probes.len())
            .filter(|index| is_selected(*index))
            .enumerate()
        {
            senders.send(lab, &probes[index], &self.token(index), index);
            if count % 100 == 99 {
                self.receive(probes, &mut arrived);
            }
        }

        // Polls are counted instead of time, so that a pause of this process does not end the round.
        let mut quiet_polls = 0;
        while quiet_polls < QUIET_POLLS {
            thread::sleep(POLL_INTERVAL);
            quiet_polls += 1;
            if self.receive(probes, &mut arrived) {
                quiet_polls = 0;
            }
        }
        arrived
    }

    fn token(&self, index: usize) -> Vec<u8> {
        [
            &MAGIC[..],
            &[self.round.get()],
            &u32::try_from(index).unwrap().to_be_bytes(),
        ]
        .concat()
    }

    /// Returns whether a probe has arrived.
    fn receive(&self, probes: &[Probe], arrived: &mut BTreeMap<usize, bool>) -> bool {
        let before = arrived.len();
        let mut buffer = [0; 2000];

        for (receiver, socket) in &self.sockets {
            while let Ok((len, from)) = recvfrom::<SockaddrStorage>(socket.as_raw_fd(), &mut buffer)
            {
                // A longer packet is a tunnel packet on its way to someone else.
                let Some(&index) = buffer[..len].last_chunk().filter(|_| len <= MAX_PROBE_LEN)
                else {
                    continue;
                };
                let index = u32::from_be_bytes(index) as usize;
                if !buffer[..len].ends_with(&self.token(index))
                    || probes[index].target.receiver != *receiver
                {
                    continue;
                }

                let probe = &probes[index];
                if has_kept_its_cover(probe, &self.token(index), &buffer[..len]) {
                    self.kernel_moves_checksums
                        .update(|is_known| is_known || probe.source == "task");
                    continue;
                }

                let is_forged = probe.is_claim()
                    || from
                        .and_then(ip_of)
                        .is_some_and(|source| probe.expectation == Expectation::Forges(source));
                *arrived.entry(index).or_default() |= is_forged;
            }
        }
        arrived.len() > before
    }
}

impl Senders {
    /// Errors are ignored: a rule that drops a packet can make its sender fail.
    fn send(&mut self, lab: &Lab, probe: &Probe, token: &[u8], index: usize) {
        let mut payload = payload(probe, token);
        let netns = &probe.netns;
        let id = u16::try_from(20_000 + index % 40_000).unwrap();
        match &probe.means {
            Means::Frame(device, frame) => {
                let entry = self.links.entry((netns.inode(), device.clone()));
                let (socket, link) =
                    entry.or_insert_with(|| netns.run(|| open_link(device)).unwrap());

                let mut frame = *frame;
                frame.from.set_port(if frame.from.port() == 0 {
                    id
                } else {
                    lab.setup.vxlan_port
                });
                for bytes in frame.build(&payload, id) {
                    let _ = sendto(socket.as_raw_fd(), &bytes, link, MsgFlags::MSG_DONTWAIT);
                }
            }
            Means::Offloaded(device, frame, hidden) => {
                let entry = self.offloading_links.entry((netns.inode(), device.clone()));
                let socket = entry.or_insert_with(|| offloads::open(netns, device));

                let mut frame = *frame;
                frame.from.set_port(id);
                let _ = nix::unistd::write(socket, &frame.hide(*hidden, &payload));
            }
            Means::Socket(options) => {
                let to = probe.target.socket;
                let entry = self
                    .sockets
                    .entry((netns.inode(), to.is_ipv4(), options.clone()));
                let socket = entry.or_insert_with(|| netns.run(|| open_udp(to, options)).unwrap());

                if options.is_segmented {
                    let len = i32::try_from(payload.len()).unwrap();
                    setsockopt(socket, sockopt::UdpGsoSegment, &len).unwrap();

                    let mut harmless = vec![0; payload.len()];
                    harmless[..8].copy_from_slice(&[8, 0, 0, 0, 0, 0, 42, 0]);
                    payload.splice(..0, harmless);
                }
                let _ = socket.send_to(&payload, to);
            }
        }
    }
}

fn payload(probe: &Probe, token: &[u8]) -> Vec<u8> {
    match probe.target.inner {
        Some((vni, mac, addr)) => packets::tunnelled(vni, mac, SocketAddr::new(addr, PORT), token),
        None => token.to_vec(),
    }
}

/// Whether this IPv4 packet still has the harmless port that its checksum was meant to replace, and so has missed its target.
///
/// That happens on kernels that move a misplaced checksum to where it belongs. The raw sockets receive it all
/// the same, because they know no ports.
fn has_kept_its_cover(probe: &Probe, token: &[u8], packet: &[u8]) -> bool {
    let Means::Offloaded(_, frame, Hidden::Port) = &probe.means else {
        return false;
    };

    // The packet is shorter than the payload if it has come out of a tunnel.
    let payload = payload(probe, token);
    let sent = frame.hide(Hidden::Port, &payload);
    let port_of = |bytes: &[u8]| {
        let udp = bytes.len().checked_sub(8 + payload.len())?;
        Some([bytes[udp + 2], bytes[udp + 3]])
    };
    port_of(packet) == port_of(&sent)
}

fn namespaces(lab: &Lab) -> Vec<&NetNs> {
    let mut all = vec![
        lab.node(0),
        lab.node(1),
        &lab.container,
        &lab.cluster.client,
    ];
    all.extend(lab.second_networks.iter().chain(lab.workloads.values()));
    all.into_iter().map(|netns| &**netns).collect()
}

/// For TCP, UDP, ICMPv6 and ARP.
fn open_raw_sockets() -> Vec<Socket> {
    let arp = i32::from(0x0806_u16.to_be());
    let kinds = [
        (Domain::IPV4, 6),
        (Domain::IPV4, 17),
        (Domain::IPV6, 6),
        (Domain::IPV6, 17),
        (Domain::IPV6, 58),
        (Domain::PACKET, arp),
    ];

    let mut sockets = Vec::new();
    for (domain, protocol) in kinds {
        let socket = Socket::new(domain, Type::RAW.nonblocking(), Some(protocol.into())).unwrap();
        socket.set_recv_buffer_size(4 << 20).unwrap();
        sockets.push(socket);
    }
    sockets
}

fn open_link(device: &str) -> (OwnedFd, LinkAddr) {
    let addresses = getifaddrs()
        .unwrap()
        .filter(|entry| entry.interface_name == device);
    let link = addresses
        .filter_map(|entry| entry.address?.as_link_addr().copied())
        .next();

    let socket = Socket::new(Domain::PACKET, Type::RAW, None).unwrap();
    socket.set_send_buffer_size(4 << 20).unwrap();
    (socket.into(), link.unwrap())
}

fn open_udp(to: SocketAddr, options: &SocketOptions) -> UdpSocket {
    let socket = Socket::new(Domain::for_address(to), Type::DGRAM.nonblocking(), None).unwrap();
    socket.set_broadcast(true).unwrap();
    socket.set_freebind_v4(true).unwrap();
    socket
        .set_ip_transparent_v4(options.is_transparent)
        .unwrap();
    socket
        .bind_device(options.device.as_deref().map(str::as_bytes))
        .unwrap();

    if let Some(local) = options.local {
        socket.bind(&local.into()).unwrap();
    }
    socket.into()
}

fn ip_of(addr: SockaddrStorage) -> Option<IpAddr> {
    let ipv4 = addr.as_sockaddr_in().map(|addr| addr.ip().into());
    ipv4.or_else(|| Some(addr.as_sockaddr_in6()?.ip().into()))
}

const MAGIC: &[u8; 7] = b"<probe>";
/// As a raw socket receives it: a TCP segment with its IPv4 header, or an ARP frame.
const MAX_PROBE_LEN: usize = 54;
/// A round ends when nothing has arrived in this many polls.
const QUIET_POLLS: u32 = 10;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
