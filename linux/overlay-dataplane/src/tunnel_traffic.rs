//! Counts the bytes that this host sends to each VTEP.
//!
//! The datagrams of both data planes pass the host's output hook. There a rule looks up their
//! destination in a set whose elements have counters. So counting costs one lookup per packet, and
//! the counters outlive this process.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{Mutex, PoisonError},
};

use overlay_linux::nft::{Nft, Rule, Set, Table};

use crate::{HostId, gateway_rules::TABLE, ip_fields::IpFields, topology::Topology};

/// Reads the counters.
#[derive(Debug)]
pub(crate) struct TunnelTraffic(Option<Mutex<Nft>>);

impl TunnelTraffic {
    /// Opens the calling thread's namespace. If that fails, so does the data plane's first pass,
    /// which reports the reason.
    pub(crate) fn open() -> Self {
        Self(Nft::open().ok().map(Mutex::new))
    }

    /// Leaves out the hosts for which the kernel has no counter yet.
    pub(crate) fn sent_bytes(&self, topology: &Topology) -> BTreeMap<HostId, u64> {
        let ip = IpFields::of(topology.underlay.addr);
        let by_vtep = self.read(ip).unwrap_or_default();

        let peers = topology.peers.iter();
        peers
            .filter_map(|(host, peer)| Some((host.clone(), *by_vtep.get(&peer.vtep)?)))
            .collect()
    }

    fn read(&self, ip: IpFields) -> Option<BTreeMap<IpAddr, u64>> {
        let mutex = self.0.as_ref()?;
        let mut nft = mutex.lock().unwrap_or_else(PoisonError::into_inner);
        nft.bytes_by_address(&ip.table(TABLE), SET).ok()
    }
}

pub(crate) fn add_set(table: &mut Table, topology: &Topology, ip: IpFields) {
    let mut vteps = Set::keys([ip.address_type]).with_counters();
    for peer in topology.peers.values() {
        if ip.matches(peer.vtep) {
            vteps = vteps.member(peer.vtep);
        }
    }
    table.set(SET, vteps);
}

/// Extends a rule that matches outgoing VXLAN packets, so that it counts them.
pub(crate) fn count(rule: Rule, ip: IpFields) -> Rule {
    rule.when_in_set(ip.destination, SET)
}

const SET: &str = "sent";
