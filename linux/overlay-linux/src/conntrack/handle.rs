//! The handle: two netlink sockets in one network namespace.

use std::sync::{Mutex, MutexGuard, PoisonError};

use nix::errno::Errno;
use nix::libc::NETLINK_NETFILTER;

use super::entry::{Entry, port_filter};
use super::error::ConntrackError;
use crate::link::IpVersion;
use crate::netlink::{Malformed, RequestError, Socket, find_u32, netfilter_header};
use crate::netns::NetNs;

/// A handle to the conntrack table of the network namespace in which it was opened, usable from any
/// thread.
///
/// Listing entries takes milliseconds, because the kernel walks a single table shared by all
/// namespaces. Concurrent calls are serialized, and all require `CAP_NET_ADMIN` in the namespace.
///
/// ```no_run
/// use std::net::IpAddr;
///
/// use overlay_linux::conntrack::Conntrack;
///
/// // The backend 10.0.1.7 was removed, and no DNAT rule refers to it now.
/// let removed = IpAddr::from([10, 0, 1, 7]);
/// let deleted = Conntrack::open()?.delete_matching(|entry| {
///     entry.translated_destination().is_some_and(|to| to.ip() == removed)
/// })?;
/// println!("{deleted} entries deleted");
/// # Ok::<(), overlay_linux::conntrack::ConntrackError>(())
/// ```
#[derive(Debug)]
pub struct Conntrack {
    sockets: Mutex<Sockets>,
}

/// One socket lists the entries while the other deletes them.
#[derive(Debug)]
struct Sockets {
    list: Socket,
    delete: Socket,
}

impl Conntrack {
    /// Opens the namespace of the calling thread.
    ///
    /// # Errors
    /// [`ConntrackError::Unsupported`] if the kernel lacks netfilter, otherwise [`ConntrackError::Io`].
    pub fn open() -> Result<Self, ConntrackError> {
        let list = Socket::open(NETLINK_NETFILTER).map_err(ConntrackError::open)?;
        let delete = Socket::open(NETLINK_NETFILTER).map_err(ConntrackError::open)?;
        Ok(Self {
            sockets: Mutex::new(Sockets { list, delete }),
        })
    }

    /// Opens another namespace.
    ///
    /// # Errors
    /// See [`Conntrack::open`] and [`NetNs::run`].
    pub fn open_in(netns: &NetNs) -> Result<Self, ConntrackError> {
        crate::netns::visit(netns, Self::open)
            .map_err(|error| ConntrackError::new("enter the network namespace", error))?
    }

    /// Lists the entries of one IP version in no particular order. Concurrent deletions can cause
    /// an entry to appear twice.
    ///
    /// The result can be as large as `net.netfilter.nf_conntrack_max`. To delete entries without
    /// collecting them, use [`delete_matching`](Self::delete_matching).
    ///
    /// # Errors
    /// Fails if the dump does, with [`ConntrackError::Unsupported`] if the kernel lacks ctnetlink.
    pub fn entries(&self, ip_version: IpVersion) -> Result<Vec<Entry>, ConntrackError> {
        let mut entries = Vec::new();
        self.sockets()
            .for_each_entry(family(ip_version), &[], |_, entry| entries.push(entry))?;
        Ok(entries)
    }

    /// The number of entries, including expired ones. Takes microseconds.
    ///
    /// # Errors
    /// See [`entries`](Self::entries).
    pub fn count(&self) -> Result<u32, ConntrackError> {
        let operation = "count the tracked connections";
        let kind = (SUBSYSTEM << 8) | GET_STATS;
        let header = netfilter_header(ALL_FAMILIES, 0);

        let mut count = None;
        self.sockets()
            .delete
            .request(kind, 0, &[&header], |message| {
                let (_, attributes) = message.netfilter()?;
                count = find_u32(attributes, STATS_ENTRIES);
                Ok(())
            })
            .map_err(|error| ConntrackError::list(operation, error))?;

        count.ok_or(ConntrackError::Malformed { operation })
    }

    /// Deletes an entry. Returns `false` if it no longer exists, even if the same client has a new one.
    ///
    /// # Errors
    /// Fails if the request cannot be sent or the kernel rejects it.
    pub fn delete(&self, entry: &Entry) -> Result<bool, ConntrackError> {
        delete(&mut self.sockets().delete, entry)
    }

    /// Deletes the entries for which `is_stale` returns `true`, and returns how many there were.
    ///
    /// The next packet of such a connection is treated as new and goes through the current rules.
    /// Entries are streamed, so memory use is constant. A packet that the kernel is processing
    /// right now can still create an entry under the old rules; call this again if that matters.
    /// `is_stale` must not use this handle.
    ///
    /// # Errors
    /// See [`entries`](Self::entries) and [`delete`](Self::delete). One malformed or undeletable
    /// entry does not prevent the others from being deleted.
    pub fn delete_matching(
        &self,
        is_stale: impl FnMut(&Entry) -> bool,
    ) -> Result<usize, ConntrackError> {
        self.sockets().delete_matching(ALL_FAMILIES, &[], is_stale)
    }

    /// Like [`delete_matching`](Self::delete_matching), but only for connections to this destination
    /// port before NAT. `protocol` is the IANA number of TCP, UDP or SCTP.
    ///
    /// The kernel skips the other entries itself, which is about ten times as fast.
    ///
    /// # Errors
    /// See [`delete_matching`](Self::delete_matching).
    pub fn delete_matching_at_port(
        &self,
        ip_version: IpVersion,
        protocol: u8,
        port: u16,
        mut is_stale: impl FnMut(&Entry) -> bool,
    ) -> Result<usize, ConntrackError> {
        let attributes = port_filter(protocol, port);
        let filter = attributes.finish().unwrap_or_default();

        // A kernel that ignored the filter would have us delete other ports' entries, so apply it here as well.
        self.sockets()
            .delete_matching(family(ip_version), filter, |entry| {
                let is_selected =
                    entry.protocol == protocol && entry.original.destination_port == port;
                is_selected && is_stale(entry)
            })
    }

    /// Purges expired entries from all network namespaces. Takes milliseconds.
    ///
    /// The kernel can take up to a minute to collect them. Until then they count towards
    /// `nf_conntrack_max`, beyond which new connections are dropped.
    ///
    /// # Errors
    /// See [`entries`](Self::entries).
    pub fn delete_expired(&self) -> Result<(), ConntrackError> {
        // A dump reaps every expired entry that it walks past, even if its filter matches nothing.
        self.sockets().for_each_entry(NO_FAMILY, &[], |_, _| {})
    }

    fn sockets(&self) -> MutexGuard<'_, Sockets> {
        // Poisoning is harmless: if a caller's closure panicked mid-dump, the next dump discards
        // the leftovers.
        self.sockets.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Sockets {
    fn delete_matching(
        &mut self,
        family: u8,
        filter: &[u8],
        mut is_stale: impl FnMut(&Entry) -> bool,
    ) -> Result<usize, ConntrackError> {
        let mut deleted = 0;
        let mut last_error = None;
        self.for_each_entry(family, filter, |socket, entry| {
            // After a socket error, further deletions would only fail too.
            let broken = matches!(last_error, Some(ConntrackError::Io { .. }));
            if broken || !is_stale(&entry) {
                return;
            }

            match delete(socket, &entry) {
                Ok(existed) => deleted += usize::from(existed),
                Err(error) => last_error = Some(error),
            }
        })?;

        last_error.map_or(Ok(deleted), Err)
    }

    /// Passes each entry to `each`, with the socket for deletions.
    fn for_each_entry(
        &mut self,
        family: u8,
        filter: &[u8],
        mut each: impl FnMut(&mut Socket, Entry),
    ) -> Result<(), ConntrackError> {
        let operation = "list the tracked connections";
        self.list
            .discard_replies()
            .map_err(|error| ConntrackError::new(operation, error))?;

        let kind = (SUBSYSTEM << 8) | GET;
        let header = netfilter_header(family, 0);
        self.list
            .list(kind, &[&header, filter], |message| {
                let (_, attributes) = message.netfilter()?;
                each(&mut self.delete, Entry::parse(attributes).ok_or(Malformed)?);
                Ok(())
            })
            .map_err(|error| ConntrackError::list(operation, error))
    }
}

fn delete(socket: &mut Socket, entry: &Entry) -> Result<bool, ConntrackError> {
    let operation = "delete a tracked connection";
    let header = netfilter_header(family(IpVersion::of(entry.original.source)), 0);

    // A request without these attributes would delete all entries.
    let attributes = entry.id_attributes();
    let Some(id) = attributes.finish().filter(|id| !id.is_empty()) else {
        return Err(ConntrackError::Malformed { operation });
    };

    match socket.request((SUBSYSTEM << 8) | DELETE, 0, &[&header, id], |_| Ok(())) {
        Ok(()) => Ok(true),
        Err(RequestError::Rejected {
            errno: Errno::ENOENT,
            ..
        }) => Ok(false),
        Err(error) => Err(ConntrackError::new(operation, error)),
    }
}

/// The number of an IP version's protocol family.
const fn family(ip_version: IpVersion) -> u8 {
    match ip_version {
        IpVersion::V4 => 2,
        IpVersion::V6 => 10,
    }
}

const ALL_FAMILIES: u8 = 0;
/// A value above `AF_MAX`, which matches no entry.
const NO_FAMILY: u8 = u8::MAX;
/// `NFNL_SUBSYS_CTNETLINK`: the upper byte of each message type.
const SUBSYSTEM: u16 = 1;
/// `IPCTNL_MSG_CT_GET`.
const GET: u16 = 1;
/// `IPCTNL_MSG_CT_DELETE`.
const DELETE: u16 = 2;
/// `IPCTNL_MSG_CT_GET_STATS`.
const GET_STATS: u16 = 5;
/// `CTA_STATS_GLOBAL_ENTRIES`.
const STATS_ENTRIES: u16 = 1;
