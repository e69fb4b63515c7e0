//! Segments, encapsulates and sends frames to other nodes.
#![expect(
    clippy::indexing_slicing,
    reason = "ranges refer to the arena or the current batch, and are flushed with them"
)]

use std::net::IpAddr;
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::time::Instant;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use overlay_core::offload::{MAX_HEADER_LEN, Offload, SegmentChecksums, segment};
use overlay_core::seal::Seal;
use overlay_core::wire::{Ecn, VxlanHeader};
use overlay_core::{Encapsulation, Vni};

use super::gro_port::{Burst, Leases, Target};
use super::stats::SocketStats;
use super::sys::{OutgoingMessage, RawSocketAddr, SendBatch};
use super::underlay::{SOURCE_PORTS, Underlay};

/// The datagrams of one batch.
///
/// Headers and small or encrypted payloads are written to an arena, while large payloads are sent
/// straight from the receive buffers. Datagrams with the same length, destination and socket are
/// merged into one UDP GSO message.
pub(super) struct TransmitQueue {
    arena: Vec<u8>,
    /// Entries beyond `queued` are kept so that their allocations can be reused.
    messages: Vec<Message>,
    /// The number of queued messages.
    queued: usize,
    batch: SendBatch,
}

/// A frame to send.
#[derive(Clone, Copy)]
pub(super) struct OutgoingFrame<'b> {
    /// The storage of the received frames.
    pub(super) storage: &'b [u8],
    /// The start of the frame in the storage.
    pub(super) start: usize,
    pub(super) len: usize,
    pub(super) offload: Offload,
    pub(super) encapsulation: Encapsulation,
    /// Selects the sending socket.
    pub(super) source_port: u16,
    /// The ECN field of the outer IP header.
    pub(super) ecn: Ecn,
}

/// The parts of the forwarder that the queue borrows in order to send.
pub(super) struct TransmitContext<'c> {
    pub(super) now: Instant,
    pub(super) underlay: &'c Underlay,
    pub(super) leases: &'c mut Leases,
    pub(super) seal: &'c mut Seal,
    pub(super) stats: &'c mut SocketStats,
}

/// Datagrams with the same destination, socket and ECN field. All but the last have the same length.
struct Message {
    to: RawSocketAddr,
    vtep: IpAddr,
    ecn: Ecn,
    /// The network, if it is encrypted.
    encrypted: Option<Vni>,
    /// The index of the sending socket.
    socket: usize,
    segment_len: usize,
    total_len: usize,
    /// The number of datagrams.
    count: usize,
    chunks: Vec<Chunk>,
}

/// A range of bytes in the arena or in the storage of the received frames.
#[derive(Clone, Copy)]
struct Chunk {
    in_arena: bool,
    start: usize,
    len: usize,
}

/// A datagram in two parts; the second one may be empty.
#[derive(Clone, Copy)]
struct Datagram {
    headers: Chunk,
    payload: Chunk,
    encrypted: Option<Vni>,
    ecn: Ecn,
}

impl TransmitQueue {
    pub(super) fn new() -> Self {
        let arena = Vec::with_capacity(ARENA_LEN);
        Self {
            arena,
            messages: Vec::new(),
            queued: 0,
            batch: SendBatch::default(),
        }
    }

    /// Queues a frame for each of `vteps`, flushing first if the queue is full.
    pub(super) fn push(
        &mut self,
        frame: &OutgoingFrame<'_>,
        vteps: &[IpAddr],
        context: &mut TransmitContext<'_>,
    ) {
        let bytes = frame.bytes();

        // The authentication tag protects an encrypted frame, so its inner checksums need not be computed.
        let checksums = match frame.encapsulation {
            Encapsulation::Vxlan(_) => SegmentChecksums::Complete,
            Encapsulation::Encrypted(_) => SegmentChecksums::Partial,
        };
        let Ok(mut segments) = segment(bytes, frame.offload, checksums) else {
            context.stats.invalid_frames += 1;
            return;
        };

        let header_len = segments.header_len();
        let max_datagram_len =
            Seal::HEADER_LEN + header_len + segments.segment_len() + Seal::TAG_LEN;

        // The source port is a hash of the inner flow, so a flow always uses the same socket and stays in order.
        let socket = usize::from(frame.source_port) % SOURCE_PORTS;

        let mut headers = [0; MAX_HEADER_LEN];
        while let Some(payload) = segments.next_into(&mut headers) {
            // Flush before writing the datagram, because flushing clears the arena. In the worst case, the datagram
            // starts a new message for every VTEP.
            let arena_full = self.arena.len() + max_datagram_len > ARENA_LEN;
            if arena_full || self.queued + vteps.len() > MAX_MESSAGES {
                self.flush(frame.storage, context);
            }

            let headers = &headers[..header_len];
            let datagram = match frame.encapsulation {
                Encapsulation::Vxlan(header) => {
                    Some(self.encapsulate(header, headers, frame, payload))
                }
                Encapsulation::Encrypted(vni) => {
                    self.encrypt(vni, headers, frame, payload, context.seal)
                }
            };
            let Some(datagram) = datagram else {
                context.stats.send_errors += 1;
                return;
            };

            debug_assert!(self.arena.len() <= ARENA_LEN, "the arena must not grow");
            for vtep in vteps {
                self.queue(&datagram, socket, *vtep, context);
            }
        }
    }

    /// Sends all queued messages. `storage` must be the buffer that the queued frames came from.
    pub(super) fn flush(&mut self, storage: &[u8], context: &mut TransmitContext<'_>) {
        for index in 0..SOURCE_PORTS {
            let messages = &self.messages[..self.queued];
            if messages.iter().any(|message| message.socket == index) {
                let socket = context.underlay.sender(index);
                self.send_through(index, socket, storage, context.stats);
            }
        }

        // A probe travels behind the whole batch, so its ack will count all of it.
        let messages = &self.messages[..self.queued];
        for message in messages
            .iter()
            .filter(|message| message.encrypted.is_some())
        {
            context
                .leases
                .count_sent(context.now, message.vtep, message.count);
        }
        for message in messages {
            message.renew_lease(context);
        }

        self.queued = 0;
        self.arena.clear();
    }

    fn encapsulate(
        &mut self,
        header: VxlanHeader,
        headers: &[u8],
        frame: &OutgoingFrame<'_>,
        payload: Range<usize>,
    ) -> Datagram {
        let start = self.arena.len();
        self.arena.extend_from_slice(&header.to_bytes());
        self.arena.extend_from_slice(headers);

        // A large payload stays where it is, and the kernel gathers the two parts.
        let mut in_storage = Chunk {
            in_arena: false,
            start: frame.start + payload.start,
            len: payload.len(),
        };
        if payload.len() <= MAX_COPIED_LEN {
            self.arena.extend_from_slice(&frame.bytes()[payload]);
            in_storage.len = 0;
        }

        let in_arena = Chunk {
            in_arena: true,
            start,
            len: self.arena.len() - start,
        };
        Datagram {
            headers: in_arena,
            payload: in_storage,
            encrypted: None,
            ecn: frame.ecn,
        }
    }

    /// Returns `None` if the frame cannot be encrypted, for example because the network has no key.
    fn encrypt(
        &mut self,
        vni: Vni,
        headers: &[u8],
        frame: &OutgoingFrame<'_>,
        payload: Range<usize>,
        seal: &mut Seal,
    ) -> Option<Datagram> {
        // Encryption works in place, so the whole datagram is copied into the arena.
        let start = self.arena.len();
        self.arena.extend_from_slice(&[0; Seal::HEADER_LEN]);
        self.arena.extend_from_slice(headers);
        self.arena.extend_from_slice(&frame.bytes()[payload]);
        self.arena.extend_from_slice(&[0; Seal::TAG_LEN]);

        if seal.seal(vni, &mut self.arena[start..]).is_err() {
            self.arena.truncate(start);
            return None;
        }

        let all = Chunk {
            in_arena: true,
            start,
            len: self.arena.len() - start,
        };
        Some(Datagram {
            headers: all,
            payload: Chunk { len: 0, ..all },
            encrypted: Some(vni),
            ecn: frame.ecn,
        })
    }

    /// Appends a datagram to the last message for the same node and socket, or to a new message.
    fn queue(
        &mut self,
        datagram: &Datagram,
        socket: usize,
        vtep: IpAddr,
        context: &mut TransmitContext<'_>,
    ) {
        let len = datagram.headers.len + datagram.payload.len;

        // Only the newest message for this node and socket may grow, or datagrams would be reordered.
        let last = self
            .messages
            .iter_mut()
            .take(self.queued)
            .rfind(|message| message.vtep == vtep && message.socket == socket);
        if let Some(message) = last
            && message.ecn == datagram.ecn
            && message.has_room(len)
        {
            message.append(datagram, len);
            return;
        }

        let target = match datagram.encrypted {
            Some(_) => context.leases.target(context.now, vtep),
            None => Target::VxlanPort,
        };
        let Some(to) = context.underlay.remote(vtep, target) else {
            context.stats.send_errors += 1;
            return;
        };

        // Reuse a message from a previous batch to avoid reallocating its chunk list.
        if self.queued == self.messages.len() {
            self.messages.push(Message::new(to, vtep));
        }
        let message = &mut self.messages[self.queued];
        message.chunks.clear();
        let chunks = std::mem::take(&mut message.chunks);
        *message = Message {
            chunks,
            ecn: datagram.ecn,
            encrypted: datagram.encrypted,
            socket,
            segment_len: len,
            ..Message::new(to, vtep)
        };
        message.append(datagram, len);
        self.queued += 1;
    }

    /// Sends the messages for one socket.
    fn send_through(
        &mut self,
        index: usize,
        socket: BorrowedFd<'_>,
        storage: &[u8],
        stats: &mut SocketStats,
    ) {
        let Self {
            arena,
            messages,
            queued,
            batch,
        } = self;
        let messages = messages
            .iter()
            .take(*queued)
            .filter(|message| message.socket == index);

        let mut done = 0;
        let mut waited = false;
        while messages.clone().nth(done).is_some() {
            let remaining = messages.clone().skip(done).map(|message| OutgoingMessage {
                to: message.to,
                segment_len: message.udp_segment(),
                ecn: message.ecn,
                slices: message.slices(arena, storage),
            });
            let result = batch.send(socket, remaining);

            match result.map_err(|error| errno_of(&error)) {
                Ok(sent) => {
                    for message in messages.clone().skip(done).take(sent) {
                        stats.sent_messages += 1;
                        stats.sent_datagrams += message.count as u64;
                    }
                    done += sent.max(1);
                }
                Err(Errno::EINTR) => {}
                // Wait only once per batch: this thread also receives for the network.
                Err(Errno::EAGAIN | Errno::ENOBUFS) if !waited => {
                    waited = true;
                    let mut fds = [PollFd::new(socket, PollFlags::POLLOUT)];
                    // The result does not matter: if the queue is still full, the next `send` drops the rest.
                    let _ = poll(&mut fds, PollTimeout::from(QUEUE_FULL_TIMEOUT_MILLIS));
                }
                Err(Errno::EAGAIN | Errno::ENOBUFS) => {
                    let dropped: usize = messages
                        .clone()
                        .skip(done)
                        .map(|message| message.count)
                        .sum();
                    stats.queue_full += dropped as u64;
                    return;
                }
                // sendmmsg(2) only fails if its first message does, so handle that one and carry on.
                Err(errno) => {
                    if let Some(message) = messages.clone().nth(done) {
                        message.handle_error(errno, socket, arena, storage, stats);
                    }
                    done += 1;
                }
            }
        }
    }
}

impl<'b> OutgoingFrame<'b> {
    fn bytes(&self) -> &'b [u8] {
        &self.storage[self.start..self.start + self.len]
    }
}

impl Message {
    const fn new(to: RawSocketAddr, vtep: IpAddr) -> Self {
        Self {
            to,
            vtep,
            ecn: Ecn::NotEct,
            encrypted: None,
            socket: 0,
            segment_len: 0,
            total_len: 0,
            count: 0,
            chunks: Vec::new(),
        }
    }

    /// Whether a datagram of this length can be appended. GSO allows only the last one to be shorter.
    const fn has_room(&self, len: usize) -> bool {
        len <= self.segment_len
            && self.total_len == self.segment_len * self.count
            && self.count < MAX_SEGMENTS
            && self.total_len + len <= MAX_MESSAGE_LEN
    }

    fn append(&mut self, datagram: &Datagram, len: usize) {
        for chunk in [datagram.headers, datagram.payload] {
            if chunk.len == 0 {
                continue;
            }

            // Adjacent chunks become one slice.
            if let Some(last) = self.chunks.last_mut()
                && last.in_arena == chunk.in_arena
                && last.start + last.len == chunk.start
            {
                last.len += chunk.len;
            } else {
                self.chunks.push(chunk);
            }
        }

        // The kernel cuts the message every `segment_len` bytes, so only its last datagram may be shorter.
        debug_assert!(self.count == 0 || self.has_room(len));
        self.total_len += len;
        self.count += 1;
    }

    /// Probes the peer's GRO port if that is due.
    fn renew_lease(&self, context: &mut TransmitContext<'_>) {
        let Some(vni) = self.encrypted else {
            return;
        };
        let burst = Burst {
            vni,
            datagrams: self.count,
            datagram_len: self.segment_len,
        };
        let Some((probes, len)) = context.leases.handle_burst(context.now, self.vtep, burst) else {
            return;
        };

        for probe in probes {
            let payload = probe.emit(context.seal.session(), len);
            context
                .underlay
                .send_probe(self.socket, self.vtep, probe.target, &payload);
        }
    }

    /// The length of the segments, if the kernel has to segment the message.
    fn udp_segment(&self) -> Option<u16> {
        if self.count <= 1 {
            return None;
        }
        u16::try_from(self.segment_len).ok()
    }

    fn slices<'b>(&'b self, arena: &'b [u8], storage: &'b [u8]) -> impl Iterator<Item = &'b [u8]> {
        self.chunks.iter().map(move |chunk| {
            let bytes = if chunk.in_arena { arena } else { storage };
            &bytes[chunk.start..chunk.start + chunk.len]
        })
    }

    /// Handles a message that the kernel rejected. If the kernel cannot segment it (the datagrams
    /// are longer than the path MTU, or the network card does not compute checksums), the datagrams
    /// are sent one by one.
    fn handle_error(
        &self,
        errno: Errno,
        socket: BorrowedFd<'_>,
        arena: &[u8],
        storage: &[u8],
        stats: &mut SocketStats,
    ) {
        // Retrying only helps if the error can have been caused by GSO.
        if self.count == 1 || !matches!(errno, Errno::EMSGSIZE | Errno::EINVAL | Errno::EIO) {
            stats.send_errors += self.count as u64;
            return;
        }

        let bytes: Vec<u8> = self.slices(arena, storage).flatten().copied().collect();
        let mut batch = SendBatch::default();
        let mut sent = 0;
        for datagram in bytes.chunks(self.segment_len.max(1)) {
            let slices = std::iter::once(datagram);
            let message = OutgoingMessage {
                to: self.to,
                segment_len: None,
                ecn: self.ecn,
                slices,
            };
            match batch.send(socket, std::iter::once(message)) {
                Ok(_) => sent += 1,
                Err(_) => stats.send_errors += 1,
            }
        }

        stats.segmented_in_userspace += 1;
        stats.sent_messages += sent;
        stats.sent_datagrams += sent;
    }
}

fn errno_of(error: &std::io::Error) -> Errno {
    Errno::from_raw(error.raw_os_error().unwrap_or(0))
}

/// The maximum length of headers and copied payloads in one batch, in bytes.
const ARENA_LEN: usize = 256 << 10;
/// The maximum number of messages in one batch.
const MAX_MESSAGES: usize = 64;
/// The smallest `UDP_MAX_SEGMENTS` among kernel versions.
const MAX_SEGMENTS: usize = 64;
/// The maximum message length: 65,535 bytes minus the IPv6 and UDP headers.
const MAX_MESSAGE_LEN: usize = 65_487;
/// Up to this length, copying a payload is cheaper than an extra iovec.
const MAX_COPIED_LEN: usize = 512;
/// How long to wait for room in a socket before datagrams are dropped.
const QUEUE_FULL_TIMEOUT_MILLIS: u8 = 1;

#[cfg(test)]
mod tests {
    use std::os::fd::AsFd;

    use super::*;

    #[test]
    fn datagrams_that_fail_one_by_one_do_not_count_as_sent() {
        let to: std::net::SocketAddr = "192.0.2.1:4789".parse().unwrap();
        let all = Chunk {
            in_arena: true,
            start: 0,
            len: 20,
        };
        let message = Message {
            segment_len: 10,
            total_len: 20,
            count: 2,
            chunks: vec![all],
            ..Message::new(to.into(), to.ip())
        };

        let not_a_socket = std::fs::File::open("/dev/null").unwrap();
        let mut stats = SocketStats::default();
        message.handle_error(Errno::EIO, not_a_socket.as_fd(), &[0; 20], &[], &mut stats);
        assert_eq!((stats.send_errors, stats.sent_datagrams), (2, 0));
    }
}
