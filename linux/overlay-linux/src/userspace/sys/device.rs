use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;

use nix::errno::Errno;
use nix::libc;

use crate::link::LinkName;

/// Creates a TAP device in the namespace of the calling thread, or opens an existing one.
pub(in super::super) fn open_tap(name: &LinkName) -> io::Result<OwnedFd> {
    let file = File::options()
        .read(true)
        .write(true)
        .custom_flags(libc::O_NONBLOCK | libc::O_CLOEXEC)
        .open("/dev/net/tun")?;

    let mut request = name.interface_request();

    // Exchange Ethernet frames that are prefixed with an offload header instead of the packet information header.
    let flags = libc::IFF_TAP | libc::IFF_NO_PI | libc::IFF_VNET_HDR;
    request.ifr_ifru.ifru_flags = i16::try_from(flags).map_err(|_| Errno::EINVAL)?;
    // SAFETY: TUNSETIFF reads and writes one `ifreq`, the type of `request`.
    Errno::result(unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETIFF, &raw mut request) })?;

    // The length of `struct virtio_net_hdr`.
    let header_len: libc::c_int = 10;
    // SAFETY: TUNSETVNETHDRSZ reads one `int`.
    Errno::result(unsafe {
        libc::ioctl(
            file.as_raw_fd(),
            libc::TUNSETVNETHDRSZ,
            &raw const header_len,
        )
    })?;

    // Kernels before 6.2 reject the whole request if it includes the UDP flags, so retry without them.
    let tcp = libc::TUN_F_CSUM | libc::TUN_F_TSO4 | libc::TUN_F_TSO6 | libc::TUN_F_TSO_ECN;
    if set_offloads(file.as_fd(), tcp | libc::TUN_F_USO4 | libc::TUN_F_USO6).is_err() {
        set_offloads(file.as_fd(), tcp)?;
    }

    Ok(file.into())
}

/// Sets which super-frames the kernel may pass to the owner of a TAP device.
fn set_offloads(tap: BorrowedFd<'_>, offloads: libc::c_uint) -> nix::Result<()> {
    // SAFETY: TUNSETOFFLOAD takes its argument by value, not as a pointer.
    Errno::result(unsafe {
        libc::ioctl(
            tap.as_raw_fd(),
            libc::TUNSETOFFLOAD,
            libc::c_ulong::from(offloads),
        )
    })?;
    Ok(())
}

/// Binds a packet socket to one interface, for all protocols.
pub(in super::super) fn bind_packet_socket(
    fd: BorrowedFd<'_>,
    interface_index: u32,
) -> io::Result<()> {
    // SAFETY: all zeros is a valid `sockaddr_ll`.
    let mut addr: libc::sockaddr_ll = unsafe { std::mem::zeroed() };
    addr.sll_family = u16::try_from(libc::AF_PACKET).map_err(|_| Errno::EINVAL)?;
    addr.sll_protocol = u16::try_from(libc::ETH_P_ALL)
        .map_err(|_| Errno::EINVAL)?
        .to_be();
    addr.sll_ifindex = i32::try_from(interface_index).map_err(|_| Errno::ENODEV)?;

    let len = libc::socklen_t::try_from(size_of_val(&addr)).map_err(|_| Errno::EINVAL)?;
    let addr = std::ptr::from_ref(&addr).cast();
    // SAFETY: `addr` points to `len` bytes, which the kernel only reads.
    Errno::result(unsafe { libc::bind(fd.as_raw_fd(), addr, len) })?;
    Ok(())
}

/// Sets the interface to promiscuous mode as long as the socket is open.
pub(in super::super) fn set_promiscuous(
    fd: BorrowedFd<'_>,
    interface_index: u32,
) -> io::Result<()> {
    // SAFETY: all zeros is a valid `packet_mreq`.
    let mut request: libc::packet_mreq = unsafe { std::mem::zeroed() };
    request.mr_ifindex = i32::try_from(interface_index).map_err(|_| Errno::ENODEV)?;
    request.mr_type = u16::try_from(libc::PACKET_MR_PROMISC).map_err(|_| Errno::EINVAL)?;

    let len = libc::socklen_t::try_from(size_of_val(&request)).map_err(|_| Errno::EINVAL)?;
    let value = std::ptr::from_ref(&request).cast();
    let option = libc::PACKET_ADD_MEMBERSHIP;
    // SAFETY: `value` points to `len` bytes, which the kernel only reads.
    let result = unsafe { libc::setsockopt(fd.as_raw_fd(), libc::SOL_PACKET, option, value, len) };
    Errno::result(result)?;
    Ok(())
}
