//! The UDP sockets that carry traffic to and from other nodes.

use std::cell::OnceCell;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::sync::Arc;

use nix::libc;
use nix::sys::socket::{AddressFamily, SockFlag, SockType, SockaddrIn, SockaddrIn6, socket};
use overlay_core::offload::VerifiedChecksum;
use overlay_core::wire::Ecn;

use super::config::TunnelSockets;
use super::device::SOCKET_BUFFER_LEN;
use super::error::UserPlaneError;
use super::gro_port::Target;
use super::sys::{self, FilterInstruction, OutgoingMessage, RawSocketAddr, SendBatch};
use crate::keeper::{Kept, SocketKeeper};

/// One receiving socket, and several sending ones. A UDP socket has a fixed source port, so spreading flows
/// over ECMP paths and receive queues takes several of them.
#[derive(Debug)]
pub(super) struct Underlay {
    pub(super) receiver: Arc<OwnedFd>,
    _kept: Kept,
    first_sender: OwnedFd,
    /// Opened on first use, so that idle networks take few ports and descriptors. The first sender stands in
    /// for one that could not be opened.
    other_senders: [OnceCell<Option<OwnedFd>>; SOURCE_PORTS - 1],
    source: IpAddr,
    vxlan_port: u16,
    gro_port: Option<u16>,
}

impl Underlay {
    pub(super) fn open(
        sockets: &TunnelSockets,
        keeper: &SocketKeeper,
    ) -> Result<Self, UserPlaneError> {
        let local = sockets.listen;
        let (receiver, kept) = keeper
            .open(&format!("underlay {local}"), || open_receiver(sockets))
            .map_err(|source| UserPlaneError::Listen { local, source })?;

        let local = sockets.source;
        let first_sender =
            open_sender(local).map_err(|source| UserPlaneError::Send { local, source })?;

        Ok(Self {
            receiver: Arc::new(receiver),
            _kept: kept,
            first_sender,
            other_senders: Default::default(),
            source: sockets.source,
            vxlan_port: sockets.vxlan_port,
            gro_port: sockets.gro_port,
        })
    }

    /// Lets a successor take the receiving socket's address before this one is closed.
    pub(super) fn release_address(&self) {
        let _ = share_address(self.receiver.as_fd(), true); // otherwise the successor reports the conflict
    }

    /// The sending socket with this index, which is less than [`SOURCE_PORTS`].
    pub(super) fn sender(&self, index: usize) -> BorrowedFd<'_> {
        let other = index
            .checked_sub(1)
            .and_then(|index| self.other_senders.get(index))
            .and_then(|cell| cell.get_or_init(|| open_sender(self.source).ok()).as_ref());
        other.unwrap_or(&self.first_sender).as_fd()
    }

    /// The socket address of another node, or `None` if our sockets cannot send to its IP version.
    pub(super) fn remote(&self, vtep: IpAddr, target: Target) -> Option<RawSocketAddr> {
        let port = match target {
            Target::VxlanPort => self.vxlan_port,
            Target::GroPort => self.gro_port?,
        };
        let is_reachable = vtep.is_ipv4() == self.source.is_ipv4();
        is_reachable.then(|| SocketAddr::new(vtep, port).into())
    }

    /// Plaintext is acceptable at no other destination port, because any process of a peer can send to those.
    pub(super) fn is_vxlan_port(&self, port: Option<u16>) -> bool {
        port == Some(self.vxlan_port)
    }

    /// Sends a probe or an ack from one of the sending sockets. An error is just another way to lose it.
    pub(super) fn send_probe(&self, socket: usize, vtep: IpAddr, target: Target, payload: &[u8]) {
        let Some(to) = self.remote(vtep, target) else {
            return;
        };

        let message = OutgoingMessage {
            to,
            segment_len: None,
            ecn: Ecn::NotEct,
            slices: std::iter::once(payload),
        };
        let _ = SendBatch::default().send(self.sender(socket), std::iter::once(message));
    }
}

fn open_receiver(sockets: &TunnelSockets) -> io::Result<OwnedFd> {
    let fd = open(sockets.listen)?;
    sys::set_receive_buffer(fd.as_fd(), SOCKET_BUFFER_LEN)?;
    sys::set_int_option(fd.as_fd(), libc::SOL_UDP, libc::UDP_GRO, 1)?;

    // Report the destination port, and the ECN field of the outer header (RFC 6040).
    let (level, options) = if sockets.listen.is_ipv4() {
        let options = [libc::IP_RECVORIGDSTADDR, libc::IP_RECVTOS];
        (libc::IPPROTO_IP, options)
    } else {
        let options = [libc::IPV6_RECVORIGDSTADDR, libc::IPV6_RECVTCLASS];
        (libc::IPPROTO_IPV6, options)
    };
    for option in options {
        sys::set_int_option(fd.as_fd(), level, option, 1)?;
    }

    // In this mode inner checksums go unverified, so insist on an outer one.
    if sockets.verify == VerifiedChecksum::Outer {
        sys::attach_filter(fd.as_fd(), &DROP_WITHOUT_CHECKSUM)?;
    }

    // If the network has just been restarted, its previous socket may not be closed yet. Afterwards the option
    // would let any user bind a newer socket to this address, and thereby stop the network.
    share_address(fd.as_fd(), true)?;
    bind(fd.as_fd(), sockets.listen)?;
    share_address(fd.as_fd(), false)?;
    Ok(fd)
}

fn share_address(fd: BorrowedFd<'_>, is_shared: bool) -> io::Result<()> {
    sys::set_int_option(fd, libc::SOL_SOCKET, libc::SO_REUSEADDR, is_shared.into())
}

fn open_sender(source: IpAddr) -> io::Result<OwnedFd> {
    let local = SocketAddr::new(source, 0);
    let fd = open(local)?;

    // Nothing reads from this socket, so datagrams to its port must not fill its buffer.
    sys::attach_filter(fd.as_fd(), &DROP_ALL)?;
    sys::set_send_buffer(fd.as_fd(), SOCKET_BUFFER_LEN)?;

    bind(fd.as_fd(), local)?;
    Ok(fd)
}

/// Opens a transparent socket. `tproxy` delivers to no other, and it may have an address that is not local.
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

    sys::set_int_option(fd.as_fd(), libc::IPPROTO_IP, libc::IP_TRANSPARENT, 1)?;

    if local.is_ipv6() {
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

pub(super) const SOURCE_PORTS: usize = 4;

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
