//! Preserves in-flight UDP queries across a restart.
//!
//! A query that is waiting for an upstream server has already been read from its socket, and the
//! client would take seconds to retry it. Such queries are therefore recorded in a memfd held by
//! the socket keeper, and the next data plane forwards them again. All servers share the file to
//! avoid spending a descriptor per workload.
//!
//! ```text
//!   slot: length of the query (2; 0 if free) │ client's port (2) │ client's address (4) │
//!         server's namespace (8) │ server's address (4) │ query
//! ```

use std::{
    collections::BTreeMap,
    fs::File,
    io,
    net::{Ipv4Addr, SocketAddr},
    os::{fd::AsFd, unix::fs::FileExt},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use nix::sys::memfd::{MFdFlags, memfd_create};
use overlay_linux::keeper::{Kept, SocketKeeper};

use super::ServerId;

/// The pending queries of all servers. Clones share them.
#[derive(Clone, Debug)]
pub(super) struct PendingQueries(Arc<Mutex<Slots>>);

#[derive(Debug, Default)]
struct Slots {
    keeper: SocketKeeper,
    /// `None` before the first query.
    file: Option<(File, Kept)>,
    count: u64,
    free: Vec<Slot>,
    used: BTreeMap<Slot, ServerId>,
    /// Queries inherited from the previous data plane whose servers have not started yet.
    inherited: BTreeMap<ServerId, Vec<PendingQuery>>,
}

/// The position of a query in the file.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct Slot(u64);

/// A query that the previous data plane left unanswered.
#[derive(Debug)]
pub(super) struct PendingQuery {
    pub(super) slot: Slot,
    pub(super) client: SocketAddr,
    pub(super) packet: Vec<u8>,
}

impl PendingQueries {
    /// Takes over the previous data plane's file, if there is one.
    pub(super) fn claim(keeper: &SocketKeeper) -> Self {
        let mut slots = Slots {
            file: keeper.claim(NAME).map(|(fd, kept)| (fd.into(), kept)),
            keeper: keeper.clone(),
            ..Slots::default()
        };

        while let Some(bytes) = slots.read(Slot(slots.count)) {
            let slot = slots.grow();
            match parse(slot, &bytes) {
                Some((server, query)) => {
                    slots.used.insert(slot, server);
                    slots.inherited.entry(server).or_default().push(query);
                }
                None => slots.free.push(slot),
            }
        }
        Self(Arc::new(Mutex::new(slots)))
    }

    /// Takes the queries that `server` left unanswered in the previous data plane.
    pub(super) fn take_inherited(&self, server: ServerId) -> Vec<PendingQuery> {
        self.slots().inherited.remove(&server).unwrap_or_default()
    }

    /// Records a query. Returns `None` if that is not possible, in which case the query can still
    /// be forwarded but will not survive a restart.
    pub(super) fn insert(
        &self,
        server: ServerId,
        client: SocketAddr,
        packet: &[u8],
    ) -> Option<Slot> {
        let SocketAddr::V4(client) = client else {
            return None;
        };
        if packet.len() > SLOT_LEN - HEADER_LEN {
            return None;
        }

        // Pad the record to a whole slot, because `claim` stops at the first short read.
        let mut bytes = Vec::with_capacity(SLOT_LEN);
        bytes.extend(u16::try_from(packet.len()).ok()?.to_be_bytes());
        bytes.extend(client.port().to_be_bytes());
        bytes.extend(client.ip().octets());
        bytes.extend(server.namespace.to_be_bytes());
        bytes.extend(server.addr.octets());
        bytes.extend(packet);
        bytes.resize(SLOT_LEN, 0);

        let mut slots = self.slots();
        let slot = slots.free.pop().unwrap_or_else(|| slots.grow());
        if slots.write(slot, &bytes).is_err() {
            slots.free.push(slot);
            return None;
        }
        slots.used.insert(slot, server);
        Some(slot)
    }

    pub(super) fn remove(&self, slot: Slot) {
        self.slots().remove(slot);
    }

    /// Drops the queries of servers that no longer exist and so will never answer them.
    pub(super) fn retain(&self, is_kept: impl Fn(&ServerId) -> bool) {
        let mut slots = self.slots();
        slots.inherited.retain(|server, _| is_kept(server));

        let abandoned: Vec<Slot> = slots
            .used
            .iter()
            .filter(|(_, server)| !is_kept(server))
            .map(|(slot, _)| *slot)
            .collect();
        for slot in abandoned {
            slots.remove(slot);
        }
    }

    fn slots(&self) -> MutexGuard<'_, Slots> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Slots {
    fn remove(&mut self, slot: Slot) {
        if self.used.remove(&slot).is_some() {
            // A length of zero marks the slot as free. If the write fails, the worst outcome is
            // that the next data plane answers the query again.
            let _ = self.write(slot, &[0, 0]);
            self.free.push(slot);
        }
    }

    const fn grow(&mut self) -> Slot {
        self.count += 1;
        Slot(self.count - 1)
    }

    fn read(&self, slot: Slot) -> Option<[u8; SLOT_LEN]> {
        let (file, _) = self.file.as_ref()?;
        let mut bytes = [0; SLOT_LEN];
        file.read_exact_at(&mut bytes, slot.offset()).ok()?;
        Some(bytes)
    }

    fn write(&mut self, slot: Slot, bytes: &[u8]) -> io::Result<()> {
        let (file, _) = match &mut self.file {
            Some(file) => file,
            empty => {
                let fd = memfd_create("dns-pending", MFdFlags::MFD_CLOEXEC)?;
                let kept = self.keeper.keep(NAME, fd.as_fd());
                empty.insert((fd.into(), kept))
            }
        };
        file.write_all_at(bytes, slot.offset())
    }
}

impl Slot {
    const fn offset(self) -> u64 {
        self.0 * SLOT_LEN as u64
    }
}

/// Parses a slot, returning `None` if it is free.
fn parse(slot: Slot, bytes: &[u8]) -> Option<(ServerId, PendingQuery)> {
    let (len, rest) = bytes.split_first_chunk::<2>()?;
    let (port, rest) = rest.split_first_chunk::<2>()?;
    let (addr, rest) = rest.split_first_chunk::<4>()?;
    let (namespace, rest) = rest.split_first_chunk::<8>()?;
    let (server_addr, rest) = rest.split_first_chunk::<4>()?;

    let packet = rest.get(..u16::from_be_bytes(*len).into())?;
    if packet.is_empty() {
        return None;
    }

    let server = ServerId {
        namespace: u64::from_be_bytes(*namespace),
        addr: Ipv4Addr::from(*server_addr),
    };
    let query = PendingQuery {
        slot,
        client: (Ipv4Addr::from(*addr), u16::from_be_bytes(*port)).into(),
        packet: packet.to_vec(),
    };
    Some((server, query))
}

/// The name under which the keeper holds the file.
const NAME: &str = "dns pending";
const HEADER_LEN: usize = 20;
/// Enough for a query with the longest possible name (271 bytes) plus options.
const SLOT_LEN: usize = 512;
