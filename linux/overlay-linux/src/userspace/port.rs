//! The device of one task.

use std::cell::Cell;
use std::io::{self, IoSlice};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::rc::Rc;
use std::thread;

use nix::errno::Errno;
use nix::sys::uio::writev;
use overlay_core::offload::{
    BufferRange, Coalescer, Offload, PushOutcome, SegmentKind, VerifiedChecksum,
};

use super::device::PacketSocket;
use super::stats::PortStats;
use super::sys::{self, ReceiveBatch};

/// The device of a port, and the packets that are being coalesced for it.
pub(super) struct Port {
    fd: OwnedFd,
    /// The interface that the packet socket is bound to.
    interface_index: u32,
    coalescer: Coalescer,
    verify: VerifiedChecksum,
    /// Whether the kernel accepts UDP super-frames (Linux 6.2 and later).
    coalesces_udp: bool,
    /// How many more frames to send before trying BIG TCP again, or `None` if it is unsupported.
    big_tcp_pause: Option<u32>,
    /// Whether all frames of the last batch were large, in which case the next batch is limited to `LARGE_FRAME_BATCH`.
    receives_large_frames: bool,
    /// Whether the last attempt to use the interface found it down.
    is_down: bool,
    /// Shared with the event loop, and set when an error suggests that the device is down or deleted.
    needs_check: Rc<Cell<bool>>,
    pub(super) stats: PortStats,
}

impl Port {
    pub(super) fn new(
        device: PacketSocket,
        verify: VerifiedChecksum,
        needs_check: Rc<Cell<bool>>,
    ) -> Self {
        let mut port = Self {
            fd: device.fd,
            interface_index: device.interface_index,
            coalescer: Coalescer::new(verify),
            verify,
            coalesces_udp: true,
            big_tcp_pause: device.big_tcp.then_some(0),
            receives_large_frames: false,
            is_down: false,
            needs_check,
            stats: PortStats::default(),
        };
        port.reset_coalescer();
        port
    }

    /// Closes the device. Closing a packet socket blocks for an RCU grace period, so that is done
    /// on another thread while forwarding continues.
    pub(super) fn close(self) {
        let fd = self.fd;

        // If spawning fails, dropping the closure closes the socket on this thread.
        let thread = thread::Builder::new().name("close-port".to_owned());
        let _ = thread.spawn(move || drop(fd));
    }

    pub(super) fn fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }

    /// Reads a batch of frames, each with an [`Offload`] header. Returns their number.
    pub(super) fn receive(&mut self, frames: &mut ReceiveBatch) -> usize {
        let fd = self.fd.as_fd();
        let max_frames = if self.receives_large_frames {
            LARGE_FRAME_BATCH
        } else {
            frames.capacity()
        };

        match frames.receive(fd, max_frames) {
            Ok(0) => 0,
            Ok(count) => {
                self.is_down = false;
                self.receives_large_frames = (0..count)
                    .map(|index| frames.get(index))
                    .all(|frame| frame.len > LARGE_FRAME_LEN);
                count
            }
            Err(error) => {
                self.record_error(errno_of(&error));
                0
            }
        }
    }

    /// Adds the frame at `offset` in `storage` to the coalescer, flushing first if it cannot be merged.
    pub(super) fn push(
        &mut self,
        storage: &[u8],
        offset: usize,
        len: usize,
        verify: VerifiedChecksum,
    ) {
        let Some(frame) = storage.get(offset..offset + len) else {
            debug_assert!(false, "the frame lies beyond its storage");
            self.stats.errors += 1;
            return;
        };

        // The verification mode is fixed per coalescer, but differs between encrypted and plain datagrams.
        if verify != self.verify {
            self.flush(storage);
            self.verify = verify;
            self.reset_coalescer();
        }

        let mut outcome = self.coalescer.push(0, offset, frame);
        if matches!(outcome, PushOutcome::FlushFirst) {
            self.flush(storage);
            outcome = self.coalescer.push(0, offset, frame);
        }

        debug_assert_ne!(outcome, PushOutcome::FlushFirst, "it was just flushed");
        if outcome == PushOutcome::BadChecksum {
            self.stats.bad_checksums += 1;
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
        let written = writev(self.fd.as_fd(), &slices[..count]);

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

        let packets = frame.payload.len();
        self.record_write(written, packets);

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
            self.push(
                storage,
                range.offset - header_len,
                header_len + range.len,
                self.verify,
            );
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
        let written = writev(
            self.fd.as_fd(),
            &[IoSlice::new(&header), IoSlice::new(frame)],
        );
        self.record_write(written, 1);
    }

    /// The number of frames that the kernel dropped because the receive buffer was full.
    pub(super) fn kernel_drops(&self) -> u64 {
        sys::drops(self.fd.as_fd()).unwrap_or(0)
    }

    fn record_write(&mut self, written: nix::Result<usize>, packets: usize) {
        match written {
            Ok(len) => {
                self.is_down = false;
                self.stats.sent_frames += 1;
                self.stats.sent_packets += packets as u64;
                self.stats.sent_bytes += len.saturating_sub(Offload::LEN) as u64;
            }
            Err(Errno::EAGAIN | Errno::ENOBUFS) => self.stats.queue_full += 1,
            Err(errno) => self.record_error(errno),
        }
    }

    fn record_error(&mut self, errno: Errno) {
        self.stats.errors += 1;
        self.stats.last_error = Some(errno);

        // A packet socket cannot tell whether its interface is down or deleted; `check` finds out.
        if matches!(errno, Errno::ENETDOWN | Errno::ENXIO | Errno::ENODEV) {
            self.is_down = true;
            self.needs_check.set(true);
        }
    }

    pub(super) const fn is_down(&self) -> bool {
        self.is_down
    }

    /// Checks whether an interface that is down was deleted.
    pub(super) fn check(&mut self) {
        if self.is_down {
            self.stats.device_removed = !sys::interface_exists(self.fd(), self.interface_index);
        }
    }
}

fn errno_of(error: &io::Error) -> Errno {
    Errno::from_raw(error.raw_os_error().unwrap_or(0))
}

/// Longer frames are read in smaller batches.
const LARGE_FRAME_LEN: usize = 16 << 10;
/// So many large frames still fit in the CPU cache.
const LARGE_FRAME_BATCH: usize = 8;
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
            let device = PacketSocket {
                fd,
                interface_index: 1,
                big_tcp: true,
            };
            let mut port = Port::new(device, VerifiedChecksum::Outer, Rc::default());

            let storage: Vec<u8> = (0..100).flat_map(segment).collect();
            for number in 0..100 {
                port.push(&storage, number * 1054, 1054, VerifiedChecksum::Outer);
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
