//! Counts the bytes that this host sends to each VTEP.
//!
//! Datagrams from both data planes pass the host's output hook, where a rule looks up their
//! destination in a set with per-element counters. This costs one lookup per packet, and the
//! counters survive a restart.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{Mutex, PoisonError},
};

use overlay_linux::nft::{BaseChain, Chain, Field, Hook, Nft, Rule, Ruleset, Set, Statement, Type};

use crate::{
    HostId,
    kernel::probe_rules::SAMPLE_MAC,
    model::{ip_fields::IpFields, topology::Topology},
};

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

/// Adds the rule that counts outgoing tunnel packets, and keeps them out of conntrack.
pub(crate) fn add_table(ruleset: &mut Ruleset, topology: &Topology) {
    let ip = IpFields::of(topology.underlay.addr);

    let vteps = topology.peers.values().map(|peer| peer.vtep);
    let mut vnis = Set::keys([Type::Vni]);
    for (_, network) in topology.networks() {
        vnis = vnis.member(network.vni);
    }

    // Conntrack is of no use for tunnels, because both directions go to the same port.
    let count = Rule::new()
        .when(Field::UdpDestination, topology.vxlan_port)
        .when_in_set(Field::VxlanVni, "vnis")
        .then(Statement::NoTrack)
        .unless(Field::VxlanEtherSource, SAMPLE_MAC)
        .when_in_set(ip.destination, SET);
    ruleset
        .table(ip.table(TABLE))
        .set(SET, ip.set_of(vteps).with_counters())
        .set("vnis", vnis)
        .chain(
            "outgoing",
            Chain::base(BaseChain::filter(Hook::Output, -300)).rule(count),
        );
}

const TABLE: &str = "swarm-tunnels";
const SET: &str = "sent";
