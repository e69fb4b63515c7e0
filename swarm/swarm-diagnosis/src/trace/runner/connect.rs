//! Sends the flows of a trace from the calling thread's namespace.
//!
//! It takes many flows to notice a fault that affects only some, but that many connections would
//! overflow the accept queue of a small server. So only the first flow to each address completes its
//! handshake. The others stay half-open, and the server's application never learns of them.

use std::{
    collections::BTreeMap,
    io::{self, Read as _},
    net::{Ipv4Addr, Ipv6Addr, Shutdown, SocketAddr},
    os::fd::AsFd as _,
    slice,
    time::{Duration, Instant},
};

use nix::libc;
use overlay_core::wire::protocol::{TCP, UDP};
use overlay_linux::{
    capture::{self, Capture},
    conntrack::Conntrack,
    link::{IpVersion, Netlink},
    netns::NetNs,
};
use socket2::{Domain, Socket, Type};
use swarm_state::spec::Protocol;

use super::{
    examine,
    packet::{self, Packet, RST, SMALL_ECHO_LEN},
    resolve, transport,
};
use crate::{
    clock,
    trace::{
        Direction,
        probe::{Attempt, FLOW_TIMEOUT, Flows, MAX_FLOWS, PacketKind, ProbeReply},
    },
};

/// The client ports of a trace with their sockets, in the order of the flows.
pub(super) type ClientSockets = Vec<(u16, Socket)>;

struct Flow<'a> {
    flows: &'a Flows,
    socket: &'a Socket,
    /// Packets that await their reply are recorded as timed out.
    attempt: Attempt,
    start: Instant,
    /// Whether the server's application takes part in this flow.
    is_real: bool,
    syn_ack: Option<Vec<u8>>,
}

/// Binds a socket for each of `count` flows, as far as there are free ports.
pub(super) fn reserve(flows: &Flows, count: usize) -> io::Result<ClientSockets> {
    forget_closed_flows(flows);

    // Like the kernel, pass over the ports that other sockets have.
    flows
        .client_ports
        .scattered()
        .filter(|port| flows.is_client_port(*port))
        .map(|port| Ok((port, bind(flows, port)?)))
        .filter(|bound: &io::Result<_>| !matches!(bound, Err(error) if error.kind() == io::ErrorKind::AddrInUse))
        .take(count)
        .collect()
}

pub(super) fn run(
    flows: &Flows,
    sockets: &[(u16, Socket)],
    targets: &[SocketAddr],
) -> io::Result<Vec<Attempt>> {
    let version = IpVersion::of(flows.to.ip());
    let ports = &flows.client_ports;
    let mut capture =
        Capture::at_sockets(&ports.range, ports.step, version, transport(flows.protocol))?;

    let mut waiting = sockets.iter().zip(targets);
    let mut contacted = Vec::new();
    let mut running: Vec<Flow<'_>> = Vec::new();
    let mut attempts = BTreeMap::new();
    let start = clock::instant();
    let mut last_start = start;

    loop {
        // Read the clock before the replies, so that a delay of this thread is not taken for a loss.
        let now = clock::instant();
        for captured in std::iter::from_fn(|| capture.receive()).take(MAX_FLOWS * 8) {
            if let Some(packet) = Packet::parse(&captured.bytes)
                && let Some(flow) = running
                    .iter_mut()
                    .find(|flow| flow.attempt.client_port == packet.to.port())
            {
                flow.receive(&packet, &captured.bytes);
            }
        }

        let finished = running.extract_if(.., |flow| flow.poll(now));
        attempts
            .extend(finished.map(|flow| ((flow.start, flow.attempt.client_port), flow.close())));

        // Flows run one at a time unless replies are late, which keeps the server's SYN queue short.
        if (running.is_empty() || now >= last_start + FLOW_INTERVAL)
            && now < start + FLOW_TIMEOUT
            && let Some(((port, socket), &to)) = waiting.next()
        {
            let is_real = !contacted.contains(&to);
            running.push(Flow::open(flows, socket, *port, to, is_real)?);
            contacted.push(to);
            last_start = now;
        } else if running.is_empty() {
            return Ok(attempts.into_values().collect());
        } else {
            // ICMP errors show only on the flows' own sockets, which are checked at this interval.
            let is_sending = now < last_start + 2 * FLOW_INTERVAL;
            let interval = if is_sending {
                FLOW_INTERVAL
            } else {
                10 * FLOW_INTERVAL
            };
            Capture::wait(slice::from_ref(&capture), interval);
        }
    }
}

/// Deletes the conntrack entries that earlier traces left on these ports. They would pin a new flow to
/// an old backend, or make NAT change the port by which it is recognised.
fn forget_closed_flows(flows: &Flows) {
    let protocol = if flows.protocol == Protocol::Udp {
        UDP
    } else {
        TCP
    };

    // The namespace may be a workload's, so it is opened like any other that we do not trust.
    let own = examine::addresses(NetNs::current().and_then(|netns| Netlink::open_in(&netns)));
    let Ok(conntrack) = Conntrack::open() else {
        return;
    };

    // Binding fails while a socket uses the port. Forwarded connections must keep their entries too.
    let _ = conntrack.delete_matching_at_port(
        IpVersion::of(flows.to.ip()),
        protocol,
        flows.to.port(),
        |entry| {
            let port = entry.original.source_port;
            flows.is_client_port(port)
                && own.contains(&entry.original.source)
                && bind(flows, port).is_ok()
        },
    );
}

fn bind(flows: &Flows, port: u16) -> io::Result<Socket> {
    let addr: SocketAddr = if flows.to.is_ipv4() {
        (Ipv4Addr::UNSPECIFIED, port).into()
    } else {
        (Ipv6Addr::UNSPECIFIED, port).into()
    };
    let kind = if flows.protocol == Protocol::Udp {
        Type::DGRAM
    } else {
        Type::STREAM
    };
    let socket = Socket::new(Domain::for_address(addr), kind.nonblocking(), None)?;
    socket.bind(&addr.into())?;
    Ok(socket)
}

impl<'a> Flow<'a> {
    fn open(
        flows: &'a Flows,
        socket: &'a Socket,
        client_port: u16,
        to: SocketAddr,
        is_real: bool,
    ) -> io::Result<Self> {
        let is_udp = flows.protocol == Protocol::Udp;
        if flows.is_stand_in {
            socket.set_ip_transparent_v4(true)?;
        }

        // The socket must not see the SYN-ACK, or the kernel would complete the handshake. The capture still sees it.
        if !is_real {
            capture::discard_input(socket.as_fd())?;
        }

        let mut flow = Self {
            flows,
            socket,
            attempt: Attempt {
                to,
                client_port,
                replies: BTreeMap::new(),
            },
            start: clock::instant(),
            is_real,
            syn_ack: None,
        };

        // The socket is non-blocking, so a TCP connect normally returns `EINPROGRESS` and `poll` finds out the result.
        let connected = flow.socket.connect(&to.into());
        let reply = match connected.map_err(|error| (error.raw_os_error(), error)) {
            Ok(()) if is_udp => {
                flow.send_datagrams();
                return Ok(flow);
            }
            Ok(()) | Err((Some(libc::EINPROGRESS), _)) => ProbeReply::TimedOut,
            Err((Some(libc::ENETUNREACH | libc::EHOSTUNREACH), _)) => ProbeReply::NoRoute,
            Err((_, error)) => failure(&error),
        };
        flow.attempt.replies.insert(PacketKind::Opening, reply);
        Ok(flow)
    }

    fn send_datagrams(&mut self) {
        if self.is_real || !self.flows.has_echoes {
            // A DNS server only responds to a valid query.
            let payload = match self.attempt.to.port() {
                resolve::DNS_PORT => resolve::query(0, "localhost", resolve::TYPE_A),
                _ => b"\n".to_vec(),
            };
            self.send_datagram(PacketKind::Opening, &payload);
        } else {
            // A UDP header has 8 bytes.
            for (kind, len) in self.echoes(8, None) {
                self.send_datagram(kind, &packet::echo(Direction::Request, len));
            }
        }
    }

    fn send_datagram(&mut self, kind: PacketKind, payload: &[u8]) {
        self.attempt.replies.insert(kind, ProbeReply::TimedOut);
        if let Err(error) = self.socket.send(payload) {
            self.attempt.replies.insert(kind, failure(&error));
        }
    }

    /// The payload lengths of the echoes.
    fn echoes(&self, header_len: usize, mss: Option<usize>) -> [(PacketKind, usize); 2] {
        // A published port of this very host has the MTU of loopback, although its backends do not.
        let ip = self.attempt.to.ip();
        let mtu = match capture::path_mtu(self.socket.as_fd(), IpVersion::of(ip)) {
            Ok(mtu @ ..=JUMBO_MTU) => mtu,
            Ok(_) | Err(_) => 1500,
        };

        // The IP header takes 20 or 40 bytes. The two echoes are told apart by their length, so the full-size one must
        // always be longer than the small one.
        let fitting = mtu.saturating_sub(header_len + if ip.is_ipv4() { 20 } else { 40 });
        let full_size = fitting.min(mss.unwrap_or(fitting)).max(SMALL_ECHO_LEN + 1);
        [
            (PacketKind::SmallEcho, SMALL_ECHO_LEN),
            (PacketKind::FullSizeEcho, full_size),
        ]
    }

    fn receive(&mut self, packet: &Packet<'_>, bytes: &[u8]) {
        if packet.from != self.attempt.to {
            return;
        }
        if packet.has_flag(RST) && self.syn_ack.is_none() {
            return self.settle(PacketKind::Opening, ProbeReply::Refused);
        }

        let Some(id) = packet
            .identify(self.flows)
            .filter(|id| packet.is_intact(*id))
        else {
            return;
        };

        // The opening of a real flow only counts as answered once its socket reports that, in `poll`.
        if !self.is_real || id.kind != PacketKind::Opening {
            self.settle(id.kind, self.answered());
        }

        // Echoes take their sequence numbers from the SYN-ACK, so they can only be sent now. After a late SYN-ACK
        // we send none, because the socket has retransmitted its SYN by then and conntrack may reject them.
        if packet.has_flag(packet::SYN)
            && self.syn_ack.replace(bytes.to_vec()).is_none()
            && self.flows.has_echoes
            && !self.is_real
            && self.answered().is_prompt()
        {
            for (kind, len) in self.echoes(20, packet.mss()) {
                let result = packet.send_echo(Direction::Request, len);
                let reply = result.map_or_else(|error| failure(&error), |()| ProbeReply::TimedOut);
                self.attempt.replies.insert(kind, reply);
            }
        }
    }

    /// Checks the flow's socket, and returns whether the flow is finished.
    fn poll(&mut self, now: Instant) -> bool {
        let result = if self.flows.protocol == Protocol::Udp {
            self.socket.read(&mut [0]).map(drop)
        } else if let Ok(Some(error)) = self.socket.take_error() {
            Err(error)
        } else {
            // This fails with `ENOTCONN` until the handshake is complete.
            self.socket.peer_addr().map(drop)
        };

        match result.map_err(|error| (error.raw_os_error(), error)) {
            Err((Some(libc::EAGAIN | libc::ENOTCONN), _)) => {}
            // A server may accept a connection and reset it straight away.
            Ok(()) | Err((Some(libc::ECONNRESET | libc::EPIPE), _)) => {
                self.settle(PacketKind::Opening, self.answered())
            }
            // Path MTU discovery is working as it should. Later flows use the new MTU.
            Err((Some(libc::EMSGSIZE), _)) => {
                self.attempt.replies.remove(&PacketKind::FullSizeEcho);
            }
            Err((_, error)) => self.settle(PacketKind::Opening, failure(&error)),
        }

        let is_settled = self
            .attempt
            .replies
            .values()
            .all(|reply| *reply != ProbeReply::TimedOut);
        is_settled || now >= self.start + FLOW_TIMEOUT
    }

    /// Records the reply to a packet, unless it already has one.
    fn settle(&mut self, kind: PacketKind, reply: ProbeReply) {
        if let Some(pending @ ProbeReply::TimedOut) = self.attempt.replies.get_mut(&kind) {
            *pending = reply;
        }
    }

    fn answered(&self) -> ProbeReply {
        let time = clock::instant().duration_since(self.start);
        ProbeReply::Answered {
            micros: time.as_micros().try_into().unwrap_or(u32::MAX),
        }
    }

    fn close(self) -> Attempt {
        // Without a reset, the server and conntrack would hold on to the half-open connection.
        if !self.is_real
            && let Some(syn_ack) = self.syn_ack.as_deref().and_then(Packet::parse)
        {
            let _ = syn_ack.respond(RST, &[]);
        }

        // The socket stays open to hold its port, so end its connection or its retransmissions here.
        let _ = self.socket.shutdown(Shutdown::Both);
        self.attempt
    }
}

fn failure(error: &io::Error) -> ProbeReply {
    if error.kind() == io::ErrorKind::ConnectionRefused {
        ProbeReply::Refused
    } else {
        ProbeReply::Error(error.to_string())
    }
}

const FLOW_INTERVAL: Duration = Duration::from_millis(3);
const JUMBO_MTU: usize = 9216;
