//! Captures the packets of a few connections, to find out how far they get.
//!
//! A [`Capture`] receives copies, so it never affects the traffic. A filter in the kernel selects
//! packets by port, which keeps the cost low on a busy host.

use std::{
    io::{self, IoSliceMut},
    num::NonZeroU16,
    ops::RangeInclusive,
    os::fd::{AsFd as _, AsRawFd as _, BorrowedFd, OwnedFd},
    time::Duration,
};

use nix::{
    errno::Errno,
    libc,
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sys::socket::{
        AddressFamily, ControlMessageOwned, MsgFlags, SockFlag, SockProtocol, SockType,
        SockaddrStorage, recvmsg, setsockopt, socket, sockopt::Ipv6RecvPacketInfo,
    },
};

use crate::{
    firewall::Transport,
    link::IpVersion,
    socket_option::{FilterInstruction, attach_filter, drops, set_receive_buffer},
};

/// A non-blocking capture in the namespace in which it was opened.
///
/// The filter only compares the bytes where a port would be, so callers must check each packet.
#[derive(Debug)]
pub struct Capture {
    fd: OwnedFd,
    protocol: SockProtocol,
    buffer: Vec<u8>,
    initial_drops: u64,
}

/// A packet from a [`Capture`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Captured {
    /// The packet, starting at its IP header.
    pub bytes: Vec<u8>,
    /// The index of the interface, or `None` for a capture [at the sockets](Capture::at_sockets).
    pub interface: Option<u32>,
    /// Whether the packet was leaving the namespace.
    pub is_outgoing: bool,
}

impl Capture {
    /// Captures packets from or to every `step`th of `ports` on all interfaces, including those inside unencrypted
    /// VXLAN. Like `tcpdump`, it sees incoming packets before the firewall and outgoing ones after it.
    ///
    /// # Errors
    /// The process lacks `CAP_NET_RAW`.
    pub fn on_interfaces(
        ports: &RangeInclusive<u16>,
        step: NonZeroU16,
        vxlan_port: u16,
    ) -> io::Result<Self> {
        let mut filter = FIND_TRANSPORT_HEADER.to_vec();

        // The source port of a tunnel packet is a hash, which may well be one of `ports`.
        filter.push(statement(LOAD_U16_AT_X, 2));
        filter.push(jump(IF_EQUAL, vxlan_port.into(), 2 * PORT_CHECK_LEN, 0));
        filter.extend(accept_ports(0, ports, step));

        // The outer ports did not match, so look inside the packet if it is VXLAN.
        filter.extend(require(DESTINATION_PORT, vxlan_port));
        filter.extend(require(UDP_PAYLOAD, VXLAN_FLAGS));

        // UDP, VXLAN and Ethernet take 30 bytes, and an IPv4 or IPv6 header follows.
        filter.extend(accept_ports(30 + 20, ports, step));
        filter.extend(accept_ports(30 + 40, ports, step));
        Self::open(
            AddressFamily::Packet,
            SockType::Datagram,
            SockProtocol::EthAll,
            filter,
        )
    }

    /// Captures all [encrypted](overlay_core::seal) tunnel packets on all interfaces, because a filter
    /// cannot see the ports inside them. They are recognized by their header, since they may use either
    /// the VXLAN port or the [GRO port](crate::userspace::TunnelSockets::gro_port).
    ///
    /// # Errors
    /// The process lacks `CAP_NET_RAW`.
    pub fn of_encrypted_tunnels() -> io::Result<Self> {
        let mut filter = FIND_TRANSPORT_HEADER.to_vec();
        filter.extend(require(UDP_PAYLOAD, SEALED_FLAGS_AND_VERSION));
        filter.push(ACCEPT);
        Self::open(
            AddressFamily::Packet,
            SockType::Datagram,
            SockProtocol::EthAll,
            filter,
        )
    }

    /// Captures incoming packets from or to every `step`th of `ports` once they have passed routing, NAT and the
    /// firewall, just before the kernel looks for their socket.
    ///
    /// # Errors
    /// The process lacks `CAP_NET_RAW`, or the kernel does not support the IP version.
    pub fn at_sockets(
        ports: &RangeInclusive<u16>,
        step: NonZeroU16,
        version: IpVersion,
        transport: Transport,
    ) -> io::Result<Self> {
        let protocol = match transport {
            Transport::Tcp => SockProtocol::Tcp,
            Transport::Udp => SockProtocol::Udp,
        };

        // Raw IPv6 sockets do not receive the IP header.
        let (family, mut filter) = match version {
            IpVersion::V4 => (AddressFamily::Inet, FIND_TRANSPORT_HEADER.to_vec()),
            IpVersion::V6 => (AddressFamily::Inet6, vec![statement(SET_X, 0)]),
        };
        filter.extend(accept_ports(0, ports, step));

        let capture = Self::open(family, SockType::Raw, protocol, filter)?;
        if version == IpVersion::V6 {
            setsockopt(&capture.fd, Ipv6RecvPacketInfo, &true)?;
        }
        Ok(capture)
    }

    /// Returns the next packet, or `None` if none is queued.
    #[expect(
        clippy::indexing_slicing,
        reason = "a read returns at most the length of its buffer"
    )]
    pub fn receive(&mut self) -> Option<Captured> {
        let mut control = nix::cmsg_space!(libc::in6_pktinfo);
        let mut buffers = [IoSliceMut::new(&mut self.buffer)];
        let fd = self.fd.as_raw_fd();
        let message =
            recvmsg::<SockaddrStorage>(fd, &mut buffers, Some(&mut control), MsgFlags::empty())
                .ok()?;
        let len = message.bytes;
        let sender = message.address?;

        // Rebuild the header that a raw IPv6 socket has removed.
        let mut bytes = Vec::new();
        if let Some(source) = sender.as_sockaddr_in6()
            && let Some(ControlMessageOwned::Ipv6PacketInfo(info)) = message.cmsgs().ok()?.next()
        {
            let [high, low] = u16::try_from(len).ok()?.to_be_bytes();
            let protocol = u8::try_from(self.protocol as i32).ok()?;
            bytes.extend([0x60, 0, 0, 0, high, low, protocol, 0]);
            bytes.extend(source.ip().octets());
            bytes.extend(info.ipi6_addr.s6_addr);
        }
        bytes.extend_from_slice(&self.buffer[..len]);

        let link = sender.as_link_addr();
        Some(Captured {
            bytes,
            interface: link.and_then(|link| link.ifindex().try_into().ok()),
            is_outgoing: link.is_some_and(|link| link.pkttype() == libc::PACKET_OUTGOING),
        })
    }

    /// Whether the kernel has discarded packets because the queue was full. If so, the absence of a
    /// packet proves nothing.
    #[must_use]
    pub fn has_overflowed(&self) -> bool {
        drops(self.fd.as_fd()).ok() != Some(self.initial_drops)
    }

    /// Blocks until one of the captures has a packet, a signal arrives, or the timeout expires.
    pub fn wait(captures: &[Self], timeout: Duration) {
        let fds = captures
            .iter()
            .map(|capture| PollFd::new(capture.fd.as_fd(), PollFlags::POLLIN));
        let timeout = PollTimeout::try_from(timeout).unwrap_or(PollTimeout::MAX);
        let _ = poll(&mut Vec::from_iter(fds), timeout);
    }

    fn open(
        family: AddressFamily,
        kind: SockType,
        protocol: SockProtocol,
        mut filter: Vec<FilterInstruction>,
    ) -> io::Result<Self> {
        let fd = socket(
            family,
            kind,
            SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK,
            protocol,
        )?;

        // The callers' programs fall through to here if nothing has accepted the packet.
        filter.push(REJECT);
        attach_filter(fd.as_fd(), &filter)?;
        set_receive_buffer(fd.as_fd(), QUEUE_LEN)?;

        Ok(Self {
            // Until it had its filter, the socket received everything and may have overflowed.
            initial_drops: drops(fd.as_fd())?,
            fd,
            protocol,
            buffer: vec![0; u16::MAX.into()],
        })
    }
}

/// Makes a socket discard everything it receives. A TCP socket then sends its SYN, but neither
/// completes the handshake nor resets the connection.
///
/// # Errors
/// Those of `setsockopt(2)`.
pub fn discard_input(socket: BorrowedFd<'_>) -> io::Result<()> {
    attach_filter(socket, &[REJECT])
}

/// The size of the largest IP packet that a connected socket sends without fragmenting it.
///
/// # Errors
/// The socket is not connected.
pub fn path_mtu(socket: BorrowedFd<'_>, version: IpVersion) -> io::Result<usize> {
    let (level, option) = match version {
        IpVersion::V4 => (libc::IPPROTO_IP, libc::IP_MTU),
        IpVersion::V6 => (libc::IPPROTO_IPV6, libc::IPV6_MTU),
    };
    let mut mtu = 0_u32;
    let mut len: libc::socklen_t = 4;
    let value = (&raw mut mtu).cast();

    // SAFETY: `value` points to `len` writable bytes.
    Errno::result(unsafe {
        libc::getsockopt(socket.as_raw_fd(), level, option, value, &raw mut len)
    })?;
    Ok(mtu as usize)
}

/// Accepts the packet if either port of the header at `X + offset` is selected.
fn accept_ports(
    offset: u32,
    ports: &RangeInclusive<u16>,
    step: NonZeroU16,
) -> Vec<FilterInstruction> {
    let checks: [[_; PORT_CHECK_LEN as usize]; 2] = [offset, offset + 2].map(|offset| {
        [
            statement(LOAD_U16_AT_X, offset),
            jump(IF_AT_LEAST, (*ports.start()).into(), 0, 4),
            jump(IF_GREATER, (*ports.end()).into(), 3, 0),
            statement(MODULO, step.get().into()),
            jump(IF_EQUAL, (*ports.start() % step).into(), 0, 1),
            ACCEPT,
        ]
    });
    checks.concat()
}

/// Rejects the packet unless it has `value` at `offset` from its transport header.
fn require(offset: u32, value: u16) -> [FilterInstruction; 3] {
    [
        statement(LOAD_U16_AT_X, offset),
        jump(IF_EQUAL, value.into(), 1, 0),
        REJECT,
    ]
}

const fn statement(code: u16, operand: u32) -> FilterInstruction {
    jump(code, operand, 0, 0)
}

const fn jump(code: u16, operand: u32, if_true: u8, if_false: u8) -> FilterInstruction {
    FilterInstruction {
        code,
        if_true,
        if_false,
        operand,
    }
}

/// Sets the register X to the length of the IPv4 or IPv6 header.
const FIND_TRANSPORT_HEADER: [FilterInstruction; 4] = [
    statement(SET_X, 40),
    statement(LOAD_U8, 0),
    jump(IF_AT_LEAST, 0x60, 1, 0),
    statement(SET_X_TO_IPV4_HEADER_LEN, 0),
];
const PORT_CHECK_LEN: u8 = 6;
const ACCEPT: FilterInstruction = statement(RETURN, 0xffff);
const REJECT: FilterInstruction = statement(RETURN, 0);

// Opcodes of classic BPF, from `linux/bpf_common.h`.
const SET_X: u16 = 0x01;
const RETURN: u16 = 0x06;
const IF_EQUAL: u16 = 0x15;
const IF_GREATER: u16 = 0x25;
const LOAD_U8: u16 = 0x30;
const IF_AT_LEAST: u16 = 0x35;
const LOAD_U16_AT_X: u16 = 0x48;
const MODULO: u16 = 0x94;
const SET_X_TO_IPV4_HEADER_LEN: u16 = 0xb1;

// Offsets from the start of a UDP header.
const DESTINATION_PORT: u32 = 2;
const UDP_PAYLOAD: u32 = 8;

const VXLAN_FLAGS: u16 = 0x0800;
const SEALED_FLAGS_AND_VERSION: u16 = 0x4801;
/// In bytes. The kernel only allocates what is queued.
const QUEUE_LEN: usize = 4 << 20;
