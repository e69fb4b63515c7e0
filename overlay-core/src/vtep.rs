use std::{
    collections::{BTreeMap, HashMap},
    net::IpAddr,
    time::Instant,
};

use crate::{
    Vni,
    offload::Offload,
    wire::{Ecn, VxlanError, VxlanHeader, VxlanPacket},
};

mod ecn;
mod forward;
mod learned;
mod neighbour;
mod network;
mod path_mtu;
mod reply;
mod source_guard;
mod source_port;
mod stats;
mod table;
mod verdict;

use crate::hash::FastHash;
use forward::{Forwarder, Sender};
pub use network::{Learning, Location, Network, NetworkError, PortId};
use path_mtu::ErrorLimit;
pub use reply::Reply;
use reply::ReplyBuffer;
use source_guard::SourceGuard;
pub use stats::{DropReason, VtepStats};
pub use table::TableSizes;
use table::Tables;
pub use verdict::{Encapsulation, OuterHeaders, Ports, Verdict};

/// The VXLAN tunnel endpoint of one node, which forwards frames for any number of isolated
/// networks.
///
/// By default it relies entirely on the tables you configure, both to forward frames and to answer
/// ARP requests and neighbour solicitations. Frames for unknown addresses are dropped and counted,
/// unless the network enables learning and flooding. Handling a frame takes a few table lookups and
/// does not allocate.
///
/// ```
/// use std::time::Instant;
///
/// use overlay_core::wire::{EtherType, EthernetHeader};
/// use overlay_core::{Location, MacAddr, Network, PortId, Verdict, Vni, Vtep, offload::Offload};
///
/// let local = MacAddr::new([2, 0, 0, 0, 0, 1]);
/// let remote = MacAddr::new([2, 0, 0, 0, 0, 2]);
/// let mut vtep = Vtep::new();
/// let mut network = Network::default();
/// network.forwarding_table.insert(local, Location::Port(PortId::new(7)));
/// network.forwarding_table.insert(remote, Location::Vtep([192, 0, 2, 2].into()));
/// vtep.set_network(Vni::new(4097)?, network)?;
///
/// let mut frame = [0; EthernetHeader::LEN];
/// EthernetHeader { destination: remote, source: local, ethertype: EtherType::IPV4 }.emit(&mut frame);
/// let verdict = vtep.handle_frame(Instant::now(), PortId::new(7), Offload::NONE, &mut frame);
/// let Verdict::Send { outer, .. } = verdict else { panic!("not sent") };
/// assert_eq!(outer.vteps, ["192.0.2.2".parse::<std::net::IpAddr>()?]);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Default)]
pub struct Vtep {
    state: State,
    stats: VtepStats,
}

/// Kept separate from the counters so that they can be updated while a verdict borrows the tables.
#[derive(Debug, Default)]
struct State {
    networks: BTreeMap<Vni, Tables>,
    ports: HashMap<PortId, PortBinding, FastHash>,
    reply: ReplyBuffer,
    /// The earliest time at which a learned entry of any network may expire.
    deadline: Option<Instant>,
    keeps_partial_checksums: bool,
}

/// The network of a port, and what the port may do there.
#[derive(Debug)]
struct PortBinding {
    vni: Vni,
    source_guard: Option<SourceGuard>,
    error_limit: ErrorLimit,
}

impl Vtep {
    /// Creates a tunnel endpoint with no networks.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Leaves partial checksums in frames from other VTEPs, instead of completing them.
    ///
    /// Use this only if you pass every delivered frame to a [`Coalescer`](crate::offload::Coalescer)
    /// or to [`Offload::detect`]. A network stack discards such a frame without an offload header.
    #[must_use]
    pub fn with_partial_checksums(mut self) -> Self {
        self.state.keeps_partial_checksums = true;
        self
    }

    /// Adds a network or replaces its configuration. Learned entries are kept unless they conflict
    /// with the new configuration.
    ///
    /// # Errors
    /// [`NetworkError`] if the configuration is invalid. The previous one stays in effect.
    pub fn set_network(&mut self, vni: Vni, mut network: Network) -> Result<(), NetworkError> {
        let allowed_sources = std::mem::take(&mut network.allowed_sources);
        let routers = std::mem::take(&mut network.routers);
        let confined = std::mem::take(&mut network.confined);
        if let Some(&port) = confined
            .iter()
            .find(|port| !allowed_sources.contains_key(port))
        {
            return Err(NetworkError::ConfinedWithoutSources { port });
        }

        let mut tables = Tables::new(network)?;
        let State {
            networks, ports, ..
        } = &mut self.state;

        // Check all ports first, so that an error changes nothing.
        for port in tables.ports() {
            if let Some(other) = ports.get(port)
                && other.vni != vni
            {
                return Err(NetworkError::PortTaken {
                    port: *port,
                    vni: other.vni,
                });
            }
        }

        ports.retain(|_, attachment| attachment.vni != vni);
        for port in tables.ports() {
            let attachment = PortBinding {
                vni,
                source_guard: allowed_sources.get(port).map(|allowed| {
                    SourceGuard::new(allowed, routers.contains(port), confined.contains(port))
                }),
                error_limit: ErrorLimit::default(),
            };
            ports.insert(*port, attachment);
        }

        if let Some(previous) = networks.remove(&vni) {
            tables.inherit(previous);
        }
        networks.insert(vni, tables);
        Ok(())
    }

    /// Removes a network; its frames are dropped from now on. Returns whether it existed.
    pub fn remove_network(&mut self, vni: Vni) -> bool {
        self.state
            .ports
            .retain(|_, attachment| attachment.vni != vni);
        self.state.networks.remove(&vni).is_some()
    }

    /// Forgets the MAC addresses learned from `vtep` in all networks and returns how many were
    /// removed.
    ///
    /// Call this when a node fails, since its workloads may restart elsewhere before the entries
    /// expire.
    pub fn flush_learned(&mut self, vtep: IpAddr) -> usize {
        let vtep = vtep.to_canonical();
        let mut flushed = 0;
        for tables in self.state.networks.values_mut() {
            if let Some(learned) = &mut tables.learned {
                flushed += learned.flush(vtep);
            }
        }
        flushed
    }

    /// Decides what to do with a frame from a local port. `offload` is the header that the kernel
    /// delivered with the frame, or [`Offload::NONE`].
    ///
    /// The maximum segment size in a TCP `SYN` may be changed in place. The verdict borrows the
    /// frame.
    #[inline]
    pub fn handle_frame<'a>(
        &'a mut self,
        now: Instant,
        port: PortId,
        offload: Offload,
        frame: &'a mut [u8],
    ) -> Verdict<'a> {
        let verdict = match self.state.forwarder_of_port(now, port, &mut self.stats) {
            Ok((forwarder, sender)) => forwarder.forward_frame(sender, offload, frame),
            Err(reason) => Err(reason),
        };
        count(&mut self.stats, verdict)
    }

    /// Decides what to do with a UDP payload received from the VTEP at `from`. `ecn` is the ECN
    /// field of the outer IP header.
    ///
    /// The ECN field of the inner packet, and the maximum segment size in a TCP `SYN`, may be
    /// changed in place. A checksum that the sender has left to its NIC is
    /// [completed](crate::offload::complete_checksum), so the frame can be written to a TAP device as it is.
    ///
    /// Receive into a buffer of 65,535 bytes, because Linux does not segment TCP on virtual links such
    /// as veth. A socket behind a TAP device accepts these large frames. If they have to fit an MTU, as
    /// on a bridge, use [`with_partial_checksums`](Self::with_partial_checksums), and split them with
    /// [`Offload::detect`] and [`segment`](crate::offload::segment()).
    ///
    /// Encrypted datagrams go through `seal::Seal::open` and [`handle_opened`](Self::handle_opened)
    /// instead.
    #[inline]
    #[expect(
        clippy::indexing_slicing,
        reason = "`parse_vni` has found a whole header"
    )]
    pub fn handle_datagram<'a>(
        &'a mut self,
        now: Instant,
        from: IpAddr,
        ecn: Ecn,
        payload: &'a mut [u8],
    ) -> Verdict<'a> {
        let forwarder = match parse_vni(payload) {
            Ok(vni) => self.state.forwarder(now, vni, &mut self.stats),
            Err(reason) => Err(reason),
        };

        // An encrypted network must not accept plain VXLAN, or anyone could inject frames into it.
        let verdict = match forwarder {
            Ok(forwarder) if forwarder.tables.encrypted => Err(DropReason::NotEncrypted),
            Ok(forwarder) => {
                forwarder.forward_datagram(from, ecn, &mut payload[VxlanHeader::LEN..])
            }
            Err(reason) => Err(reason),
        };
        count(&mut self.stats, verdict)
    }

    /// Like [`handle_datagram`](Self::handle_datagram), but for a frame that has been decrypted.
    #[cfg(feature = "seal")]
    #[inline]
    pub fn handle_opened<'a>(
        &'a mut self,
        now: Instant,
        from: IpAddr,
        ecn: Ecn,
        opened: crate::seal::OpenedFrame<'a>,
    ) -> Verdict<'a> {
        let verdict = match self.state.forwarder(now, opened.vni(), &mut self.stats) {
            Ok(forwarder) if forwarder.tables.encrypted => {
                forwarder.forward_datagram(from, ecn, opened.into_frame())
            }
            Ok(_) => Err(DropReason::UnexpectedEncryption),
            Err(reason) => Err(reason),
        };
        count(&mut self.stats, verdict)
    }

    /// Removes expired entries. May be called late; has no effect before the deadline.
    pub fn handle_timeout(&mut self, now: Instant) {
        let State {
            networks, deadline, ..
        } = &mut self.state;
        if deadline.is_none_or(|at| at > now) {
            return;
        }

        *deadline = None;
        for tables in networks.values_mut() {
            if let Some(learned) = &mut tables.learned {
                learned.sweep(now);
                *deadline = earliest(*deadline, learned.sweep_at());
            }
        }
    }

    /// When to call [`handle_timeout`](Self::handle_timeout).
    #[must_use]
    pub const fn poll_timeout(&self) -> Option<Instant> {
        self.state.deadline
    }

    /// The networks, in ascending order.
    pub fn networks(&self) -> impl Iterator<Item = Vni> {
        self.state.networks.keys().copied()
    }

    /// Returns how many MAC addresses a network has in its tables.
    #[must_use]
    pub fn table_sizes(&self, vni: Vni) -> Option<TableSizes> {
        self.state.networks.get(&vni).map(Tables::sizes)
    }

    /// Returns the cumulative counters.
    #[must_use]
    pub const fn stats(&self) -> &VtepStats {
        &self.stats
    }

    /// The MTU of a network, if it has one.
    #[cfg(feature = "tokio")]
    pub(crate) fn mtu(&self, vni: Vni) -> Option<u16> {
        self.state.networks.get(&vni)?.mtu
    }
}

impl State {
    #[inline]
    fn forwarder_of_port<'a, 's>(
        &'a mut self,
        now: Instant,
        port: PortId,
        stats: &'s mut VtepStats,
    ) -> Result<(Forwarder<'a, 's>, Sender<'a>), DropReason>
    where
        'a: 's,
    {
        let Self {
            networks,
            ports,
            reply,
            deadline,
            keeps_partial_checksums,
        } = self;
        let PortBinding {
            vni,
            source_guard,
            error_limit,
        } = ports.get_mut(&port).ok_or(DropReason::UnknownPort)?;
        let tables = networks.get_mut(vni).ok_or(DropReason::UnknownNetwork)?;

        let sender = Sender {
            port,
            source_guard: source_guard.as_ref(),
            error_limit,
        };
        let forwarder = Forwarder {
            now,
            vni: *vni,
            tables,
            reply,
            stats,
            deadline,
            keeps_partial_checksums: *keeps_partial_checksums,
        };
        Ok((forwarder, sender))
    }

    #[inline]
    fn forwarder<'a, 's>(
        &'a mut self,
        now: Instant,
        vni: Vni,
        stats: &'s mut VtepStats,
    ) -> Result<Forwarder<'a, 's>, DropReason>
    where
        'a: 's,
    {
        let Self {
            networks,
            reply,
            deadline,
            keeps_partial_checksums,
            ..
        } = self;
        let tables = networks.get_mut(&vni).ok_or(DropReason::UnknownNetwork)?;
        Ok(Forwarder {
            now,
            vni,
            tables,
            reply,
            stats,
            deadline,
            keeps_partial_checksums: *keeps_partial_checksums,
        })
    }
}

fn count<'a>(stats: &mut VtepStats, verdict: Result<Verdict<'a>, DropReason>) -> Verdict<'a> {
    match &verdict {
        Ok(Verdict::Deliver { .. }) => stats.delivered += 1,
        Ok(Verdict::Send { .. }) => stats.sent += 1,
        Ok(Verdict::Flood { .. }) => stats.flooded += 1,
        Ok(Verdict::Reply(_)) => stats.replied += 1,
        Ok(Verdict::Drop(reason)) | Err(reason) => stats.count_drop(*reason),
    }
    verdict.unwrap_or_else(Verdict::Drop)
}

/// The earlier of two deadlines; `None` means that there is none.
fn earliest(a: Option<Instant>, b: Option<Instant>) -> Option<Instant> {
    a.into_iter().chain(b).min()
}

/// Reads the VNI of an unencrypted datagram.
#[inline]
fn parse_vni(payload: &[u8]) -> Result<Vni, DropReason> {
    match VxlanPacket::parse(payload) {
        Ok(packet) => Ok(packet.header.vni),
        Err(VxlanError::Encrypted { .. }) => Err(DropReason::NotDecrypted),
        Err(_) => Err(DropReason::Malformed),
    }
}
