//! Kernel notifications about changes to a network namespace.
//!
//! These let an application repair drift immediately instead of at its next periodic check.

use std::collections::BTreeSet;
use std::io::{self, IoSliceMut};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd};

use netlink_sys::Socket;
use nix::errno::Errno;
use nix::libc;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags};
use nix::sys::socket::{ControlMessageOwned, MsgFlags, recv, recvmsg, setsockopt, sockopt::RcvBuf};

use crate::netns::NetNs;
use crate::socket_option::{set_int_option, set_receive_buffer};

/// A subscription to changes of links, addresses, routes and nf_tables in one network namespace.
///
/// The descriptor becomes readable when notifications are pending, so it can be used with `poll(2)`
/// or an async runtime. With `tokio`:
///
/// ```text
/// let notifications = AsyncFd::new(Notifications::open()?)?;
/// loop {
///     let mut ready = notifications.readable().await?;
///     let changes = notifications.get_ref().drain()?;
///     ready.clear_ready();
///     // wait a few milliseconds for related changes, then reconcile
/// }
/// ```
///
/// This process's own changes are reported too. Reconciling in response does not loop, because
/// [`Netlink::reconcile`](crate::link::Netlink::reconcile) and
/// [`Nft::reconcile`](crate::nft::Nft::reconcile) change nothing once the state matches.
#[derive(Debug)]
pub struct Notifications {
    /// Readable if one of the sockets is.
    epoll: Epoll,
    route: Socket,
    netfilter: Socket,
}

/// The kinds of object that have changed.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Changes {
    /// Links were added, changed or deleted.
    pub links: bool,
    /// Addresses were added or deleted.
    pub addresses: bool,
    /// Routes or policy rules were added or deleted.
    pub routes: bool,
    /// Tables, chains, rules or sets of nf_tables were changed.
    pub nftables: bool,
}

impl Changes {
    /// Whether nothing has changed.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self == Self::default()
    }
}

impl Notifications {
    /// Subscribes to the changes of the calling thread's network namespace.
    ///
    /// # Errors
    ///
    /// `EPERM` without `CAP_NET_ADMIN` in the namespace; `EPROTONOSUPPORT` if the kernel has no
    /// nf_tables.
    pub fn open() -> io::Result<Self> {
        Self::of_groups(&ROUTE_GROUPS, &[NFNLGRP_NFTABLES])
    }

    /// Like [`open`](Self::open), but only for changes of addresses.
    ///
    /// # Errors
    ///
    /// See [`open`](Self::open).
    pub fn of_addresses() -> io::Result<Self> {
        Self::of_groups(&[libc::RTNLGRP_IPV4_IFADDR, libc::RTNLGRP_IPV6_IFADDR], &[])
    }

    /// Like [`open`](Self::open), but changes of qdiscs and tc filters count as changes of links.
    ///
    /// # Errors
    ///
    /// See [`open`](Self::open).
    pub fn with_traffic_control() -> io::Result<Self> {
        let groups = [ROUTE_GROUPS.as_slice(), &[libc::RTNLGRP_TC]].concat();
        Self::of_groups(&groups, &[NFNLGRP_NFTABLES])
    }

    fn of_groups(route: &[u32], netfilter: &[u32]) -> io::Result<Self> {
        let route = subscribe(libc::NETLINK_ROUTE, route, RECEIVE_BUFFER_LEN)?;
        let netfilter = subscribe(libc::NETLINK_NETFILTER, netfilter, RECEIVE_BUFFER_LEN)?;

        // The two protocols need separate sockets, so epoll combines them into one pollable descriptor.
        let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
        for socket in [&route, &netfilter] {
            epoll.add(socket, EpollEvent::new(EpollFlags::EPOLLIN, 0))?;
        }

        Ok(Self {
            epoll,
            route,
            netfilter,
        })
    }

    /// Subscribes to the changes of another network namespace.
    ///
    /// # Errors
    ///
    /// See [`open`](Self::open) and [`NetNs::run`].
    pub fn open_in(netns: &NetNs) -> io::Result<Self> {
        netns.run(Self::open)?
    }

    /// Reads all notifications and returns what has changed since the last call. Does not block.
    ///
    /// If the kernel had to drop notifications, everything that they could have covered is reported
    /// as changed.
    ///
    /// # Errors
    ///
    /// See `recv(2)`.
    pub fn drain(&self) -> io::Result<Changes> {
        let mut changes = Changes::default();

        while let Some(notification) = receive(&self.route)? {
            match notification {
                Notification::Message(
                    libc::RTM_NEWLINK
                    | libc::RTM_DELLINK
                    | libc::RTM_NEWQDISC..=libc::RTM_DELTFILTER,
                ) => {
                    changes.links = true;
                }
                Notification::Message(libc::RTM_NEWADDR | libc::RTM_DELADDR) => {
                    changes.addresses = true;
                }
                Notification::Message(
                    libc::RTM_NEWROUTE | libc::RTM_DELROUTE | libc::RTM_NEWRULE | libc::RTM_DELRULE,
                ) => changes.routes = true,
                Notification::Message(_) => {}
                Notification::Dropped => {
                    changes.links = true;
                    changes.addresses = true;
                    changes.routes = true;
                }
            }
        }

        while receive(&self.netfilter)?.is_some() {
            changes.nftables = true;
        }

        Ok(changes)
    }
}

impl AsFd for Notifications {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.epoll.0.as_fd()
    }
}

impl AsRawFd for Notifications {
    fn as_raw_fd(&self) -> RawFd {
        self.as_fd().as_raw_fd()
    }
}

/// A subscription to changes of [IPsec policies](crate::ipsec). The descriptor is readable after one.
#[derive(Debug)]
pub struct IpsecChanges(Socket);

impl IpsecChanges {
    /// Subscribes to the calling thread's network namespace.
    ///
    /// # Errors
    ///
    /// See [`has_policies`](crate::ipsec::has_policies).
    pub fn open() -> io::Result<Self> {
        let groups = [XFRMNLGRP_EXPIRE, XFRMNLGRP_POLICY];
        subscribe(libc::NETLINK_XFRM, &groups, RECEIVE_BUFFER_LEN).map(Self)
    }

    /// Discards the pending notifications. Does not block.
    pub fn drain(&self) {
        while let Ok(Some(_)) = receive(&self.0) {}
    }
}

impl AsRawFd for IpsecChanges {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}

/// A subscription to changes of permanent neighbours, of FDB entries, and of the sysctls that the
/// kernel announces, such as `forwarding` and `rp_filter`.
///
/// These are kept out of [`Notifications`] because the kernel also reports every entry that it
/// learns, which would cause constant wake-ups. Poll this periodically instead.
#[derive(Debug)]
pub struct SettingChanges(Socket);

impl SettingChanges {
    /// Subscribes to the calling thread's network namespace.
    ///
    /// # Errors
    ///
    /// Fails if the netlink socket cannot be opened.
    pub fn open() -> io::Result<Self> {
        let groups = [[libc::RTNLGRP_NEIGH].as_slice(), &SYSCTL_GROUPS].concat();
        subscribe(libc::NETLINK_ROUTE, &groups, RECEIVE_BUFFER_LEN).map(Self)
    }

    /// Whether any of these settings may have changed since the last call. Does not block.
    #[must_use]
    pub fn drain(&self) -> bool {
        self.drain_matching(|_, _| true)
    }

    /// Like [`drain`](Self::drain), but ignores entries that were added or replaced, for a caller that has just added some.
    #[must_use]
    pub fn drain_except_new_entries(&self) -> bool {
        // The kernel announces a deleted neighbour as a new one in the state "failed".
        self.drain_matching(|kind, state| kind != libc::RTM_NEWNEIGH || state == libc::NUD_FAILED)
    }

    fn drain_matching(&self, counts: fn(u16, u16) -> bool) -> bool {
        let mut has_changed = false;
        let mut start = [0; 26];
        loop {
            match recv(self.0.as_raw_fd(), &mut start, MsgFlags::MSG_DONTWAIT) {
                Ok(_) => {
                    let kind = u16::from_ne_bytes([start[4], start[5]]);
                    let state = u16::from_ne_bytes([start[24], start[25]]);
                    has_changed |=
                        counts(kind, state) && !is_about_learned_entry(kind, state, start);
                }
                Err(Errno::EAGAIN) => return has_changed,
                Err(Errno::ENOBUFS | Errno::EINTR) => has_changed = true,
                Err(_) => return true,
            }
        }
    }
}

/// Whether a notification is just about a dynamically learned entry. `start` holds a
/// `struct nlmsghdr` followed by a `struct ndmsg` up to its state field.
fn is_about_learned_entry(kind: u16, state: u16, start: [u8; 26]) -> bool {
    let port = &start[12..16];
    let family = start[16];

    // A deleted neighbour has lost its state, but a non-zero port id shows that a process requested
    // the change.
    let is_requested = port != [0; 4];
    let is_static_fdb_entry = i32::from(family) == libc::AF_BRIDGE && state & libc::NUD_NOARP != 0;
    let is_set = is_requested || is_static_fdb_entry || state & libc::NUD_PERMANENT != 0;

    let is_entry = (libc::RTM_NEWNEIGH..=libc::RTM_GETNEIGH).contains(&kind);
    is_entry && !is_set
}

/// Which other namespaces have changed their links, addresses, routes, policy rules or announced
/// sysctls. One socket serves all namespaces that have an nsid in the subscriber's.
pub(crate) struct OtherNamespaceChanges(Socket);

impl OtherNamespaceChanges {
    /// Subscribes in the calling thread's network namespace. This requires `CAP_NET_BROADCAST`.
    pub(crate) fn open() -> io::Result<Self> {
        let groups = [ROUTE_GROUPS.as_slice(), &SYSCTL_GROUPS].concat();

        // The buffer is sized separately, because this call can exceed `net.core.rmem_max`.
        let socket = subscribe(libc::NETLINK_ROUTE, &groups, 0)?;
        set_receive_buffer(socket.as_fd(), SHARED_BUFFER_LEN)?;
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

enum Notification {
    /// The type of a message.
    Message(u16),
    /// The kernel has dropped notifications.
    Dropped,
}

fn subscribe(protocol: i32, groups: &[u32], buffer_len: usize) -> io::Result<Socket> {
    let socket = Socket::new(protocol)?;
    socket.bind_auto()?;

    // A small buffer is enough: if it overflows, only the details are lost.
    setsockopt(&socket, RcvBuf, &buffer_len)?;

    for group in groups {
        socket.add_membership(*group)?;
    }
    Ok(socket)
}

/// Reads just the header of the next notification, if there is one. The kernel discards the rest.
fn receive(socket: &Socket) -> io::Result<Option<Notification>> {
    let mut header = [0; 16];
    loop {
        match recv(socket.as_raw_fd(), &mut header, MsgFlags::MSG_DONTWAIT) {
            Ok(_) => {
                let [_, _, _, _, kind0, kind1, ..] = header;
                let kind = u16::from_ne_bytes([kind0, kind1]);
                return Ok(Some(Notification::Message(kind)));
            }
            Err(Errno::EAGAIN) => return Ok(None),
            Err(Errno::ENOBUFS) => return Ok(Some(Notification::Dropped)),
            Err(Errno::EINTR) => {}
            Err(errno) => return Err(errno.into()),
        }
    }
}

const ROUTE_GROUPS: [u32; 7] = [
    libc::RTNLGRP_LINK,
    libc::RTNLGRP_IPV4_IFADDR,
    libc::RTNLGRP_IPV4_ROUTE,
    libc::RTNLGRP_IPV4_RULE,
    libc::RTNLGRP_IPV6_IFADDR,
    libc::RTNLGRP_IPV6_ROUTE,
    libc::RTNLGRP_IPV6_RULE,
];
const SYSCTL_GROUPS: [u32; 2] = [libc::RTNLGRP_IPV4_NETCONF, libc::RTNLGRP_IPV6_NETCONF];
const NFNLGRP_NFTABLES: u32 = libc::NFNLGRP_NFTABLES.cast_unsigned();
const XFRMNLGRP_EXPIRE: u32 = 2;
const XFRMNLGRP_POLICY: u32 = 4;
/// In bytes.
const RECEIVE_BUFFER_LEN: usize = 64 * 1024;
/// Room for the notifications of all namespaces between two checks. Only what is queued takes memory.
const SHARED_BUFFER_LEN: usize = 2 << 20;
/// More notifications than fit into that buffer.
const MAX_DRAINED: usize = 10_000;
