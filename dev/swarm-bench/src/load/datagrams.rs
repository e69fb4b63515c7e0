//! UDP packet rate, with datagrams of 64 bytes.
#![expect(clippy::disallowed_types, reason = "a driver: it has its own sockets")]

use std::io::{self, IoSlice, IoSliceMut};
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::os::fd::AsRawFd as _;
use std::thread;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::socket::sockopt::RcvBuf;
use nix::sys::socket::{MsgFlags, MultiHeaders, SockaddrStorage, recvmmsg, sendmmsg, setsockopt};
use swarm_client::clock;

use super::{CONNECT_TIMEOUT, Received, print_ready};

/// Counts the datagrams that arrive within `duration` after the first one.
///
/// # Errors
///
/// A socket operation failed, or no datagram arrived.
pub(super) fn count(at: SocketAddr, duration: Duration) -> io::Result<Received> {
    let socket = UdpSocket::bind(at)?;
    let _ = setsockopt(&socket, RcvBuf, &RECEIVE_BUFFER_LEN); // the kernel may set less
    socket.set_read_timeout(Some(CONNECT_TIMEOUT))?;
    print_ready();
    socket.recv(&mut [0; DATAGRAM_LEN])?;
    // The sender may end shortly before `duration` does.
    socket.set_read_timeout(Some(Duration::from_millis(10)))?;
    let start = clock::now();
    let mut buffers = [[0; DATAGRAM_LEN]; BATCH_SIZE];
    let mut headers = MultiHeaders::<SockaddrStorage>::preallocate(BATCH_SIZE, None);
    let mut received = Received::default();
    while start.elapsed() < duration {
        let mut slices: Vec<_> = buffers
            .iter_mut()
            .map(|buffer| [IoSliceMut::new(buffer)])
            .collect();
        let flags = MsgFlags::MSG_WAITFORONE;
        match recvmmsg(
            socket.as_raw_fd(),
            &mut headers,
            slices.iter_mut(),
            flags,
            None,
        ) {
            Ok(datagrams) => received.count += u64::try_from(datagrams.count()).unwrap_or_default(),
            Err(Errno::EAGAIN | Errno::EINTR) => {}
            Err(errno) => return Err(errno.into()),
        }
    }
    received.seconds = start.elapsed().as_secs_f64();
    Ok(received)
}

/// Sends datagrams for `duration`, without waiting for answers.
///
/// # Errors
///
/// A socket operation failed. A full queue and ICMP errors are ignored.
pub(super) fn flood(to: SocketAddr, duration: Duration) -> io::Result<()> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.connect(to)?;
    let datagram = [0x5a; DATAGRAM_LEN];
    let slices = vec![[IoSlice::new(&datagram)]; BATCH_SIZE];
    let no_addresses = [None::<SockaddrStorage>; BATCH_SIZE];
    let mut headers = MultiHeaders::<SockaddrStorage>::preallocate(BATCH_SIZE, None);
    let start = clock::now();
    while start.elapsed() < duration {
        match sendmmsg(
            socket.as_raw_fd(),
            &mut headers,
            slices.iter(),
            no_addresses,
            [],
            MsgFlags::empty(),
        ) {
            Ok(_) | Err(Errno::EAGAIN | Errno::EINTR | Errno::ECONNREFUSED) => {}
            Err(Errno::ENOBUFS) => thread::sleep(Duration::from_micros(50)),
            Err(errno) => return Err(errno.into()),
        }
    }
    Ok(())
}

const DATAGRAM_LEN: usize = 64;
/// Datagrams per system call.
const BATCH_SIZE: usize = 64;
/// Space for datagrams that arrive while the process does not run.
const RECEIVE_BUFFER_LEN: usize = 4 << 20;
