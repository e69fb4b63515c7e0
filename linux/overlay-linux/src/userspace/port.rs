//! The packet socket of one network, and the packets that are being coalesced for it.

use std::io::{self, IoSlice};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;

use nix::errno::Errno;
use nix::sys::uio::writev;
use overlay_core::offload::{
    BufferRange, Coalescer, Offload, PushOutcome, SegmentKind, VerifiedChecksum,
};

use super::config::TunnelSockets;
use super::device::PacketSocket;
use super::stats::SocketStats;
use crate::keeper::{Kept, SocketKeeper};
use crate::kernel_version;

pub(super) struct Port {
    pub(super) socket: Arc<OwnedFd>,
    _kept: Kept,
    coalescer: Coalescer,
    verify: VerifiedChecksum,
    /// Whether the kernel accepts UDP super-frames (Linux 6.2 and later).
    coalesces_udp: bool,
    /// How many more frames to send before trying BIG TCP again, or `None` if it is unsupported.
    big_tcp_pause: Option<u32>,
    pub(super) stats: SocketStats,
}

impl Port {
    /// Opens the socket, or takes over a kept one. The kernel does not reuse interface indexes, so
    /// a kept socket is still bound to the right interface.
    pub(super) fn open(
        sockets: &TunnelSockets,
        verify: VerifiedChecksum,
        keeper: &SocketKeeper,
    ) -> io::Result<Self> {
        let (socket, kept) = keeper.open(&format!("port {}", sockets.port), || {
            Ok(PacketSocket::open(sockets.port)?.fd)
        })?;
        let has_big_tcp = kernel_version::is_at_least(6, 3);
        Ok(Self::new(socket, kept, verify, has_big_tcp))
    }

    fn new(socket: OwnedFd, kept: Kept, verify: VerifiedChecksum, has_big_tcp: bool) -> Self {
        let mut port = Self {
            socket: Arc::new(socket),
            _kept: kept,
            coalescer: Coalescer::new(verify),
            verify,
            coalesces_udp: true,
            big_tcp_pause: has_big_tcp.then_some(0),
            stats: SocketStats::default(),
        };
        port.reset_coalescer();
        port
    }

    /// Adds the frame at `offset` in `storage` to the coalescer, flushing first if it cannot be merged.
    #[expect(clippy::indexing_slicing, reason = "the frame lies in this storage")]
    pub(super) fn push(&mut self, storage: &[u8], offset: usize, len: usize) {
        let frame = &storage[offset..offset + len];

        let mut outcome = self.coalescer.push(0, offset, frame);
        if matches!(outcome, PushOutcome::FlushFirst) {
            self.flush(storage);
            outcome = self.coalescer.push(0, offset, frame);
        }

        debug_assert_ne!(outcome, PushOutcome::FlushFirst, "it was just flushed");
        if outcome == PushOutcome::BadChecksum {
            self.stats.invalid_frames += 1;
        }
    }

    /// Sends the coalesced frame.
    #[expect(clippy::indexing_slicing, reason = "`push` has checked the ranges")]
    pub(super) fn flush(&mut self, storage: &[u8]) {
        let Some(frame) = self.coalescer.take() else {
            return;
        };

        // Gather the payloads straight from the receive buffers instead of copying them into one frame.
        let header = frame.offload.to_bytes();
        let headers = [header.as_slice(), frame.headers].into_iter();
        let payload = frame
            .payload
            .iter()
            .map(|range| &storage[range.offset..range.offset + range.len]);

        let mut slices = [IoSlice::new(&[]); MAX_SLICES];
        let mut count = 0;
        for (slot, slice) in slices.iter_mut().zip(headers.chain(payload)) {
            *slot = IoSlice::new(slice);
            count += 1;
        }

        debug_assert_eq!(count, 2 + frame.payload.len(), "a segment was left out");
        let written = writev(self.socket.as_fd(), &slices[..count]);

        let header_len = frame.headers.len();
        let len = header_len + frame.payload.iter().map(|range| range.len).sum::<usize>();
        let is_big_tcp = self.big_tcp_pause == Some(0) && len > u16::MAX.into();
        let is_udp = frame
            .offload
            .segmentation
            .is_some_and(|segmentation| segmentation.kind == SegmentKind::Udp);

        // A BIG TCP packet needs contiguous pages, which the kernel may not have, and kernels before 6.2 reject
        // UDP super-frames.
        if written.is_err() && is_big_tcp || written == Err(Errno::EINVAL) && is_udp {
            let payload = frame.payload.to_vec();
            if is_udp {
                self.coalesces_udp = false;
            } else {
                self.big_tcp_pause = Some(BIG_TCP_PAUSE);
            }
            self.send_again(storage, &payload, header_len);
            return;
        }

        self.record_write(written);

        // Count down the pause, and enable BIG TCP again when it is over.
        if let Some(pause @ 1..) = &mut self.big_tcp_pause {
            *pause -= 1;
            if *pause == 0 {
                self.reset_coalescer();
            }
        }
    }

    /// Resends the packets of a rejected frame, after the kind of coalescing that built it was turned off.
    fn send_again(&mut self, storage: &[u8], payload: &[BufferRange], header_len: usize) {
        self.reset_coalescer();

        // In the storage, each payload still follows the headers of its own frame.
        for range in payload {
            self.push(storage, range.offset - header_len, header_len + range.len);
        }

        self.flush(storage);
    }

    /// Replaces the coalescer, which must be empty, after a change of its settings.
    fn reset_coalescer(&mut self) {
        let mut coalescer = Coalescer::new(self.verify);
        if !self.coalesces_udp {
            coalescer = coalescer.without_udp();
        }
        if self.big_tcp_pause == Some(0) {
            coalescer = coalescer.with_big_tcp();
        }

        self.coalescer = coalescer;
    }

    /// Sends one frame without coalescing.
    pub(super) fn write(&mut self, offload: Offload, frame: &[u8]) {
        let header = offload.to_bytes();
        let parts = [IoSlice::new(&header), IoSlice::new(frame)];
        self.record_write(writev(self.socket.as_fd(), &parts));
    }

    const fn record_write(&mut self, written: nix::Result<usize>) {
        match written {
            Ok(_) => {}
            Err(Errno::EAGAIN | Errno::ENOBUFS) => self.stats.queue_full += 1,
            Err(_) => self.stats.send_errors += 1,
        }
    }
}

/// Two headers and the payloads of a coalesced frame.
const MAX_SLICES: usize = 2 + Coalescer::BIG_TCP_MAX_SEGMENTS;
/// How many frames to send without BIG TCP after the kernel rejects such a packet.
const BIG_TCP_PAUSE: u32 = 10_000;

#[cfg(test)]
mod tests {
    use nix::sys::socket::{
        AddressFamily, SockFlag, SockType, setsockopt, socketpair, sockopt::SndBuf,
    };
    use nix::unistd::read;

    use super::*;

    /// A Unix socket refuses datagrams that are longer than its buffer, which is twice the set
    /// value.
    #[test]
    fn a_refused_big_packet_is_sent_in_parts() {
        for (buffer, expected) in [(200_000, &[100_000][..]), (45_000, &[64_000, 36_000])] {
            let (fd, task) = socketpair(
                AddressFamily::Unix,
                SockType::Datagram,
                None,
                SockFlag::SOCK_NONBLOCK,
            )
            .unwrap();
            setsockopt(&fd, SndBuf, &buffer).unwrap();
            let kept = SocketKeeper::default().keep("port", fd.as_fd());
            let mut port = Port::new(fd, kept, VerifiedChecksum::Outer, true);

            let storage: Vec<u8> = (0..100).flat_map(segment).collect();
            for number in 0..100 {
                port.push(&storage, number * 1054, 1054);
            }
            port.flush(&storage);

            let mut frame = vec![0; 200_000];
            let mut payload = Vec::new();
            for len in expected {
                assert_eq!(read(&task, &mut frame), Ok(Offload::LEN + 54 + len));
                payload.extend_from_slice(&frame[Offload::LEN + 54..][..*len]);
            }
            assert!(
                payload
                    .into_iter()
                    .eq((0..100).flat_map(|number| [number; 1000]))
            );
        }
    }

    /// 54 bytes of headers, and 1,000 of payload.
    fn segment(number: u8) -> Vec<u8> {
        let ip = [
            8, 0, 0x45, 0, 4, 16, 0, 0, 0x40, 0, 64, 6, 0x22, 0xe6, 10, 0, 0, 1, 10, 0, 0, 2,
        ];
        let sequence = (u32::from(number) * 1000).to_be_bytes();
        [
            &[2; 12][..],
            &ip,
            &[1; 4],
            &sequence,
            &[0; 4],
            &[0x50, 0x10],
            &[0; 6],
            &[number; 1000],
        ]
        .concat()
    }
}
