use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};

use nix::errno::Errno;
use nix::libc;
use overlay_core::wire::Ecn;

use super::message::{Control, RawSocketAddr};

/// A message to send.
pub(in super::super) struct OutgoingMessage<Slices> {
    pub(in super::super) to: RawSocketAddr,
    /// The GSO segment size, or `None` to send a single datagram. The last segment may be shorter.
    pub(in super::super) segment_len: Option<u16>,
    /// The ECN field of the IP header.
    pub(in super::super) ecn: Ecn,
    /// The payload in parts.
    pub(in super::super) slices: Slices,
}

/// Buffers for sending several messages with one system call.
#[derive(Default)]
pub(in super::super) struct SendBatch {
    headers: Vec<libc::mmsghdr>,
    iovecs: Vec<libc::iovec>,
    messages: Vec<PreparedMessage>,
}

// SAFETY: the raw pointers are set anew for each system call, and are not used after it.
unsafe impl Send for SendBatch {}

struct PreparedMessage {
    /// How many consecutive entries of `SendBatch::iovecs` belong to this message.
    slices: usize,
    to: RawSocketAddr,
    control: Control,
    control_len: usize,
}

impl SendBatch {
    /// Sends messages without blocking. Returns how many the kernel accepted: at least one.
    pub(in super::super) fn send<'b, Slices>(
        &mut self,
        fd: BorrowedFd<'_>,
        messages: impl Iterator<Item = OutgoingMessage<Slices>>,
    ) -> io::Result<usize>
    where
        Slices: Iterator<Item = &'b [u8]>,
    {
        self.headers.clear();
        self.iovecs.clear();
        self.messages.clear();

        for message in messages {
            let before = self.iovecs.len();
            self.iovecs.extend(message.slices.map(|slice| libc::iovec {
                iov_base: slice.as_ptr().cast_mut().cast(),
                iov_len: slice.len(),
            }));

            let (control, control_len) =
                Control::outgoing(&message.to, message.segment_len, message.ecn);
            self.messages.push(PreparedMessage {
                slices: self.iovecs.len() - before,
                to: message.to,
                control,
                control_len,
            });
        }

        // Take pointers only now, because the vectors may have been reallocated while growing.
        let mut iovecs = self.iovecs.as_mut_slice();
        for message in &mut self.messages {
            let (own, rest) = std::mem::take(&mut iovecs).split_at_mut(message.slices);
            iovecs = rest;

            // SAFETY: all zeros is a valid `msghdr`: null pointers with lengths of zero.
            let mut header: libc::msghdr = unsafe { std::mem::zeroed() };
            header.msg_name = message.to.bytes.as_mut_ptr().cast();
            header.msg_namelen = message.to.len;
            header.msg_iov = own.as_mut_ptr();
            header.msg_iovlen = own.len() as _;
            if message.control_len > 0 {
                header.msg_control = message.control.bytes.as_mut_ptr().cast();
                header.msg_controllen = message.control_len as _;
            }

            self.headers.push(libc::mmsghdr {
                msg_hdr: header,
                msg_len: 0,
            });
        }

        let count = u32::try_from(self.headers.len()).unwrap_or(u32::MAX);
        let headers = self.headers.as_mut_ptr();
        // SAFETY: `headers` points to `count` headers. They point to addresses and control messages
        // in `self.messages` and to iovecs in `self.iovecs`, and those point to slices that outlive
        // the call ('b). The kernel only reads them.
        let result =
            unsafe { libc::sendmmsg(fd.as_raw_fd(), headers, count, libc::MSG_DONTWAIT as _) };
        let sent = Errno::result(result)?;
        Ok(usize::try_from(sent).unwrap_or(0))
    }
}
