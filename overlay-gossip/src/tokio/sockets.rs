//! UDP and TCP sockets on the same port.

use std::io;
use std::net::{IpAddr, SocketAddr};

use ::tokio::net::{TcpListener, TcpSocket, TcpStream, UdpSocket};
use socket2::{Domain, Protocol, Socket, Type};

/// Binds both sockets. For port 0, it looks for a port that is free for both.
pub(super) async fn bind(addr: SocketAddr) -> io::Result<(UdpSocket, TcpListener)> {
    let mut attempts = 1;
    loop {
        let tcp = bind_tcp(addr)?;
        let udp_addr = SocketAddr::new(addr.ip(), tcp.local_addr()?.port());
        match bind_udp(udp_addr) {
            Ok(udp) => return Ok((udp, tcp)),
            Err(error) if addr.port() != 0 || attempts > MAX_ATTEMPTS => return Err(error),
            Err(_) => attempts += 1,
        }
    }
}

/// Connects from the address of the agent's sockets, so that connections take the same path as
/// datagrams on a host with several addresses.
pub(super) async fn connect(source: IpAddr, to: SocketAddr) -> io::Result<TcpStream> {
    if source.is_unspecified() {
        return TcpStream::connect(to).await;
    }

    let socket = match source {
        IpAddr::V4(_) => TcpSocket::new_v4()?,
        IpAddr::V6(_) => TcpSocket::new_v6()?,
    };
    socket.bind(SocketAddr::new(source, 0))?;
    socket.connect(to).await
}

fn bind_tcp(addr: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(addr), Type::STREAM, Some(Protocol::TCP))?;
    // A restarted node must not wait for its old connections in TIME_WAIT. Windows never does,
    // and there the option would allow binding a port that is in use.
    socket.set_reuse_address(cfg!(unix))?;
    socket.set_nonblocking(true)?;
    socket.bind(&addr.into())?;
    socket.listen(TCP_BACKLOG)?;
    TcpListener::from_std(socket.into())
}

fn bind_udp(addr: SocketAddr) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(addr), Type::DGRAM, Some(Protocol::UDP))?;
    socket.set_nonblocking(true)?;
    // Ask for a large buffer to absorb bursts in big clusters. The kernel may grant less.
    let _ = socket.set_recv_buffer_size(RECEIVE_BUFFER_LEN);
    #[cfg(target_os = "linux")]
    super::receive::enable_gro(&socket);
    socket.bind(&addr.into())?;
    UdpSocket::from_std(socket.into())
}

const MAX_ATTEMPTS: u32 = 16;
/// Large, so that the kernel keeps accepting connections while the process is paused.
const TCP_BACKLOG: i32 = 4096;
const RECEIVE_BUFFER_LEN: usize = 1 << 20;
