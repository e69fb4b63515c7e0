//! Socket options that have no safe wrapper in `nix`.

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};

use nix::errno::Errno;
use nix::libc;

pub(crate) fn set_int_option(
    fd: BorrowedFd<'_>,
    level: i32,
    option: i32,
    value: i32,
) -> io::Result<()> {
    set(fd, level, option, &value)
}

/// Sets the size of the receive buffer in bytes; without privilege `net.core.rmem_max` is the
/// limit.
pub(crate) fn set_receive_buffer(fd: BorrowedFd<'_>, len: usize) -> io::Result<()> {
    set_buffer(fd, len, libc::SO_RCVBUFFORCE, libc::SO_RCVBUF)
}

/// Sets the size of the send buffer in bytes; without privilege `net.core.wmem_max` is the limit.
pub(crate) fn set_send_buffer(fd: BorrowedFd<'_>, len: usize) -> io::Result<()> {
    set_buffer(fd, len, libc::SO_SNDBUFFORCE, libc::SO_SNDBUF)
}

fn set_buffer(
    fd: BorrowedFd<'_>,
    len: usize,
    privileged: i32,
    unprivileged: i32,
) -> io::Result<()> {
    let len = i32::try_from(len).unwrap_or(i32::MAX);
    set_int_option(fd, libc::SOL_SOCKET, privileged, len)
        .or_else(|_| set_int_option(fd, libc::SOL_SOCKET, unprivileged, len))
}

/// A classic BPF instruction. A conditional jump skips `if_true` or `if_false` instructions.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FilterInstruction {
    pub(crate) code: u16,
    pub(crate) if_true: u8,
    pub(crate) if_false: u8,
    pub(crate) operand: u32,
}

/// Attaches a classic BPF program to a socket.
pub(crate) fn attach_filter(fd: BorrowedFd<'_>, program: &[FilterInstruction]) -> io::Result<()> {
    let instructions = program.iter().map(|instruction| libc::sock_filter {
        code: instruction.code,
        jt: instruction.if_true,
        jf: instruction.if_false,
        k: instruction.operand,
    });
    let mut program: Vec<libc::sock_filter> = instructions.collect();

    let len = u16::try_from(program.len()).map_err(|_| Errno::EINVAL)?;
    let description = libc::sock_fprog {
        len,
        filter: program.as_mut_ptr(),
    };

    // `program` outlives the call, in which the kernel copies it.
    set(fd, libc::SOL_SOCKET, libc::SO_ATTACH_FILTER, &description)
}

/// The number of packets that the socket dropped because its buffer was full or its filter rejected
/// them.
pub(crate) fn drops(fd: BorrowedFd<'_>) -> io::Result<u64> {
    let mut values = [0_u32; 9];
    let mut len = libc::socklen_t::try_from(size_of_val(&values)).map_err(|_| Errno::EINVAL)?;
    let value = values.as_mut_ptr().cast();
    let level = libc::SOL_SOCKET;

    // SAFETY: `value` points to `len` writable bytes.
    let result =
        unsafe { libc::getsockopt(fd.as_raw_fd(), level, SO_MEMINFO, value, &raw mut len) };
    Errno::result(result)?;

    // `SK_MEMINFO_DROPS` is the last value.
    let [.., drops] = values;
    Ok(u64::from(drops))
}

fn set<T>(fd: BorrowedFd<'_>, level: i32, option: i32, value: &T) -> io::Result<()> {
    let len = libc::socklen_t::try_from(size_of::<T>()).map_err(|_| Errno::EINVAL)?;
    let value = std::ptr::from_ref(value).cast();

    // SAFETY: `value` points to `len` bytes, which the kernel only reads.
    let result = unsafe { libc::setsockopt(fd.as_raw_fd(), level, option, value, len) };
    Errno::result(result)?;
    Ok(())
}

const SO_MEMINFO: i32 = 55;
