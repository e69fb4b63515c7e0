//! The traffic of `swarm-bench dataplane`. One thread plays both the client and the server.
//!
//! The kernel carries a packet across veth pairs within the sender's system call, so this thread's
//! CPU time includes the whole path and no wake-ups. The loops do little else than system calls,
//! which keeps even a debug build useful for comparing paths in the kernel.

use std::io::{self, IoSlice, IoSliceMut, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::socket::{MsgFlags, MultiHeaders, recvmmsg, sendmmsg};
use socket2::{Domain, SockAddr, Socket, Type};

use crate::load::use_reno;
use crate::testbed::{PORT, Testbed};

/// Sends and receives a small amount of traffic. Returns the number of bytes, datagrams, round trips
/// or connections that were completed.
pub(crate) type Step = Box<dyn FnMut() -> io::Result<usize>>;

/// A server's socket, and how the client reaches it.
pub(crate) struct Server {
    socket: Socket,
    address: SockAddr,
    timeout: Duration,
}

/// Both ends of a TCP connection.
pub(crate) struct Connection {
    pub(crate) client: Socket,
    pub(crate) server: Socket,
}

impl Server {
    /// Opens the server's socket, and leaves this thread in the client's namespace.
    pub(crate) fn bind(testbed: &Testbed, kind: Type, timeout: Duration) -> io::Result<Self> {
        testbed.server.enter()?;
        let socket = open(kind, timeout)?;
        socket.set_reuse_address(true)?;
        socket.bind(&SocketAddr::from((Ipv4Addr::UNSPECIFIED, PORT)).into())?;
        if kind == Type::STREAM {
            socket.listen(16)?;
        }

        testbed.client.enter()?;
        Ok(Self {
            socket,
            address: SocketAddr::from((testbed.server_addr, PORT)).into(),
            timeout,
        })
    }

    /// One TCP stream from the client to the server.
    pub(crate) fn stream(self) -> io::Result<Step> {
        let mut connection = self.connect()?;
        connection.client.set_nonblocking(true)?;
        connection.server.set_nonblocking(true)?;

        // Discard unsent data at the end, or it would be sent during the next measurement.
        connection.client.set_linger(Some(Duration::ZERO))?;

        let mut block = vec![0x5a; BLOCK_LEN];
        Ok(Box::new(move || connection.transfer(&mut block)))
    }

    /// Batches of small UDP datagrams. Only those that arrive are counted.
    pub(crate) fn datagrams(self) -> io::Result<Step> {
        let client = open(Type::DGRAM, self.timeout)?;
        client.connect(&self.address)?;

        let datagrams = [[IoSlice::new(&MESSAGE)]; BATCH_SIZE];
        let mut headers = MultiHeaders::<()>::preallocate(BATCH_SIZE, None);
        Ok(Box::new(move || {
            let flags = MsgFlags::empty();
            let addresses = [None; BATCH_SIZE];
            sendmmsg(
                client.as_raw_fd(),
                &mut headers,
                &datagrams,
                addresses,
                [],
                flags,
            )?;

            let mut buffers = [MESSAGE; BATCH_SIZE];
            let mut slices = buffers.each_mut().map(|buffer| [IoSliceMut::new(buffer)]);
            let received = recvmmsg(
                self.socket.as_raw_fd(),
                &mut headers,
                &mut slices,
                flags,
                None,
            )?;
            Ok(received.count())
        }))
    }

    /// Small requests and replies over one TCP connection.
    pub(crate) fn round_trips(self) -> io::Result<Step> {
        let mut connection = self.connect()?;
        Ok(Box::new(move || {
            for _ in 0..BATCH_SIZE {
                connection.round_trip()?;
            }
            Ok(BATCH_SIZE)
        }))
    }

    /// A TCP connection for each request.
    pub(crate) fn connections(self) -> Step {
        Box::new(move || {
            let mut connection = self.connect()?;
            connection.round_trip()?;

            // The server closes first, so that TIME_WAIT does not use up the client's ports.
            drop(connection.server);
            match connection.client.read(&mut [0])? {
                0 => Ok(1),
                _ => Err(io::ErrorKind::InvalidData.into()),
            }
        })
    }

    pub(crate) fn connect(&self) -> io::Result<Connection> {
        let client = open(Type::STREAM, self.timeout)?;
        client.connect(&self.address)?;
        let (server, _) = self.socket.accept()?;
        Ok(Connection { client, server })
    }
}

impl Connection {
    pub(crate) fn round_trip(&mut self) -> io::Result<()> {
        let mut message = MESSAGE;
        self.client.write_all(&message)?;
        self.server.read_exact(&mut message)?;
        self.server.write_all(&message)?;
        self.client.read_exact(&mut message)
    }

    /// Sends at most one block, and returns the number of bytes that have arrived.
    fn transfer(&mut self, block: &mut [u8]) -> io::Result<usize> {
        let sent = zero_if_blocked(self.client.write(block))?;
        let mut received = 0;
        while let len @ 1.. = zero_if_blocked(self.server.read(block))? {
            received += len;
        }

        // Spinning while a program forwards the data would be counted as the path's cost.
        if sent == 0 && received == 0 {
            let mut sockets = [
                PollFd::new(self.client.as_fd(), PollFlags::POLLOUT),
                PollFd::new(self.server.as_fd(), PollFlags::POLLIN),
            ];
            if poll(&mut sockets, STALL_TIMEOUT_MS)? == 0 {
                return Err(Errno::ETIMEDOUT.into());
            }
        }
        Ok(received)
    }
}

/// Accepted connections inherit these options from their listener.
fn open(kind: Type, timeout: Duration) -> io::Result<Socket> {
    let socket = Socket::new(Domain::IPV4, kind, None)?;
    socket.set_read_timeout(Some(timeout))?;
    socket.set_write_timeout(Some(timeout))?;
    if kind == Type::STREAM {
        use_reno(&socket)?;
    }
    Ok(socket)
}

fn zero_if_blocked(result: io::Result<usize>) -> io::Result<usize> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(0),
        result => result,
    }
}

/// Bytes per system call, as in iperf3.
pub(crate) const BLOCK_LEN: usize = 128 * 1024;
const MESSAGE: [u8; 64] = [0x5a; 64];
/// Datagrams or round trips per step.
const BATCH_SIZE: usize = 32;
const STALL_TIMEOUT_MS: u16 = 15_000;
