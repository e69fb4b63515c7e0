//! Stores descriptors in the receive queue of a Unix socket (`SCM_RIGHTS`). They stay open as long
//! as some process holds that socket, even a process that is unaware of them.
//!
//! Each message carries up to [`BATCH_LEN`] descriptors and one `ID NAME` line per descriptor.
//! Messages are read with `MSG_PEEK` and removed only after their replacements are queued, so a
//! crash may duplicate an entry but never loses one.

use std::collections::BTreeSet;
use std::io::{self, IoSlice};
use std::mem::{offset_of, size_of, zeroed};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};

use nix::errno::Errno;
use nix::libc;
use nix::sys::socket::{
    AddressFamily, ControlMessage, MsgFlags, SockFlag, SockType, recv, sendmsg, socketpair,
};

use crate::socket_option::{set_int_option, set_send_buffer};

/// A queue that only this process changes.
#[derive(Debug)]
pub(super) struct Queue {
    receiver: OwnedFd,
    sender: OwnedFd,
    messages: usize,
}

#[derive(Debug)]
pub(super) struct Entry {
    pub(super) id: u64,
    pub(super) name: String,
    pub(super) fd: OwnedFd,
}

impl Queue {
    pub(super) fn new() -> io::Result<Self> {
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let (receiver, sender) = socketpair(AddressFamily::Unix, SockType::SeqPacket, None, flags)?;
        set_send_buffer(sender.as_fd(), BUFFER_LEN)?;

        Ok(Self {
            receiver,
            sender,
            messages: 0,
        })
    }

    pub(super) fn push(&mut self, id: u64, name: &str, fd: BorrowedFd<'_>) -> io::Result<()> {
        if name.len() > MAX_NAME_LEN || name.contains('\n') {
            let message = format!("{name:?} is not one line of at most {MAX_NAME_LEN} bytes");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
        }

        self.send(&line(id, name), &[fd.as_raw_fd()])
    }

    fn append(&mut self, entries: &[Entry]) -> io::Result<()> {
        for batch in entries.chunks(BATCH_LEN) {
            let text: String = batch
                .iter()
                .map(|socket| line(socket.id, &socket.name))
                .collect();
            let fds: Vec<RawFd> = batch.iter().map(|socket| socket.fd.as_raw_fd()).collect();
            self.send(&text, &fds)?;
        }
        Ok(())
    }

    /// Removes every entry whose id is not in `ids`.
    ///
    /// The queue is rewritten one batch at a time. Copying all of it first would double the number
    /// of queued descriptors, which count against an unprivileged user's open-file limit.
    pub(super) fn retain(&mut self, ids: &BTreeSet<u64>) -> io::Result<()> {
        let mut missing = ids.clone();
        let mut batch = Vec::new();
        let mut read_messages = 0;

        // Replacements are appended behind the existing messages, so read exactly as many as there
        // are now. Taking each id out of `missing` also drops duplicates.
        rewind(self.as_fd())?;
        for remaining in (0..self.messages).rev() {
            let entries = peek(self.as_fd())?.unwrap_or_default();
            batch.extend(
                entries
                    .into_iter()
                    .filter(|entry| missing.remove(&entry.id)),
            );
            read_messages += 1;

            if batch.len() >= BATCH_LEN || remaining == 0 {
                self.append(&std::mem::take(&mut batch))?;
                self.discard_first(std::mem::take(&mut read_messages))?;
            }
        }
        Ok(())
    }

    /// Removes messages from the front. The kernel adjusts the [`peek`] offset to stay on the same
    /// message.
    fn discard_first(&mut self, messages: usize) -> io::Result<()> {
        // Receiving without a control buffer makes the kernel close the message's descriptors.
        for _ in 0..messages {
            recv(self.receiver.as_raw_fd(), &mut [0], MsgFlags::empty())?;
            self.messages -= 1;
        }
        Ok(())
    }

    fn send(&mut self, text: &str, fds: &[RawFd]) -> io::Result<()> {
        sendmsg::<()>(
            self.sender.as_raw_fd(),
            &[IoSlice::new(text.as_bytes())],
            &[ControlMessage::ScmRights(fds)],
            MsgFlags::MSG_NOSIGNAL,
            None,
        )
        .map_err(explain_send_error)?;
        self.messages += 1;
        Ok(())
    }
}

/// The socket that keeps the entries open.
impl AsFd for Queue {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.receiver.as_fd()
    }
}

/// Copies a queue's entries, skipping duplicates.
pub(super) fn read_all(queue: BorrowedFd<'_>) -> io::Result<Vec<Entry>> {
    let mut seen = BTreeSet::new();
    let mut entries = Vec::new();

    rewind(queue)?;
    while let Some(message) = peek(queue)? {
        entries.extend(message.into_iter().filter(|entry| seen.insert(entry.id)));
    }
    Ok(entries)
}

/// Without `CAP_SYS_RESOURCE`, the queued descriptors of all of a user's processes count against the
/// sender's `RLIMIT_NOFILE`. The kernel's message for that is "Too many references: cannot splice".
fn explain_send_error(errno: Errno) -> io::Error {
    if errno != Errno::ETOOMANYREFS {
        return errno.into();
    }
    let message = "the kept sockets exceed the limit on open files (RLIMIT_NOFILE)";
    io::Error::new(io::ErrorKind::QuotaExceeded, message)
}

fn line(id: u64, name: &str) -> String {
    format!("{id} {name}\n")
}

/// Makes [`peek`] begin with the first message.
fn rewind(queue: BorrowedFd<'_>) -> io::Result<()> {
    set_int_option(queue, libc::SOL_SOCKET, libc::SO_PEEK_OFF, 0)
}

/// Copies the entries of the next message. `None` after the last one.
#[expect(
    clippy::indexing_slicing,
    reason = "a read returns at most the length of its buffer"
)]
fn peek(queue: BorrowedFd<'_>) -> io::Result<Option<Vec<Entry>>> {
    let mut text = [0; MAX_MESSAGE_LEN];
    let (len, fds) = match peek_message(queue, &mut text) {
        Ok((0, _)) | Err(Errno::EAGAIN) => return Ok(None),
        message => message?,
    };

    let text = String::from_utf8_lossy(&text[..len]);
    let mut entries = Vec::new();
    for (line, fd) in text.lines().zip(fds) {
        if let Some((id, name)) = line.split_once(' ')
            && let Ok(id) = id.parse()
        {
            let name = name.to_owned();
            entries.push(Entry { id, name, fd });
        }
    }
    Ok(Some(entries))
}

/// A control message with descriptors.
#[repr(C)]
struct Rights {
    header: libc::cmsghdr,
    fds: [RawFd; BATCH_LEN],
}

/// Peeks at one message, returning the length of its text and its descriptors. This calls libc
/// directly because `nix` would leak the descriptors of a message that is truncated at the
/// open-file limit.
#[allow(
    clippy::unnecessary_cast,
    clippy::cast_possible_truncation,
    reason = "the types of the lengths depend on the C library"
)]
fn peek_message(queue: BorrowedFd<'_>, text: &mut [u8]) -> nix::Result<(usize, Vec<OwnedFd>)> {
    // SAFETY: both consist of integers and raw pointers, for which zero is valid.
    let (mut rights, mut message): (Rights, libc::msghdr) = unsafe { (zeroed(), zeroed()) };
    let mut buffer = libc::iovec {
        iov_base: text.as_mut_ptr().cast(),
        iov_len: text.len(),
    };
    message.msg_iov = &raw mut buffer;
    message.msg_iovlen = 1;
    message.msg_control = (&raw mut rights).cast();
    message.msg_controllen = size_of::<Rights>() as _;

    let flags = libc::MSG_PEEK | libc::MSG_DONTWAIT | libc::MSG_CMSG_CLOEXEC;
    // SAFETY: `message` points to `text` and `rights`, with their lengths, and both outlive the call.
    let len = Errno::result(unsafe { libc::recvmsg(queue.as_raw_fd(), &raw mut message, flags) })?;

    let mut fds = Vec::new();
    if (rights.header.cmsg_level, rights.header.cmsg_type) == (libc::SOL_SOCKET, libc::SCM_RIGHTS) {
        let fds_len = (rights.header.cmsg_len as usize).saturating_sub(offset_of!(Rights, fds));
        for &fd in rights.fds.iter().take(fds_len / size_of::<RawFd>()) {
            // SAFETY: the kernel has just created this descriptor, so nothing else owns it.
            fds.push(unsafe { OwnedFd::from_raw_fd(fd) });
        }
    }

    // Check this only after taking ownership of the descriptors that did arrive, so that they are
    // closed.
    if message.msg_flags & libc::MSG_CTRUNC != 0 {
        return Err(Errno::EMFILE);
    }
    Ok((len.unsigned_abs(), fds))
}

const BATCH_LEN: usize = 32;
const MAX_NAME_LEN: usize = 100;
/// An id has at most 20 digits.
const MAX_MESSAGE_LEN: usize = BATCH_LEN * (MAX_NAME_LEN + 22);
/// Without privilege, `net.core.wmem_max` is the limit. Its smallest default is enough for about
/// 200 messages.
const BUFFER_LEN: usize = 16 << 20;
