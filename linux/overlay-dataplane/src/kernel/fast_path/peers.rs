//! Decides for each other host whether it is reached through the fast path, and keeps its counters.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::IpAddr,
};

use overlay_linux::fast_path::{Peer, Programs, Traffic};

use crate::{FastPathObstacle as Obstacle, FastPathStatus, model::topology::Topology};

/// Everything is keyed by VTEP.
#[derive(Debug, Default)]
pub(super) struct Peers {
    /// What the kernel has. Excluded peers have an entry too, which keeps their counters.
    pub(super) entries: BTreeMap<IpAddr, Peer>,
    /// What the host's configuration allows.
    pub(super) inspected: BTreeMap<IpAddr, Result<(), Obstacle>>,
    /// What the probes have shown.
    pub(super) probed: BTreeMap<IpAddr, Result<(), Obstacle>>,
    /// The counters of the previous data plane.
    pub(super) inherited: BTreeMap<IpAddr, Traffic>,
    /// The sum for all peers that have left.
    departed: Traffic,
}

impl Peers {
    pub(super) fn sync(&mut self, programs: &Programs, topology: &Topology) -> io::Result<()> {
        let own = topology.underlay.addr;
        let mut vteps = BTreeSet::from_iter(topology.peers.values().map(|peer| peer.vtep));
        vteps.retain(|vtep| *vtep != own && vtep.is_ipv4() == own.is_ipv4());

        for (vtep, peer) in self.entries.clone() {
            if !vteps.contains(&vtep) {
                self.entries.remove(&vtep);
                programs.peers.set(&vtep, None)?;
                self.departed += programs.traffic(peer.slot)?;
            }
        }

        // A peer that becomes a candidate again has to pass new probes.
        let candidates = self.candidates();
        self.probed.retain(|vtep, _| candidates.contains(vtep));

        let used = BTreeSet::from_iter(self.entries.values().map(|peer| peer.slot));
        let mut free = Peer::SLOTS.filter(|slot| !used.contains(slot));
        for vtep in vteps {
            if !self.entries.contains_key(&vtep)
                && let Some(slot) = free.next()
            {
                let peer = Peer {
                    slot,
                    is_enabled: false,
                };
                self.entries.insert(vtep, peer);
                programs.set_traffic(slot, self.inherited.remove(&vtep).unwrap_or_default())?;
                programs.peers.set(&vtep, Some(&peer))?;
            }
            self.apply_verdict(programs, vtep)?;
        }
        Ok(())
    }

    pub(super) fn apply_verdict(&mut self, programs: &Programs, vtep: IpAddr) -> io::Result<()> {
        let is_enabled = self.verdict(vtep) == Some(Ok(()));
        match self.entries.get_mut(&vtep) {
            Some(peer) if peer.is_enabled != is_enabled => {
                peer.is_enabled = is_enabled;
                programs.peers.set(&vtep, Some(peer))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// The peers that only have to pass the probes.
    pub(super) fn candidates(&self) -> BTreeSet<IpAddr> {
        let vteps = self.entries.keys().copied();
        vteps
            .filter(|vtep| self.inspected.get(vtep) == Some(&Ok(())))
            .collect()
    }

    pub(super) fn total_traffic(&self, programs: &Programs) -> Traffic {
        let mut total = self.departed;
        for peer in self.entries.values() {
            total += programs.traffic(peer.slot).unwrap_or_default();
        }
        total
    }

    pub(super) fn add_verdicts(&self, status: &mut FastPathStatus, topology: &Topology) {
        for (id, host) in &topology.peers {
            match self.verdict(host.vtep) {
                Some(Ok(())) => status.peers += 1,
                Some(Err(obstacle)) => {
                    status.excluded_peers.insert(id.clone(), obstacle);
                }
                None => {}
            }
        }
    }

    /// `None` if there is nothing to send to the peer.
    fn verdict(&self, vtep: IpAddr) -> Option<Result<(), Obstacle>> {
        let probed = match self.probed.get(&vtep) {
            Some(result) => result.clone(),
            None if self.entries.contains_key(&vtep) => Err(Obstacle::Starting),
            None => Err(Obstacle::TooManyPeers),
        };
        Some(self.inspected.get(&vtep)?.clone().and(probed))
    }
}
