#![expect(clippy::disallowed_methods, reason = "a driver reads the clock")]

use std::{
    collections::BTreeMap,
    future::pending,
    io,
    net::{IpAddr, SocketAddr},
    time::Instant,
};

use ::tokio::{
    net::UdpSocket,
    select,
    sync::{mpsc, oneshot},
    time::sleep_until,
};

#[cfg(feature = "seal")]
use crate::seal::{KeyError, KeyId, Seal, SealKey, Session};
use crate::{
    Encapsulation, Network, NetworkError, OuterHeaders, PortId, Verdict, Vni, Vtep, VtepStats,
    offload::{Offload, SegmentChecksums, complete_checksum, segment},
    wire::{Ecn, VxlanPacket},
};

/// A command, and the channel for its result.
#[derive(Debug)]
pub(super) enum Command {
    Attach(PortId, mpsc::Sender<Vec<u8>>, oneshot::Sender<()>),
    SetNetwork(Vni, Box<Network>, oneshot::Sender<Result<(), NetworkError>>),
    RemoveNetwork(Vni, oneshot::Sender<bool>),
    #[cfg(feature = "seal")]
    SetKeys(
        Vni,
        KeyId,
        BTreeMap<KeyId, SealKey>,
        oneshot::Sender<Result<(), KeyError>>,
    ),
    Stats(oneshot::Sender<VtepStats>),
    Shutdown(oneshot::Sender<()>),
}

/// The task of a [`Driver`](super::Driver).
pub(super) struct EventLoop {
    vtep: Vtep,
    io: Io,
}

/// The socket and port queues, kept separate from the `Vtep` because a verdict borrows it.
struct Io {
    socket: UdpSocket,
    remote_port: u16,
    ports: BTreeMap<PortId, mpsc::Sender<Vec<u8>>>,
    datagram: Vec<u8>,
    delivery_failures: u64,
    send_failures: u64,
    #[cfg(feature = "seal")]
    seal: Seal,
}

impl EventLoop {
    pub(super) fn new(socket: UdpSocket, remote_port: u16) -> io::Result<Self> {
        let io = Io {
            #[cfg(feature = "seal")]
            seal: Seal::new(socket.local_addr()?.ip(), new_session()),
            socket,
            remote_port,
            ports: BTreeMap::new(),
            datagram: Vec::new(),
            delivery_failures: 0,
            send_failures: 0,
        };
        Ok(Self {
            // `deliver_received` recognises super-frames by their partial checksums.
            vtep: Vtep::new().with_partial_checksums(),
            io,
        })
    }

    /// Runs until a shutdown, or until all handles are dropped.
    #[expect(
        clippy::indexing_slicing,
        reason = "a read returns at most the length of its buffer"
    )]
    pub(super) async fn run(
        mut self,
        mut commands: mpsc::UnboundedReceiver<Command>,
        mut frames: mpsc::Receiver<(PortId, Vec<u8>)>,
    ) {
        let mut buffer = vec![0; MAX_DATAGRAM_LEN];

        loop {
            select! {
                received = self.io.socket.recv_from(&mut buffer) => {
                    // An error here refers to a datagram sent earlier; the socket is still usable.
                    let Ok((len, from)) = received else { continue };
                    self.handle_datagram(from.ip(), &mut buffer[..len]);
                }
                frame = frames.recv() => {
                    let Some((port, mut frame)) = frame else { return };
                    let verdict = self.vtep.handle_frame(Instant::now(), port, Offload::NONE, &mut frame);
                    self.io.carry_out(verdict, port).await;
                }
                command = commands.recv() => match command {
                    Some(Command::Shutdown(done)) => {
                        // Close the socket before the caller continues.
                        drop(self);
                        let _ = done.send(());
                        return;
                    }
                    Some(command) => self.handle_command(command),
                    None => return,
                },
                () = sleep_until_deadline(self.vtep.poll_timeout()) => self.vtep.handle_timeout(Instant::now()),
            }
        }
    }

    /// Tokio's sockets give no access to the outer ECN field, so this driver always uses `NotEct`.
    /// Congested routers will drop its datagrams rather than mark them.
    fn handle_datagram(&mut self, from: IpAddr, payload: &mut [u8]) {
        // A datagram that cannot be opened goes on to `Vtep::handle_datagram`, which drops it and
        // counts it where `Driver::stats` can see it.
        #[cfg(feature = "seal")]
        if Seal::is_encrypted(payload)
            && let Ok(opened) = self.io.seal.open(from, payload)
        {
            let mtu = self.vtep.mtu(opened.vni());
            let verdict = self
                .vtep
                .handle_opened(Instant::now(), from, Ecn::NotEct, opened);
            self.io.deliver_received(verdict, mtu);
            return;
        }

        let packet = VxlanPacket::parse(payload).ok();
        let mtu = packet.and_then(|packet| self.vtep.mtu(packet.header.vni));
        let verdict = self
            .vtep
            .handle_datagram(Instant::now(), from, Ecn::NotEct, payload);
        self.io.deliver_received(verdict, mtu);
    }

    /// Executes a command. Failing to send the result only means that the caller has stopped
    /// waiting.
    fn handle_command(&mut self, command: Command) {
        match command {
            Command::Attach(port, deliver, done) => {
                self.io.ports.insert(port, deliver);
                let _ = done.send(());
            }
            Command::SetNetwork(vni, network, done) => {
                let _ = done.send(self.vtep.set_network(vni, *network));
            }
            Command::RemoveNetwork(vni, done) => {
                #[cfg(feature = "seal")]
                self.io.seal.remove_network(vni);
                let _ = done.send(self.vtep.remove_network(vni));
            }
            #[cfg(feature = "seal")]
            Command::SetKeys(vni, active, keys, done) => {
                let _ = done.send(self.io.seal.set_keys(vni, active, &keys));
            }
            Command::Stats(done) => {
                let mut stats = self.vtep.stats().clone();
                stats.delivery_failures = self.io.delivery_failures;
                stats.send_failures = self.io.send_failures;
                let _ = done.send(stats);
            }
            // Handled in `run`, which has to exit the loop.
            Command::Shutdown(_) => {}
        }
    }
}

impl Io {
    /// Acts on a verdict. Any reply is delivered to the `sender` port.
    async fn carry_out(&mut self, verdict: Verdict<'_>, sender: PortId) {
        match verdict {
            Verdict::Deliver { ports, frame } => self.deliver(ports, frame),
            Verdict::Send { outer, frame } => self.transmit(&outer, frame).await,
            Verdict::Flood {
                ports,
                outer,
                frame,
            } => {
                self.deliver(ports, frame);
                self.transmit(&outer, frame).await;
            }
            Verdict::Reply(reply) => self.deliver(std::iter::once(sender), reply.frame()),
            Verdict::Drop(_) => {}
        }
    }

    /// Delivers a frame from another VTEP, after doing the work that its sender has left to a NIC.
    #[expect(
        clippy::indexing_slicing,
        reason = "`segment` returns ranges of the frame"
    )]
    fn deliver_received(&mut self, verdict: Verdict<'_>, mtu: Option<u16>) {
        // Such a frame is either delivered or dropped.
        let Verdict::Deliver { ports, frame } = verdict else {
            return;
        };

        let offload = Offload::detect(frame, mtu.unwrap_or(DEFAULT_MTU));
        let segments = segment(frame, offload, SegmentChecksums::Complete).ok();
        let Some(mut segments) = segments.filter(|segments| segments.count() > 1) else {
            // The frame fits, or its IPv6 extension headers are too long for `segment`.
            let mut frame = frame.to_vec();
            complete_checksum(&mut frame);
            self.deliver(ports, &frame);
            return;
        };

        let mut headers = vec![0; segments.header_len()];
        while let Some(payload) = segments.next_into(&mut headers) {
            self.deliver(ports.clone(), &[&headers[..], &frame[payload]].concat());
        }
    }

    fn deliver(&mut self, ports: impl Iterator<Item = PortId>, frame: &[u8]) {
        for port in ports {
            // Drop the frame rather than wait, because one slow reader would otherwise stall every port.
            let queue = self.ports.get(&port);
            if queue.is_none_or(|queue| queue.try_send(frame.to_vec()).is_err()) {
                self.delivery_failures += 1;
            }
        }
    }

    async fn transmit(&mut self, outer: &OuterHeaders<'_>, frame: &[u8]) {
        self.datagram.clear();
        match outer.encapsulation {
            Encapsulation::Vxlan(header) => {
                self.datagram.extend_from_slice(&header.to_bytes());
                self.datagram.extend_from_slice(frame);
            }
            #[cfg(feature = "seal")]
            Encapsulation::Encrypted(vni) => {
                self.datagram.extend_from_slice(&[0; Seal::HEADER_LEN]);
                self.datagram.extend_from_slice(frame);
                self.datagram.extend_from_slice(&[0; Seal::TAG_LEN]);
                // Encryption fails if there is no key. Drop the frame, since it must never be sent in plaintext.
                if self.seal.seal(vni, &mut self.datagram).is_err() {
                    self.send_failures += 1;
                    return;
                }
            }
            #[cfg(not(feature = "seal"))]
            Encapsulation::Encrypted(_) => {
                self.send_failures += 1;
                return;
            }
        }

        for vtep in outer.vteps {
            let to = SocketAddr::new(*vtep, self.remote_port);
            if self.socket.send_to(&self.datagram, to).await.is_err() {
                self.send_failures += 1;
            }
        }
    }
}

async fn sleep_until_deadline(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => sleep_until(deadline.into()).await,
        None => pending().await,
    }
}

#[cfg(feature = "seal")]
fn new_session() -> Session {
    // A generator in this process would repeat itself after a VM's memory snapshot.
    let random = getrandom::u32().expect("the kernel has random bytes after boot");
    Session::at(since_1970(), random)
}

#[cfg(feature = "seal")]
fn since_1970() -> std::time::Duration {
    std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .unwrap_or_default()
}

/// The MTU of a Linux VXLAN device on Ethernet and IPv4.
const DEFAULT_MTU: u16 = 1450;
/// Large enough for any UDP payload.
const MAX_DATAGRAM_LEN: usize = 65_535;

#[cfg(all(test, feature = "seal"))]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn sessions_have_the_current_time_and_differ() {
        let first = Session::at(since_1970(), 0);
        let sessions: Vec<Session> = (0..10).map(|_| new_session()).collect();
        let last = Session::at(since_1970(), u32::MAX);
        assert!(
            sessions
                .iter()
                .all(|session| (first..=last).contains(session)),
            "{sessions:?}"
        );
        assert_eq!(sessions.iter().collect::<BTreeSet<_>>().len(), 10);
    }
}
