//! Sockets that receive the kernel's notifications.

use std::collections::BTreeSet;
use std::io::{self, IoSliceMut};
use std::os::fd::{AsFd, AsRawFd};

use netlink_sys::Socket;
use nix::errno::Errno;
use nix::libc;
use nix::sys::socket::{ControlMessageOwned, MsgFlags, recvmsg, setsockopt, sockopt::RcvBuf};

use crate::socket_option::{set_int_option, set_receive_buffer};

/// Which other namespaces have changed their links, addresses, routes, policy rules or announced
/// sysctls. One socket serves all namespaces that have an nsid in the subscriber's.
pub(crate) struct OtherNamespaceChanges(Socket);

impl OtherNamespaceChanges {
    /// Subscribes in the calling thread's network namespace. This requires `CAP_NET_BROADCAST`.
    pub(crate) fn open() -> io::Result<Self> {
        let groups = [ROUTE_GROUPS.as_slice(), &SYSCTL_GROUPS].concat();

        // The buffer is sized separately, because this call can exceed `net.core.rmem_max`.
        let socket = subscribe(libc::NETLINK_ROUTE, &groups, 0)?;
        set_receive_buffer(socket.as_fd(), LARGE_BUFFER_LEN)?;
        set_int_option(
            socket.as_fd(),
            libc::SOL_NETLINK,
            libc::NETLINK_LISTEN_ALL_NSID,
            1,
        )?;
        Ok(Self(socket))
    }

    /// The nsids of the namespaces that have changed since the last call, or `None` if
    /// notifications were lost and any of them may have. Does not block.
    pub(crate) fn drain(&self) -> Option<BTreeSet<i32>> {
        let mut changed = BTreeSet::new();
        let mut is_complete = true;

        // Bound the loop so that a constantly changing namespace cannot hold up the caller.
        for _ in 0..MAX_DRAINED {
            match self.receive_nsid() {
                Ok(nsid) => changed.extend(nsid),
                Err(Errno::EAGAIN) => return is_complete.then_some(changed),
                Err(Errno::EINTR) => {}
                Err(Errno::ENOBUFS) => is_complete = false,
                Err(_) => return None,
            }
        }
        None
    }

    /// Reads a notification and returns the nsid that it came from, or `None` for our own namespace.
    fn receive_nsid(&self) -> nix::Result<Option<i32>> {
        let mut header = [0; 16];
        let mut buffers = [IoSliceMut::new(&mut header)];
        let mut control = nix::cmsg_space!(i32);
        let flags = MsgFlags::MSG_DONTWAIT;
        let message = recvmsg::<()>(self.0.as_raw_fd(), &mut buffers, Some(&mut control), flags)?;

        // The nsid is the only control message that this socket has asked for.
        let Some(ControlMessageOwned::Unknown(nsid)) = message.cmsgs()?.next() else {
            return Ok(None);
        };
        Ok(nsid
            .data_bytes
            .first_chunk()
            .copied()
            .map(i32::from_ne_bytes))
    }
}

pub(crate) fn subscribe(protocol: i32, groups: &[u32], buffer_len: usize) -> io::Result<Socket> {
    let socket = Socket::new(protocol)?;
    socket.bind_auto()?;

    // A small buffer is enough: if it overflows, only the details are lost.
    setsockopt(&socket, RcvBuf, &buffer_len)?;

    for group in groups {
        socket.add_membership(*group)?;
    }
    Ok(socket)
}

pub(crate) const ROUTE_GROUPS: [u32; 8] = [
    libc::RTNLGRP_LINK,
    libc::RTNLGRP_IPV4_IFADDR,
    libc::RTNLGRP_IPV4_ROUTE,
    libc::RTNLGRP_IPV4_RULE,
    libc::RTNLGRP_IPV6_IFADDR,
    libc::RTNLGRP_IPV6_ROUTE,
    libc::RTNLGRP_IPV6_RULE,
    RTNLGRP_NEXTHOP,
];
/// With `nexthop_compat_mode=0`, nothing else shows that the routes of a next-hop object have changed.
pub(crate) const RTNLGRP_NEXTHOP: u32 = 32;
pub(crate) const NFNLGRP_NFTABLES: u32 = libc::NFNLGRP_NFTABLES.cast_unsigned();
pub(crate) const SYSCTL_GROUPS: [u32; 2] = [libc::RTNLGRP_IPV4_NETCONF, libc::RTNLGRP_IPV6_NETCONF];
/// Room for the notifications of many workloads between two reads. Only what is queued takes memory.
pub(crate) const LARGE_BUFFER_LEN: usize = 2 << 20;
/// More notifications than fit into that buffer.
pub(crate) const MAX_DRAINED: usize = 10_000;
