//! Reads datagrams, which Linux may have merged (`UDP_GRO`).
//!
//! Gossip itself gains little from that. But the kernel merges datagrams only if the socket at their
//! port asks for it, so this lets a tunnel share the port and divert its own with a `tproxy` rule.

use std::io;
use std::net::SocketAddr;

use ::tokio::net::UdpSocket;

/// One or more datagrams of one sender, at the start of a buffer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Received {
    pub(super) from: SocketAddr,
    pub(super) len: usize,
    /// The length of each datagram but the last, which may be shorter.
    pub(super) segment_len: usize,
}

/// Lets the kernel merge datagrams. One that cannot delivers them one by one.
#[cfg(target_os = "linux")]
pub(super) fn enable_gro(socket: &socket2::Socket) {
    use nix::sys::socket::{setsockopt, sockopt::UdpGroSegment};

    let _ = setsockopt(socket, UdpGroSegment, &true);
}

/// Reads without waiting.
#[cfg(target_os = "linux")]
pub(super) fn try_receive(socket: &UdpSocket, buf: &mut [u8]) -> io::Result<Received> {
    use std::os::fd::AsRawFd;

    use nix::sys::socket::{ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg};

    socket.try_io(::tokio::io::Interest::READABLE, || {
        let mut parts = [io::IoSliceMut::new(buf)];
        let mut control = nix::cmsg_space!(i32);
        let message = recvmsg::<SockaddrStorage>(
            socket.as_raw_fd(),
            &mut parts,
            Some(&mut control),
            MsgFlags::empty(),
        )?;

        let addr = message.address.ok_or(io::ErrorKind::InvalidData)?;
        let from = match (addr.as_sockaddr_in(), addr.as_sockaddr_in6()) {
            (Some(addr), _) => SocketAddr::from(*addr),
            (None, Some(addr)) => SocketAddr::from(*addr),
            (None, None) => return Err(io::ErrorKind::InvalidData.into()),
        };

        let mut segment_len = message.bytes;
        if let Some(ControlMessageOwned::UdpGroSegments(len)) = message.cmsgs()?.next() {
            segment_len = usize::try_from(len).map_err(|_| io::ErrorKind::InvalidData)?;
        }
        Ok(Received {
            from,
            len: message.bytes,
            segment_len,
        })
    })
}

/// Reads without waiting.
#[cfg(not(target_os = "linux"))]
pub(super) fn try_receive(socket: &UdpSocket, buf: &mut [u8]) -> io::Result<Received> {
    let (len, from) = socket.try_recv_from(buf)?;
    Ok(Received {
        from,
        len,
        segment_len: len,
    })
}
