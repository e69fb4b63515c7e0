use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use nix::libc;
use nix::sys::socket::{AddressFamily, SockFlag, SockType, socket};

use super::sys;
use crate::kernel_version;
use crate::link::{Feature, LinkName};

/// A TAP device: an interface whose frames this process reads and writes. Needs access to
/// `/dev/net/tun`.
///
/// The interface may be moved to another namespace. It is deleted when this value is dropped.
#[derive(Debug)]
pub struct Tap {
    fd: OwnedFd,
}

/// A packet socket: reads all frames that an interface receives, and sends frames through it. Needs
/// `CAP_NET_RAW`.
#[derive(Debug)]
pub struct PacketSocket {
    pub(super) fd: OwnedFd,
}

impl Tap {
    /// Creates a device in the calling thread's network namespace, or opens an existing one that is
    /// not in use.
    ///
    /// # Errors
    /// `EACCES` or `ENOENT` for `/dev/net/tun`; `EPERM` without `CAP_NET_ADMIN`; `EBUSY` if another
    /// program uses the device.
    pub fn open(name: &LinkName) -> io::Result<Self> {
        let fd = sys::open_tap(name)?;
        Ok(Self { fd })
    }
}

/// Frames read from or written to the descriptor are prefixed with a 10-byte `virtio_net_hdr`.
impl AsFd for Tap {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

impl PacketSocket {
    /// Opens a socket on the interface with this index in the calling thread's network namespace.
    ///
    /// # Errors
    /// `EPERM` without `CAP_NET_RAW`; `ENODEV` if there is no such interface.
    pub fn open(interface_index: u32) -> io::Result<Self> {
        // With protocol 0 the socket receives nothing before it is bound to the interface.
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let fd = socket(AddressFamily::Packet, SockType::Raw, flags, None)?;

        // Exchange offload metadata with each frame, report VLAN tags that the kernel has stripped, and do not receive
        // the frames that leave through the interface.
        for option in [
            libc::PACKET_VNET_HDR,
            libc::PACKET_AUXDATA,
            libc::PACKET_IGNORE_OUTGOING,
        ] {
            sys::set_int_option(fd.as_fd(), libc::SOL_PACKET, option, 1)?;
        }

        sys::set_receive_buffer(fd.as_fd(), SOCKET_BUFFER_LEN)?;
        sys::set_send_buffer(fd.as_fd(), SOCKET_BUFFER_LEN)?;

        sys::bind_packet_socket(fd.as_fd(), interface_index)?;
        sys::set_promiscuous(fd.as_fd(), interface_index)?;

        Ok(Self { fd })
    }

    /// Makes a link in the calling thread's namespace send only frames that a packet socket can read. Call
    /// this for the other end of the veth pair on which the socket is open.
    ///
    /// The socket describes unfinished work in a `virtio_net_hdr`, which only covers the Internet
    /// checksum and the segmentation of plain TCP, and of UDP since Linux 6.2. A frame with any other
    /// offload would be lost or damaged, so the sender's kernel has to do that work.
    ///
    /// # Errors
    /// As for [`Feature::set`].
    pub fn limit_offloads_of_sender(link: &LinkName) -> io::Result<()> {
        let features = [
            (Feature::UdpSegmentation, kernel_version::is_at_least(6, 2)),
            (Feature::ListSegmentation, false),
            (Feature::TunnelSegmentation, false),
            (Feature::OtherSegmentation, false),
            (Feature::SctpChecksum, false),
        ];
        Feature::set(link, &features)
    }
}

/// Frames read from or written to the descriptor are prefixed with a 10-byte `virtio_net_hdr`.
impl AsFd for PacketSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

/// In bytes; without privilege `net.core.rmem_max` and `net.core.wmem_max` are the limits.
pub(super) const SOCKET_BUFFER_LEN: usize = 8 << 20;
