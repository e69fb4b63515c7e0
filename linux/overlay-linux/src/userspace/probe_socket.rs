//! A socket for probes of the path between two tunnel endpoints.

use std::io::{self, IoSlice};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};

use nix::libc;
use nix::sys::socket::{ControlMessage, MsgFlags, SockaddrStorage, sendmsg};

use super::{sys, underlay};

/// A non-blocking UDP socket whose datagrams are never fragmented. It ignores the path MTU learned from ICMP errors, so
/// that a probe measures what the path can carry right now.
///
/// The socket receives whatever a [`tproxy` rule](crate::nft::Statement::TransparentProxy) steers
/// to it, so it can be bound to a loopback address and still share the VXLAN port with kernel
/// devices.
#[derive(Debug)]
pub struct ProbeSocket {
    fd: OwnedFd,
    source: IpAddr,
}

impl ProbeSocket {
    /// Binds a socket to `local`. Its datagrams have the source address `source`, which must be of
    /// the same IP version.
    ///
    /// # Errors
    ///
    /// The address is in use, or the process lacks `CAP_NET_ADMIN`.
    pub fn open(local: SocketAddr, source: IpAddr) -> io::Result<Self> {
        let fd = underlay::open(local)?;
        sys::set_receive_buffer(fd.as_fd(), RECEIVE_BUFFER)?;

        if local.is_ipv4() {
            let mode = libc::IP_PMTUDISC_PROBE;
            sys::set_int_option(fd.as_fd(), libc::IPPROTO_IP, libc::IP_MTU_DISCOVER, mode)?;
        } else {
            let mode = libc::IPV6_PMTUDISC_PROBE;
            sys::set_int_option(
                fd.as_fd(),
                libc::IPPROTO_IPV6,
                libc::IPV6_MTU_DISCOVER,
                mode,
            )?;
            sys::set_int_option(fd.as_fd(), libc::IPPROTO_IPV6, libc::IPV6_DONTFRAG, 1)?;
        }

        underlay::bind(fd.as_fd(), local)?;
        Ok(Self { fd, source })
    }

    /// Binds a socket that is only used for sending. Unlike those of [`open`](Self::open), its datagrams
    /// may be fragmented, just like real tunnel packets.
    ///
    /// # Errors
    ///
    /// The address is in use, or the process lacks `CAP_NET_ADMIN`.
    pub fn open_sender(local: SocketAddr, source: IpAddr) -> io::Result<Self> {
        let fd = underlay::open(local)?;
        underlay::bind(fd.as_fd(), local)?;
        Ok(Self { fd, source })
    }

    /// The number of datagrams that this socket has dropped, because of a full buffer or a bad checksum.
    ///
    /// # Errors
    ///
    /// See `getsockopt(2)`.
    pub fn drops(&self) -> io::Result<u64> {
        sys::drops(self.fd.as_fd())
    }

    /// Sends a datagram.
    ///
    /// # Errors
    ///
    /// See `sendmsg(2)`. `EMSGSIZE` means that the datagram exceeds the outgoing interface's MTU.
    pub fn send_to(&self, payload: &[u8], to: SocketAddr) -> io::Result<()> {
        // The socket may be bound to a loopback address, so each datagram sets its source through packet info.
        match self.source {
            IpAddr::V4(source) => {
                let info = libc::in_pktinfo {
                    ipi_ifindex: 0,
                    ipi_spec_dst: libc::in_addr {
                        s_addr: source.to_bits().to_be(),
                    },
                    ipi_addr: libc::in_addr { s_addr: 0 },
                };
                self.send_with(ControlMessage::Ipv4PacketInfo(&info), payload, to)
            }
            IpAddr::V6(source) => {
                let info = libc::in6_pktinfo {
                    ipi6_addr: libc::in6_addr {
                        s6_addr: source.octets(),
                    },
                    ipi6_ifindex: 0,
                };
                self.send_with(ControlMessage::Ipv6PacketInfo(&info), payload, to)
            }
        }
    }

    fn send_with(
        &self,
        source: ControlMessage<'_>,
        payload: &[u8],
        to: SocketAddr,
    ) -> io::Result<()> {
        let to = SockaddrStorage::from(to);
        let parts = [IoSlice::new(payload)];
        sendmsg(
            self.fd.as_raw_fd(),
            &parts,
            &[source],
            MsgFlags::empty(),
            Some(&to),
        )?;
        Ok(())
    }
}

/// To receive, duplicate this descriptor and wrap the copy in your runtime's UDP socket type.
impl AsFd for ProbeSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

/// Large enough for a burst of probes from many hosts at once.
const RECEIVE_BUFFER: usize = 1 << 20;
