//! Counts the traffic of workloads that this host sends to each VTEP, and receives from it.
//!
//! ```text
//!   output hook ─ sent ═════▶ tag ─┬─▶ input hook ─── received: networks of the user-space data plane
//!                                  └─▶ VXLAN device ─ received: kernel networks
//! ```
//!
//! Each count is a lookup in a set with per-element counters, which survive a restart. Packets are
//! counted as early as possible when sent and as late as possible when received, so that the
//! difference covers the firewalls and network cards of both hosts. The kernel only verifies the UDP
//! checksum just before it removes the outer header, so the sender's identity is carried past that
//! point as a [tag](super::peer_tags) in the packet's priority.

use std::{
    collections::BTreeMap,
    io,
    net::IpAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use overlay_linux::nft::{
    BaseChain, Chain, Counter, Field, Hook, Nft, Rule, Ruleset, Set, Statement, Type, Verdict,
    WritableField,
};

use crate::{
    HostId,
    kernel::{
        fast_path::Accelerator,
        gro_port_rules,
        peer_tags::{tag, when_from_peer},
        probe_rules::{self, SAMPLE_MAC, echo},
        switch,
        udp_port::to_udp_port,
    },
    model::{
        ip_fields::IpFields,
        topology::{OverlayNetwork, Topology},
    },
};

/// Reads the counters, and adds those of the fast path.
#[derive(Debug)]
pub(crate) struct TunnelTraffic {
    nft: Option<Mutex<Nft>>,
    fast_path: Arc<Accelerator>,
}

impl TunnelTraffic {
    /// Opens the calling thread's namespace. If that fails, so does the data plane's first pass,
    /// which reports the reason.
    pub(crate) fn open(fast_path: Arc<Accelerator>) -> Self {
        Self {
            nft: Nft::open().ok().map(Mutex::new),
            fast_path,
        }
    }

    /// The bytes sent to each host, including all headers. Hosts without a counter in the kernel are left out.
    pub(crate) fn sent_bytes(&self, topology: &Topology) -> io::Result<BTreeMap<HostId, u64>> {
        let by_vtep = self.sent_by_vtep(topology)?;
        Ok(topology
            .peers
            .iter()
            .filter_map(|(host, peer)| Some((host.clone(), *by_vtep.get(&peer.vtep)?)))
            .collect())
    }

    /// The same by VTEP.
    pub(crate) fn sent_by_vtep(&self, topology: &Topology) -> io::Result<BTreeMap<IpAddr, u64>> {
        let table = IpFields::of(topology.underlay.addr).table(TABLE);
        let mut by_vtep = self
            .lock()
            .ok_or_else(|| io::Error::other("cannot open an nf_tables socket"))?
            .bytes_by_address(&table, SENT)
            .map_err(io::Error::other)?;

        for (&vtep, bytes) in &mut by_vtep {
            let fast = self.fast_path.traffic(vtep);
            *bytes += fast.sent_bytes + fast.sent_packets * ip_and_udp_len(vtep);
        }
        Ok(by_vtep)
    }

    /// The datagrams sent to a peer, and the bytes of their UDP payloads.
    pub(crate) fn sent_to(&self, vtep: IpAddr) -> Option<Counter> {
        let ordinary = self.payloads(SENT, vtep)?;
        let fast = self.fast_path.traffic(vtep);
        Some(Counter {
            packets: ordinary.packets + fast.sent_packets,
            bytes: ordinary.bytes + fast.sent_bytes,
        })
    }

    /// The bytes of UDP payload that have come out of the tunnel from a peer.
    pub(crate) fn received_from(&self, vtep: IpAddr) -> Option<u64> {
        let in_user_space = self.payloads(RECEIVED, vtep)?;
        let in_kernel = self
            .lock()?
            .counter(&switch::table(), RECEIVED, &tag(vtep).into(), Type::Integer)
            .ok()?;

        // The VXLAN device counts after decapsulation, so add the headers back to make the two counts comparable.
        let in_kernel = in_kernel.bytes + in_kernel.packets * VXLAN_AND_ETHERNET_LEN;
        Some(in_user_space.bytes + in_kernel + self.fast_path.traffic(vtep).received_bytes)
    }

    /// Subtracts the outer headers, whose number changes with segmentation and GRO.
    fn payloads(&self, set: &str, vtep: IpAddr) -> Option<Counter> {
        let ip = IpFields::of(vtep);
        let Counter { packets, bytes } = self
            .lock()?
            .counter(&ip.table(TABLE), set, &vtep.into(), ip.address_type)
            .ok()?;

        Some(Counter {
            packets,
            bytes: bytes.saturating_sub(packets * ip_and_udp_len(vtep)),
        })
    }

    fn lock(&self) -> Option<MutexGuard<'_, Nft>> {
        let mutex = self.nft.as_ref()?;
        Some(mutex.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

const fn ip_and_udp_len(vtep: IpAddr) -> u64 {
    if vtep.is_ipv4() { 20 + 8 } else { 40 + 8 }
}

/// Adds the rules that count tunnel packets, and keep the outgoing ones out of conntrack.
pub(crate) fn add_tables(ruleset: &mut Ruleset, topology: &Topology) {
    let ip = IpFields::of(topology.underlay.addr);
    let vteps = topology.peers.values().map(|peer| peer.vtep);
    let vteps = Vec::from_iter(vteps.filter(|vtep| ip.matches(*vtep)));

    let mut received = Set::keys([Type::Integer]).with_counters();
    for &vtep in &vteps {
        received = received.member(tag(vtep));
    }
    ruleset.table(switch::table()).set(RECEIVED, received);

    let counters = ip.set_of(vteps).with_counters();
    let table = ruleset
        .table(ip.table(TABLE))
        .set(SENT, counters.clone())
        .set(RECEIVED, counters)
        .set(VNIS, vnis())
        .set(USER_SPACE_VNIS, vnis())
        .chain("outgoing", outgoing(topology, ip));
    if topology.user_space_networks().next().is_some() {
        table.chain("incoming", incoming(topology, ip));
    }
}

pub(crate) fn add_network(ruleset: &mut Ruleset, topology: &Topology, network: &OverlayNetwork) {
    let table = ruleset.table(IpFields::of(topology.underlay.addr).table(TABLE));
    table.extend_set(VNIS, vnis().member(network.vni));
    if network.has_user_space_tunnel() {
        table.extend_set(USER_SPACE_VNIS, vnis().member(network.vni));
    }
}

/// The rule for the ingress hook of a VXLAN device. It counts a frame and removes its tag.
pub(crate) fn count_decapsulated() -> Rule {
    Rule::new()
        .when_in_set(Field::Priority, RECEIVED)
        .set(WritableField::Priority, 0_u32)
}

fn outgoing(topology: &Topology, ip: IpFields) -> Chain {
    // Conntrack is of no use for tunnels, because both directions go to the same port. Samples and
    // returning echoes end at the peer's probe socket, so counting them would look like a loss.
    let [samples, others] = [
        probe_rules::samples(topology),
        to_udp_port(Rule::new(), topology.vxlan_port),
    ]
    .map(|rule| {
        rule.when_in_set(Field::VxlanVni, VNIS)
            .then(Statement::NoTrack)
    });
    let count = others
        .unless(Field::VxlanEtherType, echo::ETHER_TYPE)
        .when_in_set(ip.destination, SENT);

    let mut chain = Chain::base(BaseChain::filter(Hook::Output, -300))
        .rule(samples.verdict(Verdict::Accept))
        .rule(count);
    if let Some(datagrams) = gro_port_rules::encrypted_datagrams(topology) {
        let count = datagrams.when_in_set(ip.destination, SENT);
        chain.rules.push(count.then(Statement::NoTrack));
    }
    chain
}

/// This is the last chain of its hook, so it only sees what the host's firewall has accepted.
fn incoming(topology: &Topology, ip: IpFields) -> Chain {
    let count = when_from_peer(to_udp_port(Rule::new(), topology.vxlan_port))
        .when_in_set(Field::VxlanVni, USER_SPACE_VNIS)
        .unless(Field::VxlanEtherSource, SAMPLE_MAC)
        .when_in_set(ip.source, RECEIVED);

    let mut chain = Chain::base(BaseChain::filter(Hook::Input, i32::MAX)).rule(count);
    if let Some(datagrams) = gro_port_rules::encrypted_datagrams(topology) {
        chain.rules.push(datagrams.when_in_set(ip.source, RECEIVED));
    }
    chain
}

fn vnis() -> Set {
    Set::keys([Type::Vni]).with_fixed_size()
}

const TABLE: &str = "swarm-tunnels";
const SENT: &str = "sent";
const RECEIVED: &str = "received";
const VNIS: &str = "vnis";
const USER_SPACE_VNIS: &str = "user-space-vnis";

const VXLAN_AND_ETHERNET_LEN: u64 = 8 + 14;
