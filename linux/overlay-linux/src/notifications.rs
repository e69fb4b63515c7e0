//! Kernel notifications about changes to a network namespace.
//!
//! These let an application repair drift immediately instead of at its next periodic check.

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd};
use std::sync::{Mutex, MutexGuard, PoisonError};

use netlink_sys::Socket;
use nix::errno::Errno;
use nix::libc;
use nix::net::if_::if_indextoname;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags};
use nix::sys::socket::{MsgFlags, recv};

use crate::link::{
    Netlink, OwnChanges, Ownership, RouteEntry, decode_link, decode_route, index_in_header,
};
use crate::netlink::subscription::{
    LARGE_BUFFER_LEN, MAX_DRAINED, NFNLGRP_NFTABLES, ROUTE_GROUPS, RTNLGRP_NEXTHOP, SYSCTL_GROUPS,
    subscribe,
};
use crate::netlink::{Message, find, messages};
use crate::netns::{NetNs, visit};
use crate::socket_option::set_receive_buffer;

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
/// This process's own changes are reported too, unless they are [ignored](Self::ignoring). Reconciling in response does not loop, because
/// [`Netlink::reconcile`](crate::link::Netlink::reconcile) and
/// [`Nft::reconcile`](crate::nft::Nft::reconcile) change nothing once the state matches.
#[derive(Debug)]
pub struct Notifications {
    /// Readable if one of the sockets is.
    epoll: Epoll,
    route: Socket,
    netfilter: Socket,
    own: Option<Mutex<OwnChanges>>,
}

/// The kinds of object that have changed.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Changes {
    /// Links were added, changed or deleted.
    pub links: bool,
    /// Addresses were added or deleted.
    pub addresses: bool,
    /// Routes, next-hop objects or policy rules were added or deleted.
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

    /// Like [`open`](Self::open), but only for changes of links.
    ///
    /// # Errors
    ///
    /// See [`open`](Self::open).
    pub fn of_links() -> io::Result<Self> {
        Self::of_groups(&[libc::RTNLGRP_LINK], &[])
    }

    /// Like [`open`](Self::open), but only for changes of addresses.
    ///
    /// # Errors
    ///
    /// See [`open`](Self::open).
    pub fn of_addresses() -> io::Result<Self> {
        Self::of_groups(&[libc::RTNLGRP_IPV4_IFADDR, libc::RTNLGRP_IPV6_IFADDR], &[])
    }

    /// Like [`open`](Self::open), but only for qdiscs and tc filters, whose changes count as those of links.
    ///
    /// # Errors
    ///
    /// See [`open`](Self::open).
    pub fn of_traffic_control() -> io::Result<Self> {
        Self::of_groups(&[libc::RTNLGRP_TC], &[])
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
            own: None,
        })
    }

    /// Leaves out what an owner does routinely: creating and deleting the links of its groups, with their
    /// addresses and routes. Any other change to these links is still reported.
    #[must_use]
    pub fn ignoring(mut self, is_own_group: fn(u32) -> bool) -> Self {
        // The details count now. If this fails, an overflow only causes a needless report.
        let _ = set_receive_buffer(self.route.as_fd(), LARGE_BUFFER_LEN);
        self.own = Some(Mutex::new(OwnChanges::new(is_own_group)));
        self
    }

    /// Limits the [ignored](Self::ignoring) changes of addresses and routes to those made through `netlink`.
    pub fn set_requester(&self, netlink: &Netlink) {
        if let Some(mut own) = self.own_changes() {
            own.port = netlink.port().ok();
        }
    }

    /// Keeps the descriptor from becoming readable, while notifications still queue up. This saves a
    /// wake-up for each one while the caller makes changes itself.
    ///
    /// # Errors
    ///
    /// See `epoll_ctl(2)`.
    pub fn set_muted(&self, is_muted: bool) -> io::Result<()> {
        let mut flags = EpollFlags::empty();
        flags.set(EpollFlags::EPOLLIN, !is_muted);
        for socket in [&self.route, &self.netfilter] {
            self.epoll.modify(socket, &mut EpollEvent::new(flags, 0))?;
        }
        Ok(())
    }

    /// Turns the notifications about nf_tables off or on. Unless someone listens, the kernel saves itself the work of
    /// describing each rule that the caller adds. Whether others have changed rules meanwhile shows in
    /// [`Nft::is_unchanged`](crate::nft::Nft::is_unchanged).
    ///
    /// # Errors
    ///
    /// See `setsockopt(2)`.
    pub fn follow_nftables(&self, is_following: bool) -> io::Result<()> {
        if is_following {
            self.netfilter.add_membership(NFNLGRP_NFTABLES)
        } else {
            self.netfilter.drop_membership(NFNLGRP_NFTABLES)
        }
    }

    fn own_changes(&self) -> Option<MutexGuard<'_, OwnChanges>> {
        let own = self.own.as_ref()?;
        Some(own.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Subscribes to the changes of another network namespace.
    ///
    /// # Errors
    ///
    /// See [`open`](Self::open) and [`NetNs::run`].
    pub fn open_in(netns: &NetNs) -> io::Result<Self> {
        visit(netns, Self::open)?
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
        let mut is_complete = true;
        let mut own = self.own_changes();
        let mut buffer = [0; MAX_NOTIFICATION_LEN];

        while let Some(notification) = receive(&self.route, &mut buffer)? {
            let Notification::Message(message) = notification else {
                is_complete = false;
                continue;
            };
            if own.as_mut().is_some_and(|own| own.explains(message)) {
                continue;
            }

            match message.kind {
                libc::RTM_NEWLINK
                | libc::RTM_DELLINK
                | libc::RTM_NEWQDISC..=libc::RTM_DELTFILTER => {
                    changes.links = true;
                }
                libc::RTM_NEWADDR | libc::RTM_DELADDR => changes.addresses = true,
                libc::RTM_NEWROUTE
                | libc::RTM_DELROUTE
                | libc::RTM_NEWRULE
                | libc::RTM_DELRULE
                | RTM_NEWNEXTHOP
                | RTM_DELNEXTHOP => {
                    changes.routes = true;
                }
                _ => {}
            }
        }

        if !is_complete {
            changes.links = true;
            changes.addresses = true;
            changes.routes = true;
            if let Some(own) = &mut own {
                own.forget();
            }
        }

        while receive(&self.netfilter, &mut [])?.is_some() {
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

/// A subscription to changes of the addresses and routes that lead beyond a link.
///
/// It ignores what every link gets when it comes up: IPv6 link-local addresses with their routes, and the
/// routes of the table `local`. It also ignores an [owner's](Ownership) routes to single addresses.
#[derive(Debug)]
pub struct RouteChanges(Socket);

impl RouteChanges {
    /// Subscribes to the calling thread's network namespace.
    ///
    /// # Errors
    ///
    /// Fails if the netlink socket cannot be opened.
    pub fn open() -> io::Result<Self> {
        let groups = [
            libc::RTNLGRP_LINK,
            libc::RTNLGRP_IPV4_IFADDR,
            libc::RTNLGRP_IPV4_ROUTE,
            libc::RTNLGRP_IPV6_IFADDR,
            libc::RTNLGRP_IPV6_ROUTE,
            RTNLGRP_NEXTHOP,
        ];
        let socket = subscribe(libc::NETLINK_ROUTE, &groups, 0)?;
        set_receive_buffer(socket.as_fd(), LARGE_BUFFER_LEN)?;
        Ok(Self(socket))
    }

    /// Whether an address or a route may have changed since the last call. Does not block.
    ///
    /// The kernel deletes the IPv4 routes of a link that goes down without a notification, so that counts as
    /// a change, unless the link is a bridge port or `is_ignored_group` holds for its group.
    #[must_use]
    pub fn drain(&self, is_ignored_group: fn(u32) -> bool) -> bool {
        self.drain_selected(is_ignored_group, &mut |_| true)
    }

    /// Like [`drain`](Self::drain), but a route that was added or deleted counts only if `counts` says so. One
    /// that only names a next-hop object is shown without next hops.
    #[must_use]
    pub fn drain_selected(
        &self,
        is_ignored_group: fn(u32) -> bool,
        counts: &mut dyn FnMut(RouteEntry<'_>) -> bool,
    ) -> bool {
        let mut has_changed = false;
        let mut buffer = [0; MAX_NOTIFICATION_LEN];
        for _ in 0..MAX_DRAINED {
            match receive(&self.0, &mut buffer) {
                Ok(Some(Notification::Message(message))) => {
                    has_changed = has_changed
                        || changes_routes(message, is_ignored_group, counts).unwrap_or(true);
                }
                Ok(Some(Notification::Dropped)) => has_changed = true,
                Ok(None) => return has_changed,
                Err(_) => break,
            }
        }
        true
    }
}

/// Returns `None` if the notification cannot be read.
fn changes_routes(
    message: Message<'_>,
    is_ignored_group: fn(u32) -> bool,
    counts: &mut dyn FnMut(RouteEntry<'_>) -> bool,
) -> Option<bool> {
    let family = i32::from(*message.body.first()?);
    let is_ipv6 = family == libc::AF_INET6;

    match message.kind {
        libc::RTM_NEWADDR | libc::RTM_DELADDR => {
            let &[_, _, _, scope] = message.body.first_chunk()?;
            Some(!is_ipv6 || scope != libc::RT_SCOPE_LINK)
        }
        libc::RTM_NEWROUTE | libc::RTM_DELROUTE => {
            let (&[_, prefix_len, _, _, table, protocol, ..], attributes) =
                message.body.split_first_chunk::<12>()?;
            let is_to_workload =
                protocol == Ownership::PROTOCOL && prefix_len == if is_ipv6 { 128 } else { 32 };
            let dest = find(attributes, libc::RTA_DST).unwrap_or_default();
            let is_link_local = is_ipv6 && dest.starts_with(&[0xfe, 0x80, 0, 0]);
            if table == libc::RT_TABLE_LOCAL || is_link_local || is_to_workload {
                return Some(false);
            }
            Some(counts(decode_route(message.body).ok()??.entry()))
        }
        libc::RTM_NEWLINK if family == libc::AF_UNSPEC => {
            let link = decode_link(message.body).ok()?;
            let may_have_routes = !link.is_bridge_port && !is_ignored_group(link.group.into());
            Some(link.has_gone_down() && may_have_routes)
        }
        kind => Some(matches!(kind, RTM_NEWNEXTHOP | RTM_DELNEXTHOP)),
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
        while let Ok(Some(_)) = receive(&self.0, &mut []) {}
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
/// learns, which would cause constant wake-ups. Poll this periodically instead, in the namespace that it
/// was opened in. Settings that come and go with their link are left out.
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
        let socket = subscribe(libc::NETLINK_ROUTE, &groups, 0)?;
        set_receive_buffer(socket.as_fd(), LARGE_BUFFER_LEN)?;
        Ok(Self(socket))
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
        let mut buffer = [0; MAX_NOTIFICATION_LEN];
        loop {
            match receive(&self.0, &mut buffer) {
                Ok(Some(Notification::Message(message))) => {
                    has_changed =
                        has_changed || is_changed_setting(message, counts).unwrap_or(true);
                }
                Ok(Some(Notification::Dropped)) => has_changed = true,
                Ok(None) => return has_changed,
                Err(_) => return true,
            }
        }
    }
}

/// Whether a notification is about a sysctl or a configured entry of a link that stays. `counts` gets its
/// type and the state of the entry.
fn is_changed_setting(message: Message<'_>, counts: fn(u16, u16) -> bool) -> Option<bool> {
    if !(libc::RTM_NEWNEIGH..=libc::RTM_GETNEIGH).contains(&message.kind) {
        // A new link announces all its sysctls in one message, whereas a change has just one.
        let sysctls = message.body.get(4..)?;
        let is_new_link = [NETCONFA_FORWARDING, NETCONFA_PROXY_NEIGH]
            .iter()
            .all(|sysctl| find(sysctls, *sysctl).is_some());
        return Some(message.kind == libc::RTM_NEWNETCONF && !is_new_link);
    }

    // The start of a `struct ndmsg`.
    let [family, .., state0, state1] = *message.body.first_chunk::<10>()?;
    let state = u16::from_ne_bytes([state0, state1]);

    // A deleted neighbour has lost its state, but a non-zero port id shows that a process requested
    // the change.
    let is_static_fdb_entry = i32::from(family) == libc::AF_BRIDGE && state & libc::NUD_NOARP != 0;
    let is_set = message.port != 0 || is_static_fdb_entry || state & libc::NUD_PERMANENT != 0;
    if !is_set || !counts(message.kind, state) {
        return Some(false);
    }

    // For a link that is gone, `nix` returns an empty name.
    let link = if_indextoname(index_in_header(message.body)?);
    Some(link.is_ok_and(|name| !name.is_empty()))
}

enum Notification<'a> {
    Message(Message<'a>),
    /// The kernel has dropped notifications, or this one did not fit into the buffer.
    Dropped,
}

/// Reads the next notification, if there is one. The kernel discards what does not fit into `buffer`.
fn receive<'a>(socket: &Socket, buffer: &'a mut [u8]) -> io::Result<Option<Notification<'a>>> {
    let len = loop {
        match recv(socket.as_raw_fd(), buffer, MsgFlags::MSG_DONTWAIT) {
            Ok(len) => break len,
            Err(Errno::EAGAIN) => return Ok(None),
            Err(Errno::ENOBUFS) => return Ok(Some(Notification::Dropped)),
            Err(Errno::EINTR) => {}
            Err(errno) => return Err(errno.into()),
        }
    };

    let message = buffer
        .get(..len)
        .and_then(|bytes| messages(bytes).next()?.ok());
    Ok(Some(
        message.map_or(Notification::Dropped, Notification::Message),
    ))
}

const RTM_NEWNEXTHOP: u16 = 104;
const RTM_DELNEXTHOP: u16 = 105;
const XFRMNLGRP_EXPIRE: u32 = 2;
const XFRMNLGRP_POLICY: u32 = 4;
/// In bytes.
const RECEIVE_BUFFER_LEN: usize = 64 * 1024;
/// Enough for all but the links of cards with many virtual functions.
const MAX_NOTIFICATION_LEN: usize = 8192;
const NETCONFA_FORWARDING: u16 = 2;
const NETCONFA_PROXY_NEIGH: u16 = 5;
