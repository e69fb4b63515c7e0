//! The UDP queries that wait for an upstream server.
//!
//! They have left the socket, and their clients would repeat them only after seconds. So they are
//! written to a file in memory that the keeper holds, and the next data plane forwards them again.
//!
//! ```text
//!   slot: length of the query (2; 0 if free) │ client's port (2) │ client's address (4) │ query
//! ```

use std::{
    fs::File,
    io,
    net::{Ipv4Addr, SocketAddr},
    os::{fd::AsFd, unix::fs::FileExt},
};

use nix::sys::memfd::{MFdFlags, memfd_create};
use overlay_linux::keeper::{Kept, SocketKeeper};

use super::ServerId;

/// The pending queries of one server.
#[derive(Debug)]
pub(super) struct PendingQueries {
    keeper: SocketKeeper,
    name: String,
    /// `None` before the first query.
    file: Option<(File, Kept)>,
    slot_count: u64,
    free_slots: Vec<Slot>,
}

/// The position of a query in the file.
#[derive(Clone, Copy, Debug)]
pub(super) struct Slot(u64);

/// A query that the last data plane has not answered.
#[derive(Debug)]
pub(super) struct PendingQuery {
    pub(super) slot: Slot,
    pub(super) client: SocketAddr,
    pub(super) packet: Vec<u8>,
}

impl PendingQueries {
    /// Continues with the file of the last data plane, and returns its queries.
    pub(super) fn claim(keeper: &SocketKeeper, id: ServerId) -> (Self, Vec<PendingQuery>) {
        let name = id.socket_name("pending");
        let mut pending = Self {
            file: keeper.claim(&name).map(|(fd, kept)| (fd.into(), kept)),
            keeper: keeper.clone(),
            name,
            slot_count: 0,
            free_slots: Vec::new(),
        };

        let mut queries = Vec::new();
        while let Some(bytes) = pending.read(Slot(pending.slot_count)) {
            let slot = pending.new_slot();
            match parse(slot, &bytes) {
                Some(query) => queries.push(query),
                None => pending.free_slots.push(slot),
            }
        }
        (pending, queries)
    }

    /// `None` if the query is not recorded. It is forwarded all the same.
    pub(super) fn insert(&mut self, client: SocketAddr, packet: &[u8]) -> Option<Slot> {
        let SocketAddr::V4(client) = client else {
            return None;
        };
        if packet.len() > SLOT_LEN - HEADER_LEN {
            return None;
        }

        let mut bytes = Vec::with_capacity(SLOT_LEN);
        bytes.extend(u16::try_from(packet.len()).ok()?.to_be_bytes());
        bytes.extend(client.port().to_be_bytes());
        bytes.extend(client.ip().octets());
        bytes.extend(packet);
        bytes.resize(SLOT_LEN, 0);

        let slot = self.free_slots.pop().unwrap_or_else(|| self.new_slot());
        if self.write(slot, &bytes).is_err() {
            self.free_slots.push(slot);
            return None;
        }
        Some(slot)
    }

    pub(super) fn remove(&mut self, slot: Slot) {
        let _ = self.write(slot, &[0, 0]); // at worst, the query is answered twice
        self.free_slots.push(slot);
    }

    const fn new_slot(&mut self) -> Slot {
        self.slot_count += 1;
        Slot(self.slot_count - 1)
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
                let kept = self.keeper.keep(&self.name, fd.as_fd());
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

/// `None` if the slot is free.
fn parse(slot: Slot, bytes: &[u8]) -> Option<PendingQuery> {
    let (len, rest) = bytes.split_first_chunk::<2>()?;
    let (port, rest) = rest.split_first_chunk::<2>()?;
    let (addr, rest) = rest.split_first_chunk::<4>()?;

    let packet = rest.get(..u16::from_be_bytes(*len).into())?;
    (!packet.is_empty()).then(|| PendingQuery {
        slot,
        client: (Ipv4Addr::from(*addr), u16::from_be_bytes(*port)).into(),
        packet: packet.to_vec(),
    })
}

const HEADER_LEN: usize = 8;
/// A query with the longest name has 271 bytes, and its options few more.
const SLOT_LEN: usize = 512;
