//! Sockets that send requests to the kernel and read its replies.

use std::io;
use std::os::fd::{AsFd, AsRawFd};

use netlink_packet_core::{NLM_F_ACK, NLM_F_DUMP, NLM_F_DUMP_INTR};
use netlink_sys::SocketAddr;
use nix::errno::Errno;
use nix::libc;
use nix::sys::socket::{NetlinkAddr, getsockname, setsockopt, sockopt};
use nix::sys::time::{TimeVal, TimeValLike};
use rustix::buffer::spare_capacity;
use rustix::net::{RecvFlags, recv};

use super::fields::Malformed;
use super::message::{ErrorReply, Message, NLMSG_DONE, NLMSG_ERROR, messages, put_request};
use crate::socket_option::set_int_option;

/// A socket for requests. It belongs to the network namespace of the thread that opened it.
#[derive(Debug)]
pub(crate) struct Socket {
    socket: netlink_sys::Socket,
    sequence: u32,
    /// How many more bytes of dumps may be read.
    allowance: usize,
}

/// Why a request failed.
#[derive(Debug)]
pub(crate) enum RequestError {
    Io(io::Error),
    /// The kernel rejected it. `reason` is the kernel's own explanation, often empty.
    Rejected {
        errno: Errno,
        reason: String,
    },
    /// The objects changed during the dump, so some may be missing or duplicated.
    Interrupted,
    /// The dump exceeds [the limit](Socket::limit_lists). The rest is left unread, so the kernel rejects
    /// further dumps on this socket.
    TooMany,
    /// A message of the reply could not be read, so the others may not be all there is.
    Malformed,
}

impl Socket {
    /// Opens a socket of a netlink protocol, such as `NETLINK_ROUTE`.
    pub(crate) fn open(protocol: i32) -> io::Result<Self> {
        let socket = netlink_sys::Socket::new(protocol)?;

        // Port id 0 is the kernel. Connecting also gives the socket a port id of its own.
        socket.connect(&SocketAddr::new(0, 0))?;

        // Ask for errors that carry an explanation and do not echo the whole request.
        let _ = socket.set_cap_ack(true);
        let _ = socket.set_ext_ack(true);

        setsockopt(
            &socket.as_fd(),
            sockopt::ReceiveTimeout,
            &TimeVal::seconds(REPLY_TIMEOUT_SECONDS),
        )?;

        Ok(Self {
            socket,
            sequence: 0,
            allowance: usize::MAX,
        })
    }

    /// The id by which notifications name this socket as the cause of a change.
    pub(crate) fn port(&self) -> io::Result<u32> {
        Ok(getsockname::<NetlinkAddr>(self.socket.as_raw_fd())?.pid())
    }

    /// Lets the dumps from now on have about `len` bytes together. A workload decides how long the lists of
    /// its namespace are, so this bounds both our memory and our time.
    pub(crate) const fn limit_lists(&mut self, len: usize) {
        self.allowance = len;
    }

    /// Makes the kernel apply the filters in the requests for dumps, which it otherwise ignores.
    pub(crate) fn set_strict(&self, is_strict: bool) -> io::Result<()> {
        let option = libc::NETLINK_GET_STRICT_CHK;
        set_int_option(
            self.socket.as_fd(),
            libc::SOL_NETLINK,
            option,
            is_strict.into(),
        )
    }

    /// Sends a request and passes the messages of the reply, if there are any, to `each`.
    pub(crate) fn request(
        &mut self,
        kind: u16,
        flags: u16,
        body: &[&[u8]],
        mut each: impl FnMut(Message<'_>) -> Result<(), Malformed>,
    ) -> Result<(), RequestError> {
        // Without `NLM_F_ACK`, a successful change has no reply, and nothing would mark the end of the exchange.
        self.exchange(kind, flags | NLM_F_ACK, body, &mut each)
    }

    /// Runs a dump and passes every message to `each`, also after one that it could not read.
    pub(crate) fn list(
        &mut self,
        kind: u16,
        body: &[&[u8]],
        mut each: impl FnMut(Message<'_>) -> Result<(), Malformed>,
    ) -> Result<(), RequestError> {
        self.exchange(kind, NLM_F_DUMP, body, &mut each)
    }

    /// Sends a request and reads the whole reply. It succeeds only if `each` has understood every message
    /// and the kernel has sent them all, so that an object which the caller has not seen does not exist.
    fn exchange(
        &mut self,
        kind: u16,
        flags: u16,
        body: &[&[u8]],
        each: &mut dyn FnMut(Message<'_>) -> Result<(), Malformed>,
    ) -> Result<(), RequestError> {
        let sequence = self.next_sequence();
        let mut bytes = Vec::new();
        put_request(&mut bytes, kind, flags, sequence, body).ok_or(io::ErrorKind::InvalidInput)?;
        self.send(&bytes)?;

        // Keep reading a spoilt dump to its end, because the kernel rejects a new one until then.
        let mut is_interrupted = false;
        let mut is_malformed = false;
        let mut datagram = Vec::new();
        loop {
            self.receive(&mut datagram, 0)?;

            // Short lists count too, because a workload can make us ask for thousands of them.
            if flags == NLM_F_DUMP {
                let cost = datagram.len().max(MIN_DATAGRAM_COST);
                self.allowance = self
                    .allowance
                    .checked_sub(cost)
                    .ok_or(RequestError::TooMany)?;
            }

            for message in messages(&datagram) {
                let Ok(message) = message else {
                    is_malformed = true;
                    break;
                };

                // Other sequence numbers are leftovers from requests whose replies were not read
                // completely.
                if message.sequence != sequence {
                    continue;
                }

                is_interrupted |= message.flags & NLM_F_DUMP_INTR != 0;
                if !matches!(message.kind, NLMSG_DONE | NLMSG_ERROR) {
                    is_malformed |= each(message).is_err();
                    continue;
                }

                // The end of a dump has an error code too, which is set if the kernel gave up halfway.
                let ErrorReply { errno, reason } = ErrorReply::parse(message).ok_or(Malformed)?;
                return match errno {
                    Some(errno) => Err(RequestError::Rejected { errno, reason }),
                    None if is_malformed => Err(RequestError::Malformed),
                    None if is_interrupted => Err(RequestError::Interrupted),
                    None => Ok(()),
                };
            }
        }
    }

    pub(crate) const fn next_sequence(&mut self) -> u32 {
        self.sequence = self.sequence.wrapping_add(1);
        self.sequence
    }

    pub(crate) fn send(&self, bytes: &[u8]) -> io::Result<()> {
        self.socket.send(bytes, 0)?;
        Ok(())
    }

    /// Reads the next datagram into `datagram`. With `MSG_DONTWAIT`, returns `false` if none is
    /// waiting.
    pub(crate) fn receive(&self, datagram: &mut Vec<u8>, flags: i32) -> io::Result<bool> {
        datagram.clear();
        datagram.reserve(MAX_DATAGRAM_LEN);

        // `netlink_sys` reads only into initialised memory, which would mean zeroing the whole buffer each time.
        let flags = RecvFlags::from_bits_retain(flags.cast_unsigned());
        loop {
            match recv(&self.socket, spare_capacity(datagram), flags).map_err(io::Error::from) {
                Ok(_) => return Ok(true),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}

                // On a blocking read, `WouldBlock` means that the receive timeout has expired, which is an error.
                Err(error) if error.kind() == io::ErrorKind::WouldBlock && !flags.is_empty() => {
                    return Ok(false);
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Drains an unfinished reply, because the kernel rejects a new dump while one is in progress.
    pub(crate) fn discard_replies(&self) -> io::Result<()> {
        let mut datagram = Vec::new();
        while self.receive(&mut datagram, libc::MSG_DONTWAIT)? {}
        Ok(())
    }

    /// Makes room for replies of `len` bytes; without privilege `net.core.rmem_max` is the limit.
    pub(crate) fn set_receive_buffer(&self, len: usize) -> io::Result<()> {
        let fd = self.socket.as_fd();
        if setsockopt(&fd, sockopt::RcvBufForce, &len).is_err() {
            setsockopt(&fd, sockopt::RcvBuf, &len)?;
        }
        Ok(())
    }

    /// Makes room for one request of `len` bytes; without privilege `net.core.wmem_max` is the
    /// limit.
    pub(crate) fn set_send_buffer(&self, len: usize) -> io::Result<()> {
        let fd = self.socket.as_fd();
        if setsockopt(&fd, sockopt::SndBufForce, &len).is_err() {
            setsockopt(&fd, sockopt::SndBuf, &len)?;
        }
        Ok(())
    }
}

impl From<io::Error> for RequestError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

impl From<Malformed> for RequestError {
    fn from(_: Malformed) -> Self {
        Self::Malformed
    }
}

impl From<io::ErrorKind> for RequestError {
    fn from(kind: io::ErrorKind) -> Self {
        Self::Io(kind.into())
    }
}

impl From<RequestError> for io::Error {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::Io(error) => error,
            RequestError::Rejected { errno, .. } => errno.into(),
            RequestError::Interrupted => io::ErrorKind::Interrupted.into(),
            RequestError::TooMany => io::ErrorKind::QuotaExceeded.into(),
            RequestError::Malformed => io::ErrorKind::InvalidData.into(),
        }
    }
}

/// Formats the kernel's explanation, if there is one, as a suffix for an error message.
pub(crate) fn explanation(reason: &str) -> String {
    if reason.is_empty() {
        String::new()
    } else {
        format!(": {reason}")
    }
}

const REPLY_TIMEOUT_SECONDS: i64 = 5;
/// The kernel sends dumps in datagrams of up to 32 KiB, unless one message is longer. A link can have 64 KiB of
/// alternative names.
const MAX_DATAGRAM_LEN: usize = 96 * 1024;
/// Reading this many bytes takes about as long as the system calls for a datagram.
const MIN_DATAGRAM_COST: usize = 512;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_unreadable_message_fails_a_dump_and_leaves_the_socket_usable() {
        let mut socket = Socket::open(libc::NETLINK_ROUTE).unwrap();
        let mut list = |outcome| socket.list(libc::RTM_GETLINK, &[&[0; 16]], |_| outcome);

        assert!(matches!(list(Err(Malformed)), Err(RequestError::Malformed)));
        assert!(matches!(
            list(Ok(())),
            Ok(()) | Err(RequestError::Interrupted)
        ));
    }

    #[test]
    fn a_dump_that_ends_with_an_error_is_not_an_empty_list() {
        let mut socket = Socket::open(libc::NETLINK_ROUTE).unwrap();
        socket.set_strict(true).unwrap();

        // The kernel notices only after it has started the dump that a request for links must not have an index.
        let mut header = [0; 16];
        header[4] = 1;
        let listed = socket.list(libc::RTM_GETLINK, &[&header], |_| Ok(()));
        assert!(matches!(listed, Err(RequestError::Rejected { .. })));
    }
}
