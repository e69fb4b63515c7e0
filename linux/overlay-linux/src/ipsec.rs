//! Finds out whether a host uses IPsec.

use std::io;

use nix::libc;

use crate::netlink::Socket;

/// Whether the calling thread's namespace has IPsec policies, other than those of single sockets.
///
/// # Errors
///
/// `EPERM` without `CAP_NET_ADMIN`; `EPROTONOSUPPORT` if the kernel has no netlink interface for IPsec.
pub fn has_policies() -> io::Result<bool> {
    let mut has_any = false;
    Socket::open(libc::NETLINK_XFRM)?.list(XFRM_MSG_GETPOLICY, &[], |policy| {
        let direction = policy.body.get(DIRECTION_OFFSET);
        has_any |= direction.is_none_or(|direction| *direction < XFRM_POLICY_MAX);
        Ok(())
    })?;
    Ok(has_any)
}

const XFRM_MSG_GETPOLICY: u16 = 0x15;
/// In `struct xfrm_userpolicy_info`.
const DIRECTION_OFFSET: usize = 160;
/// The directions of a socket's policies start here.
const XFRM_POLICY_MAX: u8 = 3;
