//! The UDP sockets that carry traffic to and from other nodes.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};

use nix::libc;
use nix::sys::socket::{AddressFamily, SockFlag, SockType, SockaddrIn, SockaddrIn6, socket};
use overlay_core::offload::VerifiedChecksum;
use overlay_core::wire::Ecn;

use super::config::UserPlaneConfig;
use super::device::SOCKET_BUFFER_LEN;
use super::error::UserPlaneError;
use super::gro_port::Target;
use super::sys::{self, FilterInstruction, OutgoingMessage, RawSocketAddr, SendBatch};
use crate::keeper::{Kept, SocketKeeper};

/// One receiving socket, and several sending ones, each with its own source port.
#[derive(Debug)]
pub(super) struct Underlay {
    pub(super) receiver: OwnedFd,
    _kept: Kept,
    pub(super) senders: Vec<OwnedFd>,
    reachable: Reachable,
    remote_port: u16,
    gro_port: Option<u16>,
}

/// The addresses to which the sockets can send.
#[derive(Clone, Copy, Debug)]
enum Reachable {
    V4,
    V6,
    Both,
}

impl Underlay {
    pub(super) fn open(
        config: &UserPlaneConfig,
        keeper: &SocketKeeper,
    ) -> Result<Self, UserPlaneError> {
        let local = config.local;
        let (receiver, kept) = keeper
            .open(&format!("underlay {local}"), || open_receiver(config))
            .map_err(|source| UserPlaneError::Listen { local, source })?;

        // This is not part of opening the socket, because an inherited one needs it too.
        if config.gro_port.is_some() {
            report_destinations(receiver.as_fd(), local)
                .map_err(|source| UserPlaneError::Listen { local, source })?;
        }

        // The kernel's UDP sockets have a fixed source port, so spreading flows over ECMP paths and receive queues
        // takes several of them.
        let senders = (0..SOURCE_PORTS)
            .map(|_| open_sender(config))
            .collect::<io::Result<_>>()
            .map_err(|source| UserPlaneError::Send { local, source })?;

        let reachable = match local.ip() {
            IpAddr::V4(_) => Reachable::V4,
            IpAddr::V6(addr) if addr.is_unspecified() => Reachable::Both,
            IpAddr::V6(_) => Reachable::V6,
        };

        Ok(Self {
            receiver,
            _kept: kept,
            senders,
            reachable,
            remote_port: config.remote_port,
            gro_port: config.gro_port,
        })
    }

    /// The socket address of another node, or `None` if our sockets cannot send to its IP version.
    pub(super) fn remote(&self, vtep: IpAddr, target: Target) -> Option<RawSocketAddr> {
        let vtep = match (self.reachable, vtep) {
            (Reachable::V4, IpAddr::V4(_)) | (Reachable::V6 | Reachable::Both, IpAddr::V6(_)) => {
                vtep
            }
            (Reachable::Both, IpAddr::V4(addr)) => IpAddr::V6(addr.to_ipv6_mapped()),
            (Reachable::V4, IpAddr::V6(_)) | (Reachable::V6, IpAddr::V4(_)) => return None,
        };
        let port = match target {
            Target::VxlanPort => self.remote_port,
            Target::GroPort => self.gro_port?,
        };
        Some(RawSocketAddr::from(SocketAddr::new(vtep, port)))
    }

    /// Whether plaintext is acceptable at a destination port. At the GRO port it never is, because
    /// any process of a peer can send there.
    pub(super) fn accepts_plaintext(&self, to_port: Option<u16>) -> bool {
        self.gro_port
            .is_none_or(|gro_port| to_port.is_some_and(|port| port != gro_port))
    }

    /// Sends a probe or an ack from one of the sending sockets. An error is just another way to lose it.
    pub(super) fn send_probe(&self, socket: usize, vtep: IpAddr, target: Target, payload: &[u8]) {
        let Some((socket, to)) = self.senders.get(socket).zip(self.remote(vtep, target)) else {
            return;
        };

        let message = OutgoingMessage {
            to,
            segment_len: None,
            ecn: Ecn::NotEct,
            slices: std::iter::once(payload),
        };
        let _ = SendBatch::default().send(socket.as_fd(), std::iter::once(message));
    }
}

fn report_destinations(fd: BorrowedFd<'_>, local: SocketAddr) -> io::Result<()> {
    if local.is_ipv6() {
        sys::set_int_option(fd, libc::IPPROTO_IPV6, libc::IPV6_RECVORIGDSTADDR, 1)?;
    }
    sys::set_int_option(fd, libc::IPPROTO_IP, libc::IP_RECVORIGDSTADDR, 1)
}

fn open_receiver(config: &UserPlaneConfig) -> io::Result<OwnedFd> {
    let fd = open(config.local)?;
    sys::set_receive_buffer(fd.as_fd(), SOCKET_BUFFER_LEN)?;
    sys::set_int_option(fd.as_fd(), libc::SOL_UDP, libc::UDP_GRO, 1)?;

    // The ECN field of the outer header is needed for decapsulation (RFC 6040).
    sys::set_int_option(fd.as_fd(), libc::IPPROTO_IP, libc::IP_RECVTOS, 1)?;
    if config.local.is_ipv6() {
        sys::set_int_option(fd.as_fd(), libc::IPPROTO_IPV6, libc::IPV6_RECVTCLASS, 1)?;
    }

    if config.transparent {
        sys::set_int_option(fd.as_fd(), libc::IPPROTO_IP, libc::IP_TRANSPARENT, 1)?;
    }

    // In this mode inner checksums go unverified, so insist on an outer one.
    if config.verify == VerifiedChecksum::Outer {
        sys::attach_filter(fd.as_fd(), &DROP_WITHOUT_CHECKSUM)?;
    }

    bind(fd.as_fd(), config.local)?;
    Ok(fd)
}

fn open_sender(config: &UserPlaneConfig) -> io::Result<OwnedFd> {
    let local = SocketAddr::new(config.local.ip(), 0);
    let fd = open(local)?;

    // Nothing reads from this socket, so datagrams to its port must not fill its buffer.
    sys::attach_filter(fd.as_fd(), &DROP_ALL)?;
    sys::set_send_buffer(fd.as_fd(), SOCKET_BUFFER_LEN)?;
    if config.transparent {
        sys::set_int_option(fd.as_fd(), libc::IPPROTO_IP, libc::IP_TRANSPARENT, 1)?;
    }

    bind(fd.as_fd(), local)?;
    Ok(fd)
}

pub(super) fn open(local: SocketAddr) -> io::Result<OwnedFd> {
    let family = if local.is_ipv4() {
        AddressFamily::Inet
    } else {
        AddressFamily::Inet6
    };
    let fd = socket(
        family,
        SockType::Datagram,
        SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK,
        None,
    )?;

    if local.is_ipv6() {
        // A socket bound to `::` is dual-stack, regardless of the `bindv6only` sysctl.
        let v6_only = i32::from(!local.ip().is_unspecified());
        sys::set_int_option(fd.as_fd(), libc::IPPROTO_IPV6, libc::IPV6_V6ONLY, v6_only)?;

        // Routers never fragment IPv6, so let this host fragment according to the path MTU that
        // they report.
        let discovery = libc::IPV6_PMTUDISC_DONT;
        sys::set_int_option(
            fd.as_fd(),
            libc::IPPROTO_IPV6,
            libc::IPV6_MTU_DISCOVER,
            discovery,
        )?;
    }

    // Let routers fragment IPv4, as RFC 7348 allows, and ignore ICMP-reported MTUs, which can be
    // forged.
    sys::set_int_option(
        fd.as_fd(),
        libc::IPPROTO_IP,
        libc::IP_MTU_DISCOVER,
        libc::IP_PMTUDISC_OMIT,
    )?;
    Ok(fd)
}

pub(super) fn bind(fd: BorrowedFd<'_>, addr: SocketAddr) -> io::Result<()> {
    match addr {
        SocketAddr::V4(addr) => nix::sys::socket::bind(fd.as_raw_fd(), &SockaddrIn::from(addr))?,
        SocketAddr::V6(addr) => nix::sys::socket::bind(fd.as_raw_fd(), &SockaddrIn6::from(addr))?,
    }
    Ok(())
}

const SOURCE_PORTS: usize = 4;

/// A classic BPF program that drops datagrams whose UDP checksum is 0. A UDP socket's filter sees the packet from the
/// UDP header onwards, so the checksum is at offset 6. The return value is the number of bytes to keep.
const DROP_WITHOUT_CHECKSUM: [FilterInstruction; 4] = [
    FilterInstruction {
        code: LOAD_HALF_WORD,
        if_true: 0,
        if_false: 0,
        operand: 6,
    },
    FilterInstruction {
        code: JUMP_IF_EQUAL,
        if_true: 0,
        if_false: 1,
        operand: 0,
    },
    FilterInstruction {
        code: RETURN,
        if_true: 0,
        if_false: 0,
        operand: 0,
    },
    FilterInstruction {
        code: RETURN,
        if_true: 0,
        if_false: 0,
        operand: u32::MAX,
    },
];
/// A classic BPF program that drops everything, for the sending sockets.
const DROP_ALL: [FilterInstruction; 1] = [FilterInstruction {
    code: RETURN,
    if_true: 0,
    if_false: 0,
    operand: 0,
}];
/// `BPF_LD | BPF_H | BPF_ABS`.
const LOAD_HALF_WORD: u16 = 0x28;
/// `BPF_JMP | BPF_JEQ | BPF_K`.
const JUMP_IF_EQUAL: u16 = 0x15;
/// `BPF_RET | BPF_K`.
const RETURN: u16 = 0x06;
