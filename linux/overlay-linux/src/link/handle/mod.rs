pub(super) mod dump;
pub(super) mod lists;
pub(super) mod other_namespaces;
pub(super) mod watch;

use std::collections::BTreeSet;
use std::fmt;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use netlink_packet_core::{Emitable, NLM_F_CREATE, NLM_F_REPLACE};
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::link::{LinkFlags, LinkMessage};
use netlink_packet_route::route::{RouteAttribute, RouteProtocol};
use nix::errno::Errno;
use nix::libc::NETLINK_ROUTE;

use self::watch::Watch;
use super::decode::{self, RawLink};
use super::desired::Desired;
use super::device::Link;
use super::encode;
use super::error::LinkError;
use super::name::LinkName;
use super::route::{Route, Rule};
use crate::netlink::{Malformed, RequestError, Socket};
use crate::netns::{NetNs, visit};

/// A handle to the links, addresses and routes of the network namespace in which it was opened,
/// usable from any thread.
///
/// Requests block for microseconds, and concurrent requests are serialized.
///
/// ```no_run
/// use ipnet::IpNet;
/// use overlay_linux::link::{Desired, Link, LinkName, Netlink, Ownership};
///
/// let bridge = Link::bridge().with_address("10.0.1.1/24".parse::<IpNet>()?);
/// let mut desired = Desired::default();
/// desired.links.insert(LinkName::new("br-web")?, bridge);
///
/// // Links from earlier runs of this program are deleted. Those of other programs stay.
/// let ownership = Ownership::new("my-orchestrator");
/// print!("{}", Netlink::open()?.reconcile(&ownership, &desired)?);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Netlink {
    netns: NetNs,
    socket: Mutex<Socket>,
    /// Whether it reads only the beginning of long lists.
    is_limited: bool,
    /// An LRU cache of sockets in other namespaces, most recent last. Keeping them all would cost two
    /// descriptors per namespace.
    others: Mutex<Vec<Arc<Self>>>,
    watch: Option<Mutex<Watch>>,
}

impl Netlink {
    /// Opens the namespace of the calling thread.
    ///
    /// # Errors
    ///
    /// Fails if the netlink socket or `/proc/thread-self/ns/net` cannot be opened.
    pub fn open() -> io::Result<Self> {
        let socket = Mutex::new(Socket::open(NETLINK_ROUTE)?);
        Ok(Self {
            netns: NetNs::current()?,
            socket,
            is_limited: false,
            others: Mutex::default(),
            watch: None,
        })
    }

    /// Opens another namespace, whose programs may have filled it with any number of entries.
    ///
    /// The handle reads about 1,000 links, 4,000 routes, and 13,000 entries of the other lists.
    /// With more links or addresses, whatever needs them all fails with [`LinkError::TooMany`]. Further
    /// neighbours, policy rules and [routes](Self::routes_including) are left out.
    ///
    /// # Errors
    ///
    /// See [`open`](Self::open) and [`NetNs::run`].
    pub fn open_in(netns: &NetNs) -> io::Result<Self> {
        Ok(Self {
            is_limited: true,
            ..visit(netns, Self::open)??
        })
    }

    /// The namespace.
    #[must_use]
    pub const fn netns(&self) -> &NetNs {
        &self.netns
    }

    /// Brings a link up.
    ///
    /// # Errors
    ///
    /// [`LinkError::NoLink`] if the link does not exist, or [`LinkError::Rejected`] if the kernel
    /// rejects the request.
    pub fn set_up(&self, name: &LinkName) -> Result<(), LinkError> {
        let request = RouteNetlinkMessage::SetLink(encode::link_up(name, true));
        self.request(&request, 0)
            .map_err(|error| LinkError::new(format!("link {name:?}: set up"), Some(name), error))?;
        Ok(())
    }

    /// Whether a link is administratively up.
    ///
    /// # Errors
    ///
    /// See [`set_up`](Self::set_up).
    pub fn is_up(&self, name: &LinkName) -> Result<bool, LinkError> {
        Ok(self.existing_link(name)?.up)
    }

    /// Takes a link down.
    ///
    /// # Errors
    ///
    /// See [`set_up`](Self::set_up).
    pub fn set_down(&self, name: &LinkName) -> Result<(), LinkError> {
        let request = RouteNetlinkMessage::SetLink(encode::link_up(name, false));
        self.request(&request, 0).map_err(|error| {
            LinkError::new(format!("link {name:?}: set down"), Some(name), error)
        })?;
        Ok(())
    }

    /// Makes a link receive all multicast frames, even for groups that no socket has joined
    /// (`allmulticast`).
    ///
    /// # Errors
    ///
    /// See [`set_up`](Self::set_up).
    pub fn receive_all_multicast(&self, name: &LinkName) -> Result<(), LinkError> {
        let mut message = encode::named_link(name);
        message.header.change_mask = LinkFlags::AllMulti;
        message.header.flags = LinkFlags::AllMulti;

        let operation = format!("link {name:?}: receive all multicast");
        self.request(&RouteNetlinkMessage::SetLink(message), 0)
            .map_err(|error| LinkError::new(operation, Some(name), error))?;
        Ok(())
    }

    /// Deletes a link regardless of its owner, like `ip link delete`. Returns `false` if it does
    /// not exist.
    ///
    /// # Errors
    ///
    /// [`LinkError::Rejected`], such as `EPERM`, or `EOPNOTSUPP` for `lo`.
    pub fn delete_link(&self, name: &LinkName) -> Result<bool, LinkError> {
        match self.request(&RouteNetlinkMessage::DelLink(encode::named_link(name)), 0) {
            Ok(()) => Ok(true),
            Err(RequestError::Rejected {
                errno: Errno::ENODEV,
                ..
            }) => Ok(false),
            Err(error) => Err(LinkError::new(
                format!("link {name:?}: delete"),
                Some(name),
                error,
            )),
        }
    }

    /// Adds a rule that belongs to no [`Ownership`](super::Ownership), after those with the same
    /// preference.
    ///
    /// # Errors
    ///
    /// Fails if the kernel rejects the rule.
    pub fn add_unowned_rule(&self, rule: &Rule) -> Result<(), LinkError> {
        let request = RouteNetlinkMessage::NewRule(encode::rule(rule));
        self.request(&request, NLM_F_CREATE)
            .map_err(|cause| LinkError::new(format!("{rule}: add"), None, cause))?;
        Ok(())
    }

    /// Adds a route that belongs to no [`Ownership`](super::Ownership), as `ip route replace` does.
    /// No reconciliation deletes or restores it.
    ///
    /// # Errors
    ///
    /// Fails if the route's device does not exist or the kernel rejects the route.
    pub fn set_unowned_route(&self, route: &Route) -> Result<(), LinkError> {
        self.set_unowned_route_with_metric(route, None)
    }

    /// Like [`set_unowned_route`](Self::set_unowned_route). Only a route with the same metric is replaced.
    ///
    /// # Errors
    ///
    /// Fails if the route's device does not exist or the kernel rejects the route.
    pub fn set_unowned_route_with_metric(
        &self,
        route: &Route,
        metric: Option<u32>,
    ) -> Result<(), LinkError> {
        let error = |cause| LinkError::new(format!("{route}: set"), route.dev.as_ref(), cause);

        // For a missing device, pass an index that cannot exist so that the kernel reports the error.
        let mut index = None;
        if let Some(dev) = &route.dev {
            index = Some(self.index_of(dev).map_err(error)?.unwrap_or(u32::MAX));
        }

        // `Boot` is the protocol that `ip route` uses. With our own, reconciliation would consider the route owned.
        let mut message = encode::route(index, route);
        message.header.protocol = RouteProtocol::Boot;
        message
            .attributes
            .extend(metric.map(RouteAttribute::Priority));

        let request = RouteNetlinkMessage::NewRoute(message);
        self.request(&request, NLM_F_CREATE | NLM_F_REPLACE)
            .map_err(error)?;
        Ok(())
    }

    /// The link of this name, which must exist.
    pub(super) fn existing_link(&self, name: &LinkName) -> Result<RawLink, LinkError> {
        let operation = format!("link {name:?}: read");
        match self.link_by_name(name) {
            Ok(Some(link)) => Ok(link),
            Ok(None) => {
                let name = name.clone();
                Err(LinkError::NoLink { operation, name })
            }
            Err(error) => Err(LinkError::new(operation, Some(name), error)),
        }
    }

    /// Looks up the index of a link, which is much cheaper than decoding all of it.
    pub(super) fn index_of(&self, name: &LinkName) -> Result<Option<u32>, RequestError> {
        self.find_index(encode::named_link(name))
    }

    pub(super) fn find_index(&self, link: LinkMessage) -> Result<Option<u32>, RequestError> {
        self.find_link(link, |body| decode::index_in_header(body).ok_or(Malformed))
    }

    /// The id by which notifications name this handle as the cause of a change.
    pub(crate) fn port(&self) -> io::Result<u32> {
        self.socket
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .port()
    }

    /// Looks up a link by name.
    pub(super) fn link_by_name(&self, name: &LinkName) -> Result<Option<RawLink>, RequestError> {
        self.find_link(encode::named_link(name), decode::link)
    }

    pub(super) fn link_by_index(&self, index: u32) -> Result<Option<RawLink>, LinkError> {
        self.find_link(encode::indexed_link(index), decode::link)
            .map_err(|error| LinkError::new(format!("link {index}: read"), None, error))
    }

    fn find_link<T>(
        &self,
        mut link: LinkMessage,
        decode: fn(&[u8]) -> Result<T, Malformed>,
    ) -> Result<Option<T>, RequestError> {
        link.attributes.push(encode::WITHOUT_STATS);
        match self.query(&RouteNetlinkMessage::GetLink(link), decode) {
            Err(RequestError::Rejected {
                errno: Errno::ENODEV,
                ..
            }) => Ok(None),
            reply => reply.map(Some),
        }
    }

    /// Returns a handle to another namespace, cached until it is evicted or
    /// [`close_others`](Self::close_others) drops it.
    pub(super) fn other(&self, netns: &NetNs) -> io::Result<Arc<Self>> {
        let mut others = self.others.lock().unwrap_or_else(PoisonError::into_inner);
        let other = match others.iter().position(|other| other.netns == *netns) {
            Some(position) => others.remove(position),
            // Both ends of a veth pair may be in our own namespace, which is read in full.
            None if *netns == self.netns => Arc::new(visit(netns, Self::open)??),
            None => Arc::new(Self::open_in(netns)?),
        };

        if others.len() == MAX_OPEN_OTHERS {
            others.remove(0);
        }
        others.push(Arc::clone(&other));
        Ok(other)
    }

    /// Closes the sockets in namespaces that are no longer in use, since an open socket keeps its
    /// namespace alive.
    pub(super) fn close_others(&self, desired: &Desired) {
        let in_use = other_namespaces_of(desired);
        self.retain_others(|inode| in_use.contains(&inode));
        self.retain_watched(|inode| in_use.contains(&inode));
    }

    /// The same for the namespaces that `from` uses and `to` does not.
    pub(super) fn close_left(&self, from: &Desired, to: &Desired) {
        let left = &other_namespaces_of(from) - &other_namespaces_of(to);
        self.retain_others(|inode| !left.contains(&inode));
        self.stop_watching(&left);
    }

    fn retain_others(&self, is_kept: impl Fn(u64) -> bool) {
        let mut others = self.others.lock().unwrap_or_else(PoisonError::into_inner);
        others.retain(|other| is_kept(other.netns.inode()));
    }

    /// Sends a request for a change.
    pub(super) fn request(
        &self,
        message: &RouteNetlinkMessage,
        flags: u16,
    ) -> Result<(), RequestError> {
        let mut socket = self.socket.lock().unwrap_or_else(PoisonError::into_inner);
        socket.request(
            message.message_type(),
            flags,
            &[&body(message)?],
            |_| Ok(()),
        )
    }

    /// Asks for one object. If it does not exist, the kernel says so with an error.
    pub(super) fn query<T>(
        &self,
        message: &RouteNetlinkMessage,
        decode: fn(&[u8]) -> Result<T, Malformed>,
    ) -> Result<T, RequestError> {
        let mut object = None;
        let mut socket = self.socket.lock().unwrap_or_else(PoisonError::into_inner);
        socket.request(message.message_type(), 0, &[&body(message)?], |reply| {
            object = Some(decode(reply.body)?);
            Ok(())
        })?;
        object.ok_or(RequestError::Malformed)
    }
}

impl fmt::Debug for Netlink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Netlink").field(&self.netns).finish()
    }
}

fn other_namespaces_of(desired: &Desired) -> BTreeSet<u64> {
    let links = desired.links.values().filter_map(Link::in_other_namespace);
    links.map(|link| link.netns.inode()).collect()
}

fn body(message: &RouteNetlinkMessage) -> io::Result<Vec<u8>> {
    let mut body = Vec::new();
    message
        .emit(&mut body)
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
    Ok(body)
}

const MAX_OPEN_OTHERS: usize = 4;
