use std::{
    collections::{BTreeSet, HashMap},
    net::IpAddr,
    time::Instant,
};

use super::{
    learned::LearnedTable,
    network::{Location, Network, NetworkError, PortId},
};
use crate::{MacAddr, hash::FastHash};

/// The number of MAC addresses in a network's tables.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
#[non_exhaustive]
pub struct TableSizes {
    /// Entries of [`Network::forwarding_table`].
    pub configured: usize,
    /// Learned entries, at most [`Learning::max_entries`](crate::Learning::max_entries).
    pub learned: usize,
}

/// The tables of one network, for fast lookups.
#[derive(Debug)]
pub(super) struct Tables {
    forwarding_table: HashMap<MacAddr, Location, FastHash>,
    neighbours: HashMap<IpAddr, MacAddr>,
    ports: Vec<PortId>,
    vteps: Vec<IpAddr>,
    pub(super) learned: Option<LearnedTable>,
    pub(super) flood: bool,
    pub(super) encrypted: bool,
    pub(super) mtu: Option<u16>,
}

/// A [`Location`] that borrows from the tables.
#[derive(Clone, Copy, Debug)]
pub(super) enum LocationRef<'a> {
    Port(&'a PortId),
    Vtep(&'a IpAddr),
}

impl Tables {
    pub(super) fn new(network: Network) -> Result<Self, NetworkError> {
        if let Some(mac) = network
            .forwarding_table
            .keys()
            .find(|mac| !mac.is_unicast())
        {
            return Err(NetworkError::NotUnicast { mac: *mac });
        }
        if let Some(mtu) = network.mtu
            && mtu < MIN_MTU
        {
            return Err(NetworkError::MtuTooSmall { mtu });
        }

        // The sets remove duplicates, and sort the VTEPs for the binary search in `has_vtep`.
        let mut ports = BTreeSet::new();
        let mut vteps: BTreeSet<IpAddr> = network.vteps.iter().map(IpAddr::to_canonical).collect();
        let mut forwarding_table =
            HashMap::with_capacity_and_hasher(network.forwarding_table.len(), FastHash::default());
        for (mac, location) in network.forwarding_table {
            let location = match location {
                Location::Port(port) => {
                    ports.insert(port);
                    location
                }
                Location::Vtep(addr) => {
                    let addr = addr.to_canonical();
                    vteps.insert(addr);
                    Location::Vtep(addr)
                }
            };
            forwarding_table.insert(mac, location);
        }

        Ok(Self {
            forwarding_table,
            neighbours: network.neighbours.into_iter().collect(),
            ports: ports.into_iter().collect(),
            vteps: vteps.into_iter().collect(),
            learned: network.learning.map(LearnedTable::new),
            flood: network.flood,
            encrypted: network.encrypted,
            mtu: network.mtu,
        })
    }

    /// Takes over the learned entries of the network's previous tables, except those that
    /// contradict the new configuration.
    pub(super) fn inherit(&mut self, previous: Self) {
        // Move the table out temporarily, because the closure borrows the rest of `self`.
        let mut learned = self.learned.take();
        if let (Some(learned), Some(previous)) = (&mut learned, previous.learned) {
            learned.inherit(previous, |mac, vtep| {
                self.configured(mac).is_none() && self.has_vtep(vtep)
            });
        }
        self.learned = learned;
    }

    /// The location of a MAC address according to the configuration.
    #[inline]
    pub(super) fn configured(&self, mac: MacAddr) -> Option<&Location> {
        self.forwarding_table.get(&mac)
    }

    /// The location of a MAC address, configured or learned.
    #[inline]
    pub(super) fn find(&self, now: Instant, mac: MacAddr) -> Option<LocationRef<'_>> {
        match self.forwarding_table.get(&mac) {
            Some(Location::Port(port)) => Some(LocationRef::Port(port)),
            Some(Location::Vtep(addr)) => Some(LocationRef::Vtep(addr)),
            None => self.learned.as_ref()?.find(now, mac).map(LocationRef::Vtep),
        }
    }

    pub(super) fn neighbour(&self, addr: IpAddr) -> Option<MacAddr> {
        self.neighbours.get(&addr).copied()
    }

    /// Whether a VTEP takes part in the network. The address must be canonical.
    #[inline]
    pub(super) fn has_vtep(&self, addr: IpAddr) -> bool {
        self.vteps.binary_search(&addr).is_ok()
    }

    /// Whether frames for unknown MAC addresses, and requests for unknown IP addresses, are
    /// flooded.
    pub(super) const fn floods_unknown(&self) -> bool {
        self.flood && self.learned.is_some()
    }

    pub(super) fn ports(&self) -> &[PortId] {
        &self.ports
    }

    pub(super) fn vteps(&self) -> &[IpAddr] {
        &self.vteps
    }

    pub(super) fn sizes(&self) -> TableSizes {
        TableSizes {
            configured: self.forwarding_table.len(),
            learned: self.learned.as_ref().map_or(0, LearnedTable::len),
        }
    }
}

/// The smallest MTU that every IPv4 link must support (RFC 791 §3.2).
const MIN_MTU: u16 = 68;
