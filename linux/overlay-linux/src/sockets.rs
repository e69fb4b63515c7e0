//! Lists listening sockets.
//!
//! We prefer `sock_diag`, which can visit just the listeners. Without the `tcp_diag` and `udp_diag`
//! modules we fall back to `/proc/net/tcp` and its siblings, which takes milliseconds because the
//! kernel walks every connection on the host.
//!
//! A workload can open any number of sockets, so the lists of listeners end after 65,536 for each IP version.

use std::{
    collections::BTreeSet,
    io::{self, BufRead, BufReader},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
};

use nix::libc;

use crate::{
    netlink::{Malformed, Socket},
    proc_net,
};

/// How to find one protocol's listening sockets.
struct Selection {
    protocol: u8,
    /// One bit for each accepted state, as in `idiag_states`.
    states: u32,
    /// The name of the protocol's file in `/proc/net`.
    file: &'static str,
    /// How many sockets of each IP version are looked at.
    limit: usize,
}

/// The local addresses of the listening TCP sockets in the calling thread's namespace.
///
/// # Errors
/// The kernel has neither `sock_diag` nor `/proc`.
pub fn tcp_listeners() -> io::Result<BTreeSet<SocketAddr>> {
    TCP_LISTENING.list()
}

/// The local addresses of the UDP sockets that are bound and not connected.
///
/// # Errors
/// As [`tcp_listeners`].
pub fn udp_listeners() -> io::Result<BTreeSet<SocketAddr>> {
    UDP_UNCONNECTED.list()
}

/// The local addresses of all UDP sockets, since a connected one occupies its port too. This list has no
/// limit, so it is not meant for a workload's namespace.
///
/// # Errors
/// As [`tcp_listeners`].
pub fn udp_sockets() -> io::Result<BTreeSet<SocketAddr>> {
    UDP_ALL.list()
}

impl Selection {
    fn list(&self) -> io::Result<BTreeSet<SocketAddr>> {
        self.ask_sock_diag().or_else(|_| self.read_proc())
    }

    fn ask_sock_diag(&self) -> io::Result<BTreeSet<SocketAddr>> {
        let mut socket = Socket::open(libc::NETLINK_SOCK_DIAG)?;
        let states = self.states.to_ne_bytes();

        // A dump of many more sockets than we look at fails, and `/proc` is read instead.
        socket.limit_lists(self.limit.saturating_mul(2 * MESSAGE_LEN));

        let mut addresses = BTreeSet::new();
        for family in [AF_INET, AF_INET6] {
            // `struct inet_diag_req_v2`, without the id of a socket.
            let request: [&[u8]; 3] = [&[family, self.protocol, 0, 0], &states, &[0; 48]];
            let mut count = 0;
            socket.list(SOCK_DIAG_BY_FAMILY, &request, |message| {
                count += 1;
                if count <= self.limit {
                    addresses.insert(parse_message(message.body).ok_or(Malformed)?);
                }
                Ok(())
            })?;
        }
        Ok(addresses)
    }

    fn read_proc(&self) -> io::Result<BTreeSet<SocketAddr>> {
        let mut addresses = BTreeSet::new();
        self.read_file(self.file, &mut addresses)?;

        // The file is missing if IPv6 is disabled.
        let _ = self.read_file(&format!("{}6", self.file), &mut addresses);

        Ok(addresses)
    }

    fn read_file(&self, name: &str, addresses: &mut BTreeSet<SocketAddr>) -> io::Result<()> {
        let lines = BufReader::new(proc_net::open(name)?).lines();

        // The first line has the column names. The kernel lists TCP listeners before connections, so the
        // clients of a busy server cannot push its port beyond the limit.
        for line in lines.skip(1).take(self.limit) {
            addresses.extend(self.parse_line(&line?));
        }
        Ok(())
    }

    /// The local address in `   0: 00000000:1F90 00000000:0000 0A …`, if the state is the right one.
    fn parse_line(&self, line: &str) -> Option<SocketAddr> {
        let mut fields = line.split_ascii_whitespace().skip(1);
        let (address, port) = fields.next()?.split_once(':')?;

        let state = u32::from_str_radix(fields.nth(1)?, 16).ok()?;
        if self.states & 1_u32.checked_shl(state)? == 0 {
            return None;
        }

        let port = u16::from_str_radix(port, 16).ok()?;
        Some(SocketAddr::new(parse_address(address)?, port))
    }
}

/// The local address in a `struct inet_diag_msg`.
fn parse_message(message: &[u8]) -> Option<SocketAddr> {
    let ([family, _, _, _, port_high, port_low, _, _], address) = message.split_first_chunk()?;

    let len = if *family == AF_INET { 4 } else { 16 };
    let port = u16::from_be_bytes([*port_high, *port_low]);
    Some(SocketAddr::new(ip_address(address.get(..len)?)?, port))
}

/// Parses an address from `/proc`, which prints it as 32-bit words in host byte order.
fn parse_address(text: &str) -> Option<IpAddr> {
    let mut bytes = Vec::new();
    for start in (0..text.len()).step_by(8) {
        let word = u32::from_str_radix(text.get(start..start + 8)?, 16).ok()?;
        bytes.extend(word.to_ne_bytes());
    }
    ip_address(&bytes)
}

fn ip_address(bytes: &[u8]) -> Option<IpAddr> {
    if let Ok(octets) = <[u8; 4]>::try_from(bytes) {
        return Some(Ipv4Addr::from(octets).into());
    }

    // An IPv6 socket bound to an IPv4-mapped address really listens on that IPv4 address.
    let octets = <[u8; 16]>::try_from(bytes).ok()?;
    Some(Ipv6Addr::from(octets).to_canonical())
}

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;
/// About the length of the message for one socket.
const MESSAGE_LEN: usize = 128;
/// Enough for a server that listens on every port.
const MAX_LISTENERS: usize = 1 << 16;

/// `IPPROTO_TCP` in the state `TCP_LISTEN`.
const TCP_LISTENING: Selection = Selection {
    protocol: 6,
    states: 1 << 10,
    file: "tcp",
    limit: MAX_LISTENERS,
};
/// `IPPROTO_UDP` in the state `TCP_CLOSE`.
const UDP_UNCONNECTED: Selection = Selection {
    protocol: 17,
    states: 1 << 7,
    file: "udp",
    limit: MAX_LISTENERS,
};
const UDP_ALL: Selection = Selection {
    states: u32::MAX,
    limit: usize::MAX,
    ..UDP_UNCONNECTED
};

#[cfg(test)]
#[expect(clippy::disallowed_types, reason = "the sockets of other programs")]
mod tests {
    use std::net::{TcpListener, TcpStream, UdpSocket};

    use super::*;

    #[test]
    fn both_sources_list_the_sockets_of_servers_but_not_those_of_clients() {
        for bind_to in ["127.0.0.1:0", "[::ffff:127.0.0.1]:0"] {
            let server = TcpListener::bind(bind_to).unwrap();
            let client = TcpStream::connect(server.local_addr().unwrap()).unwrap();
            expect_listed(&TCP_LISTENING, server.local_addr(), client.local_addr());

            let server = UdpSocket::bind(bind_to).unwrap();
            let client = UdpSocket::bind(bind_to).unwrap();
            client.connect(server.local_addr().unwrap()).unwrap();
            expect_listed(&UDP_UNCONNECTED, server.local_addr(), client.local_addr());

            let connected = (Ipv4Addr::LOCALHOST, client.local_addr().unwrap().port()).into();
            assert!(udp_sockets().unwrap().contains(&connected));
        }
    }

    #[test]
    fn both_sources_stop_at_the_limit() {
        let _servers = [(); 10].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let selection = Selection {
            limit: 3,
            ..TCP_LISTENING
        };

        // Other programs may add up to three IPv6 sockets.
        for listed in [selection.read_proc(), selection.list()] {
            let len = listed.unwrap().len();
            assert!((1..=6).contains(&len), "{len}");
        }
    }

    #[track_caller]
    fn expect_listed(
        selection: &Selection,
        server: io::Result<SocketAddr>,
        client: io::Result<SocketAddr>,
    ) {
        let server = SocketAddr::from((Ipv4Addr::LOCALHOST, server.unwrap().port()));
        let client = SocketAddr::from((Ipv4Addr::LOCALHOST, client.unwrap().port()));

        let mut sources = vec![selection.read_proc().unwrap()];
        match selection.ask_sock_diag() {
            Ok(listed) => sources.push(listed),
            // The kernel has no module for this protocol.
            Err(error) => assert_eq!(error.kind(), io::ErrorKind::NotFound, "{error}"),
        }

        for listed in sources {
            assert!(listed.contains(&server), "{server} in {listed:?}");
            assert!(!listed.contains(&client), "{client} in {listed:?}");
        }
    }
}
