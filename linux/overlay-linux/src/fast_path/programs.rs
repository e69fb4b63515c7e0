//! The loaded programs, and typed access to their maps.

use std::{collections::BTreeMap, io, net::IpAddr};

use nix::errno::Errno;

use super::{
    entries::{Destination, Key, Peer, Settings, Source, Traffic, decode_address, encode_address},
    object::{Object, Program},
    sys::{Loaded, Map},
};
use crate::link::IpVersion;

/// One instance of the programs and their maps. Attached programs keep working after it is dropped.
#[derive(Debug)]
pub struct Programs {
    /// Who may send.
    pub sources: Table<Key, Source>,
    /// Where frames go.
    pub destinations: Table<Key, Destination>,
    /// The other hosts, by their VTEPs.
    pub peers: Table<IpAddr, Peer>,
    settings: Map,
    traffic: Map,
    anchor: Map,
    loaded: BTreeMap<String, Loaded>,
}

/// A hash map that the programs read.
#[derive(Debug)]
pub struct Table<K, V> {
    map: Map,
    encode_key: fn(&K) -> Vec<u8>,
    encode_value: fn(&V) -> Vec<u8>,
    /// The bytes at the end of each value that belong to the programs, and start out as zeros.
    scratch_len: usize,
}

impl Programs {
    /// Loads the programs. They do nothing until they are attached, configured and anchored.
    ///
    /// # Errors
    ///
    /// [`PermissionDenied`](io::ErrorKind::PermissionDenied) without `CAP_BPF` and `CAP_NET_ADMIN` in
    /// the initial user namespace. Other errors mean that the kernel or this build lacks a feature.
    pub fn load() -> io::Result<Self> {
        let Object { mut maps, programs } = Object::load()?;
        let mut take = |name| maps.remove(name).expect("maps.h declares it");

        Ok(Self {
            sources: Table::new(take("sources"), Key::encode, Source::encode),
            destinations: Table::new(take("destinations"), Key::encode, Destination::encode),
            peers: Table {
                scratch_len: Peer::LEASES_LEN,
                ..Table::new(take(PEERS), encode_address, Peer::encode)
            },
            settings: take(SETTINGS),
            traffic: take(TRAFFIC),
            anchor: take("anchor"),
            loaded: programs,
        })
    }

    /// Sets the host's settings. `None` suspends all programs at once.
    ///
    /// # Errors
    ///
    /// See `bpf(2)`.
    pub fn configure(&self, settings: Option<&Settings>) -> io::Result<()> {
        match settings {
            Some(settings) => self.settings.insert(&FIRST, &settings.encode()),
            None => suspend(&self.settings),
        }
    }

    /// Ties the programs to a link: they stop forwarding when it is deleted.
    ///
    /// # Errors
    ///
    /// The calling thread's namespace has no link with this index.
    pub fn set_anchor(&self, link: u32) -> io::Result<()> {
        self.anchor.insert(&FIRST, &link.to_ne_bytes())
    }

    /// The counters of a [slot](Peer::slot).
    ///
    /// # Errors
    ///
    /// There is no such slot.
    pub fn traffic(&self, slot: u32) -> io::Result<Traffic> {
        read_traffic(&self.traffic, &slot.to_ne_bytes())
    }

    /// Sets the counters of a slot, before it is given to a peer.
    ///
    /// # Errors
    ///
    /// There is no such slot.
    pub fn set_traffic(&self, slot: u32, traffic: Traffic) -> io::Result<()> {
        self.traffic.insert(&slot.to_ne_bytes(), &traffic.encode())
    }

    /// The packets that have passed between links of this host.
    ///
    /// # Errors
    ///
    /// See `bpf(2)`.
    pub fn local_packets(&self) -> io::Result<u64> {
        Ok(read_traffic(&self.traffic, &FIRST)?.sent_packets)
    }

    /// Sends a datagram to a peer's VXLAN port in the same way as traffic. Returns `false` if there is
    /// no lease, which an ordinary datagram that starts with the byte 1 would have granted.
    ///
    /// # Errors
    ///
    /// The payload is not 22 bytes followed by at least 40 zeros.
    pub fn send_probe(&self, vtep: IpAddr, payload: &[u8]) -> io::Result<bool> {
        let (start, padding) = payload
            .split_first_chunk::<22>()
            .filter(|(_, rest)| rest.len() >= 40 && rest.iter().all(|byte| *byte == 0))
            .ok_or(io::ErrorKind::InvalidInput)?;

        // The kernel only encapsulates frames that claim to hold an IP packet.
        let ethernet = [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0x08, 0];
        let mut frame = [ethernet.as_slice(), &encode_address(&vtep), start].concat();
        frame.resize(ethernet.len() + padding.len(), 0);
        Ok(self.by_symbol("probe").run(&frame)? == TC_ACT_OK)
    }

    pub(super) fn program(&self, program: Program) -> &Loaded {
        self.by_symbol(program.symbol())
    }

    fn by_symbol(&self, symbol: &str) -> &Loaded {
        self.loaded.get(symbol).expect("programs.c defines it")
    }
}

impl<K, V> Table<K, V> {
    const fn new(map: Map, encode_key: fn(&K) -> Vec<u8>, encode_value: fn(&V) -> Vec<u8>) -> Self {
        Self {
            map,
            encode_key,
            encode_value,
            scratch_len: 0,
        }
    }

    /// Sets or removes an entry. A full table ignores new keys, whose packets take the ordinary path.
    ///
    /// # Errors
    ///
    /// The kernel is out of memory.
    pub fn set(&self, key: &K, value: Option<&V>) -> io::Result<()> {
        let key = (self.encode_key)(key);
        match value {
            Some(value) => self.insert(&key, &(self.encode_value)(value)),
            None => self.map.remove(&key),
        }
    }

    /// Reads the table, and changes what differs from `entries`.
    ///
    /// # Errors
    ///
    /// The kernel is out of memory, or another process keeps changing the table.
    pub fn reconcile(&self, entries: &BTreeMap<K, V>) -> io::Result<()> {
        let wanted: BTreeMap<_, _> = entries
            .iter()
            .map(|(key, value)| ((self.encode_key)(key), (self.encode_value)(value)))
            .collect();

        for key in self.map.keys()? {
            if !wanted.contains_key(&key) {
                self.map.remove(&key)?;
            }
        }
        for (key, value) in &wanted {
            if !self
                .map
                .get(key)?
                .is_some_and(|found| found.starts_with(value))
            {
                self.insert(key, value)?;
            }
        }
        Ok(())
    }

    fn insert(&self, key: &[u8], value: &[u8]) -> io::Result<()> {
        let value = [value, &vec![0; self.scratch_len]].concat();
        match self.map.insert(key, &value) {
            Err(error) if error.raw_os_error() == Some(Errno::E2BIG as i32) => Ok(()),
            result => result,
        }
    }
}

/// Suspends the instance that `program` belongs to, and returns its counters by VTEP.
pub(super) fn retire(
    program: &Loaded,
    version: IpVersion,
) -> io::Result<BTreeMap<IpAddr, Traffic>> {
    let maps = Vec::from_iter(program.map_ids.iter().flat_map(|id| Map::by_id(*id)));
    let find = |name| {
        maps.iter()
            .find(|map| map.name == name)
            .ok_or(Errno::ENOENT)
    };
    suspend(find(SETTINGS)?)?;

    let mut counters = BTreeMap::new();
    for key in find(PEERS)?.keys()? {
        if let Some(vtep) = decode_address(&key, version)
            && let Some(peer) = find(PEERS)?.get(&key)?
            && let Some(slot) = peer.first_chunk()
        {
            counters.insert(vtep, read_traffic(find(TRAFFIC)?, slot)?);
        }
    }
    Ok(counters)
}

/// Clears only `is_active`, because a running program may still be reading the other fields.
fn suspend(settings: &Map) -> io::Result<()> {
    let mut value = settings.get(&FIRST)?.ok_or(Errno::ENOENT)?;
    *value.first_chunk_mut::<4>().ok_or(Errno::EINVAL)? = [0; 4];
    settings.insert(&FIRST, &value)
}

fn read_traffic(map: &Map, slot: &[u8; 4]) -> io::Result<Traffic> {
    Ok(Traffic::decode(&map.get(slot)?.ok_or(Errno::ENOENT)?))
}

// Other versions read these maps when they take over. The settings must always start with `is_active`,
// and the other two need new names if their keys, slots or counters change.
const SETTINGS: &str = "settings";
const PEERS: &str = "peers";
const TRAFFIC: &str = "traffic";

const FIRST: [u8; 4] = [0; 4];
const TC_ACT_OK: u32 = 0;
