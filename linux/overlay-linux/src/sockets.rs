//! Lists the sockets on which programs wait for clients.
//!
//! It uses `sock_diag`, which visits only the listening TCP sockets. Reading `/proc/net/tcp` takes
//! milliseconds, because it walks the table of all connections of the host.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
};

use nix::libc;

use crate::netlink::Socket;

/// The local addresses of the listening TCP sockets in the calling thread's namespace.
///
/// # Errors
/// `NotFound` if the kernel lacks the module `tcp_diag`.
pub fn tcp_listeners() -> io::Result<Vec<SocketAddr>> {
    list(IPPROTO_TCP, TCP_LISTEN)
}

/// The local addresses of the UDP sockets that are bound and not connected.
///
/// # Errors
/// `NotFound` if the kernel lacks the module `udp_diag`.
pub fn udp_listeners() -> io::Result<Vec<SocketAddr>> {
    list(IPPROTO_UDP, UDP_UNCONNECTED)
}

fn list(protocol: u8, state: u32) -> io::Result<Vec<SocketAddr>> {
    let mut socket = Socket::open(libc::NETLINK_SOCK_DIAG)?;
    let states = (1_u32 << state).to_ne_bytes();

    let mut addresses = Vec::new();
    for family in [AF_INET, AF_INET6] {
        // `struct inet_diag_req_v2`, without the id of a socket.
        let request: [&[u8]; 3] = [&[family, protocol, 0, 0], &states, &[0; 48]];
        socket.list_checked(SOCK_DIAG_BY_FAMILY, &request, |message| {
            addresses.extend(local_address(message.body));
        })?;
    }
    Ok(addresses)
}

/// From a `struct inet_diag_msg`.
fn local_address(message: &[u8]) -> Option<SocketAddr> {
    let ([family, _, _, _, port_high, port_low, _, _], address) = message.split_first_chunk()?;

    let ip = if *family == AF_INET {
        IpAddr::from(Ipv4Addr::from(*address.first_chunk::<4>()?))
    } else {
        Ipv6Addr::from(*address.first_chunk::<16>()?).to_canonical()
    };
    Some(SocketAddr::new(
        ip,
        u16::from_be_bytes([*port_high, *port_low]),
    ))
}

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;
const IPPROTO_TCP: u8 = 6;
const IPPROTO_UDP: u8 = 17;
const TCP_LISTEN: u32 = 10;
const UDP_UNCONNECTED: u32 = 7;
