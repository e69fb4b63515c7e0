#![expect(
    clippy::indexing_slicing,
    reason = "the buffers are allocated in `new` and never resized"
)]

use std::io;
use std::net::IpAddr;
use std::ops::Range;
use std::os::fd::{AsRawFd, BorrowedFd};

use memmap2::{Advice, MmapMut};
use nix::errno::Errno;
use nix::libc;
use overlay_core::wire::Ecn;

use super::message::{Control, RawSocketAddr};

/// Buffers for a batch of messages or frames, next to each other in one allocation.
///
/// They are mapped rather than taken from the heap, so only the pages that a packet has touched take memory,
/// and dropping the batch returns those to the kernel.
pub(in super::super) struct ReceiveBatch {
    /// The buffers begin at `offset`.
    memory: MmapMut,
    offset: usize,
    buffer_len: usize,
    received: Vec<Received>,
    headers: Vec<libc::mmsghdr>,
    iovecs: Vec<libc::iovec>,
    senders: Vec<RawSocketAddr>,
    controls: Vec<Control>,
}

// SAFETY: the raw pointers are set anew for each system call, and are not used after it.
unsafe impl Send for ReceiveBatch {}

/// Describes what was received into one buffer.
#[derive(Clone, Copy, Debug, Default)]
pub(in super::super) struct Received {
    /// The start of the buffer in the storage.
    pub(in super::super) start: usize,
    /// The number of received bytes.
    pub(in super::super) len: usize,
    /// The address of the sender.
    pub(in super::super) from: Option<IpAddr>,
    /// The destination port, if the socket asks for it.
    pub(in super::super) to_port: Option<u16>,
    /// The length of each datagram but the last, if the kernel has coalesced several.
    pub(in super::super) segment_len: Option<u16>,
    /// The ECN field of the outer IP header.
    pub(in super::super) ecn: Ecn,
    /// Whether the buffer was too small.
    pub(in super::super) truncated: bool,
    /// Whether the kernel has removed a VLAN tag.
    pub(in super::super) vlan_tagged: bool,
}

impl ReceiveBatch {
    pub(in super::super) fn new(capacity: usize, buffer_len: usize) -> Self {
        let len = capacity * buffer_len;
        // One extra huge page leaves room to align the start.
        let memory =
            MmapMut::map_anon(len.max(HUGE_PAGE_LEN) + HUGE_PAGE_LEN).expect("out of memory");
        let offset = memory.as_ptr().addr().wrapping_neg() % HUGE_PAGE_LEN;
        let _ = memory.advise(Advice::NoHugePage); // fails if the kernel has none

        Self {
            memory,
            offset,
            buffer_len,
            received: vec![Received::default(); capacity],
            headers: Vec::with_capacity(capacity),
            iovecs: Vec::with_capacity(capacity),
            senders: vec![RawSocketAddr::EMPTY; capacity],
            controls: vec![Control::EMPTY; capacity],
        }
    }

    /// Makes the first 2 MiB one huge page if possible. Copies get faster, but the first takes all of that memory.
    pub(in super::super) fn use_huge_page(&self) {
        let _ = self
            .memory
            .advise_range(Advice::HugePage, self.offset, HUGE_PAGE_LEN);
    }

    /// The memory of all buffers.
    pub(in super::super) fn storage(&self) -> &[u8] {
        &self.memory[self.offset..]
    }

    /// The memory of all buffers.
    pub(in super::super) fn storage_mut(&mut self) -> &mut [u8] {
        &mut self.memory[self.offset..]
    }

    /// A message of the last batch.
    pub(in super::super) fn get(&self, index: usize) -> Received {
        self.received[index]
    }

    /// The number of buffers.
    pub(in super::super) const fn capacity(&self) -> usize {
        self.received.len()
    }

    /// Receives up to `max_messages` messages without blocking. Returns their number, which may be
    /// 0.
    pub(in super::super) fn receive(
        &mut self,
        fd: BorrowedFd<'_>,
        max_messages: usize,
    ) -> io::Result<usize> {
        // The headers are rebuilt for every call, because the kernel overwrites their length fields.
        self.headers.clear();
        self.iovecs.clear();

        assert!(self.capacity() * self.buffer_len <= self.storage().len());
        let storage = self.storage_mut().as_mut_ptr();
        for index in 0..max_messages.min(self.received.len()) {
            // SAFETY: `storage` has `received.len()` buffers of `buffer_len` bytes, and `index` is
            // less than their number.
            let buffer = unsafe { storage.add(index * self.buffer_len) };
            self.iovecs.push(libc::iovec {
                iov_base: buffer.cast(),
                iov_len: self.buffer_len,
            });
        }

        for ((iovec, sender), control) in self
            .iovecs
            .iter_mut()
            .zip(&mut self.senders)
            .zip(&mut self.controls)
        {
            // SAFETY: all zeros is a valid `msghdr`: null pointers with lengths of zero.
            let mut header: libc::msghdr = unsafe { std::mem::zeroed() };
            header.msg_name = sender.bytes.as_mut_ptr().cast();
            header.msg_namelen = RawSocketAddr::MAX_LEN;
            header.msg_iov = iovec;
            header.msg_iovlen = 1;
            header.msg_control = control.bytes.as_mut_ptr().cast();
            header.msg_controllen = Control::LEN as _;
            self.headers.push(libc::mmsghdr {
                msg_hdr: header,
                msg_len: 0,
            });
        }

        let count = u32::try_from(self.headers.len()).unwrap_or(u32::MAX);
        let headers = self.headers.as_mut_ptr();
        let timeout = std::ptr::null_mut();
        let flags = libc::MSG_DONTWAIT as _;
        // SAFETY: `headers` points to `count` headers. They point to addresses, control messages
        // and buffers in `self`, each with its own length. Nothing else accesses them during the
        // call.
        let result = unsafe { libc::recvmmsg(fd.as_raw_fd(), headers, count, flags, timeout) };
        let received = match Errno::result(result) {
            Ok(received) => usize::try_from(received).unwrap_or(0),
            Err(Errno::EAGAIN | Errno::EINTR) => 0,
            Err(errno) => return Err(errno.into()),
        };

        self.parse_headers(received);
        Ok(received)
    }

    /// Fills `received` from the first `count` headers.
    fn parse_headers(&mut self, count: usize) {
        let messages = self
            .headers
            .iter()
            .zip(&mut self.senders)
            .zip(&self.controls)
            .zip(&mut self.received);
        for (index, (((header, sender), control), received)) in messages.take(count).enumerate() {
            sender.len = header.msg_hdr.msg_namelen;
            let control_len = header.msg_hdr.msg_controllen as usize;
            let len = usize::try_from(header.msg_len).unwrap_or(0);

            // The kernel reports the GRO segment size as an `int`.
            let segment_len = control
                .find(control_len, libc::SOL_UDP, libc::UDP_GRO)
                .and_then(<[u8]>::first_chunk)
                .and_then(|len| u16::try_from(i32::from_ne_bytes(*len)).ok());

            // `tp_status` is the first field of `struct tpacket_auxdata`.
            let status = control
                .find(control_len, libc::SOL_PACKET, libc::PACKET_AUXDATA)
                .and_then(<[u8]>::first_chunk)
                .map_or(0, |status| u32::from_ne_bytes(*status));

            *received = Received {
                start: index * self.buffer_len,
                len: len.min(self.buffer_len),
                from: sender.ip(),
                to_port: control.destination_port(control_len),
                segment_len,
                ecn: control.ecn(control_len),
                truncated: header.msg_hdr.msg_flags & libc::MSG_TRUNC != 0,
                vlan_tagged: status & libc::TP_STATUS_VLAN_VALID != 0,
            };
        }
    }
}

impl Received {
    /// The received bytes in the storage.
    pub(in super::super) const fn range(&self) -> Range<usize> {
        self.start..self.start + self.len
    }
}

const HUGE_PAGE_LEN: usize = 2 << 20;
