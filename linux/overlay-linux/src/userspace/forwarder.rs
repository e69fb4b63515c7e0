//! Forwards the frames of one network to other nodes, and back.
#![expect(
    clippy::indexing_slicing,
    reason = "ranges come from the batch that they index"
)]

use std::net::IpAddr;
use std::ops::Range;
use std::os::fd::AsFd;
use std::time::Instant;

use overlay_core::offload::{Offload, VerifiedChecksum};
use overlay_core::seal::{Seal, Session};
use overlay_core::wire::Ecn;
use overlay_core::{Verdict, Vni, Vtep};

use super::buffers::Buffers;
use super::config::{PORT, UserNetwork};
use super::error::UserPlaneError;
use super::gro_port::{Leases, Probe, Target};
use super::port::Port;
use super::stats::{SocketStats, UserPlaneStats};
use super::sys::{self, ReceiveBatch};
use super::transmit_queue::{OutgoingFrame, TransmitContext};
use super::underlay::Underlay;
use super::unsegmented::unsegmented;
use crate::keeper::SocketKeeper;

/// The tables, keys and sockets of one network.
pub(super) struct Forwarder {
    vni: Vni,
    pub(super) underlay: Underlay,
    pub(super) port: Port,
    pub(super) seal: Seal,
    vtep: Vtep,
    leases: Leases,
    stats: SocketStats,
    /// Scratch space for the destinations of one frame.
    receiving_vteps: Vec<IpAddr>,
}

/// A received datagram.
pub(super) struct Datagram {
    /// `None` if it is too short to have one.
    pub(super) vni: Option<Vni>,
    from: IpAddr,
    ecn: Ecn,
    /// Where it is in the storage of its batch.
    range: Range<usize>,
    may_be_plain: bool,
    /// Set if it contains an unsegmented super-frame.
    offload: Option<Offload>,
}

impl Forwarder {
    /// It forwards nothing until it has a [`seal`](Self::seal) and is [configured](Self::configure).
    pub(super) fn open(
        vni: Vni,
        network: &UserNetwork,
        keeper: &SocketKeeper,
    ) -> Result<Self, UserPlaneError> {
        let sockets = &network.sockets;

        // The authentication tag proves that a frame is intact, so its checksums need no verification.
        let verify = match network.keys {
            Some(_) => VerifiedChecksum::Outer,
            None => sockets.verify,
        };
        let port = Port::open(sockets, verify, keeper).map_err(UserPlaneError::Port)?;

        Ok(Self {
            vni,
            underlay: Underlay::open(sockets, keeper)?,
            port,
            seal: no_seal(),
            // The port passes partial checksums on to the kernel, which saves a pass over the payload.
            vtep: Vtep::new().with_partial_checksums(),
            leases: Leases::default(),
            stats: SocketStats::default(),
            receiving_vteps: Vec::new(),
        })
    }

    pub(super) fn configure(&mut self, network: &UserNetwork) -> Result<(), UserPlaneError> {
        if let Some(keys) = &network.keys {
            self.seal.set_keys(self.vni, keys.active, &keys.accepted)?;
        }
        self.leases.set_peers(&network.gro_peers);

        let mut table = network.table.clone();
        table.encrypted = network.keys.is_some();
        Ok(self.vtep.set_network(self.vni, table)?)
    }

    /// Drops everything from now on, and returns the seal without its keys.
    pub(super) fn close(&mut self) -> Seal {
        self.underlay.release_address();
        self.vtep.remove_network(self.vni);
        self.seal.remove_network(self.vni);
        std::mem::replace(&mut self.seal, no_seal())
    }

    /// Adds all counters except those of the seal, which outlives the forwarder.
    pub(super) fn add_stats(&self, stats: &mut UserPlaneStats) {
        let sockets = [&self.underlay.receiver, &self.port.socket];
        let drops = sockets.map(|socket| sys::drops(socket.as_fd()).unwrap_or(0));

        stats.add_vtep(self.vtep.stats());
        stats.add_sockets(self.port.stats);
        stats.add_sockets(SocketStats {
            kernel_drops: drops.iter().sum(),
            ..self.stats
        });
    }

    /// Sends a batch of frames to other nodes.
    pub(super) fn handle_frames(&mut self, now: Instant, buffers: &mut Buffers, count: usize) {
        self.vtep.handle_timeout(now);

        for index in 0..count {
            // A truncated frame is incomplete, and the kernel strips a VLAN tag before we read the frame, so the VTEP
            // would take either for a valid one.
            let received = buffers.received.get(index);
            if received.vlan_tagged || received.truncated {
                self.stats.invalid_frames += 1;
            } else {
                self.handle_frame(now, buffers, received.range());
            }
        }

        // Queued datagrams refer to the buffers of this batch, which the next one overwrites.
        let (mut context, _) = self.transmit_context(now);
        buffers
            .queue
            .flush(buffers.received.storage(), &mut context);
    }

    /// Forwards the frame at `range` in the batch, which includes its offload header.
    fn handle_frame(&mut self, now: Instant, buffers: &mut Buffers, range: Range<usize>) {
        let start = range.start + Offload::LEN;
        let bytes = &mut buffers.received.storage_mut()[range];
        let Some((header, frame)) = bytes.split_first_chunk_mut::<{ Offload::LEN }>() else {
            return;
        };
        let Ok(offload) = Offload::parse(header) else {
            self.stats.invalid_frames += 1;
            return;
        };

        // The task chooses the segment size, and each segment costs this thread and the receiver's. Setting
        // `gso_max_segs` would not help: the kernel would split the frame, and hand us thousands instead.
        let offload = offload.with_bounded_segments(frame);
        let len = frame.len();

        // With a single port, no frame has a local receiver.
        let outer = match self.vtep.handle_frame(now, PORT, offload, frame) {
            Verdict::Send { outer, .. } | Verdict::Flood { outer, .. } => outer,
            Verdict::Reply(reply) => return self.port.write(Offload::NONE, reply.frame()),
            Verdict::Deliver { .. } | Verdict::Drop(_) => return,
        };
        self.receiving_vteps.clear();
        self.receiving_vteps.extend_from_slice(outer.vteps);

        let outgoing = OutgoingFrame {
            start,
            len,
            offload,
            encapsulation: outer.encapsulation,
            source_port: outer.source_port,
            ecn: outer.ecn,
            storage: buffers.received.storage(),
        };
        let (mut context, vteps) = self.transmit_context(now);
        buffers.queue.push(&outgoing, vteps, &mut context);
    }

    /// Also returns the destinations of the current frame.
    fn transmit_context(&mut self, now: Instant) -> (TransmitContext<'_>, &[IpAddr]) {
        let context = TransmitContext {
            now,
            underlay: &self.underlay,
            leases: &mut self.leases,
            seal: &mut self.seal,
            stats: &mut self.stats,
        };
        (context, &self.receiving_vteps)
    }

    /// Delivers a batch of messages from other nodes. Returns the datagrams of other networks.
    pub(super) fn handle_messages(
        &mut self,
        now: Instant,
        batch: &mut ReceiveBatch,
        count: usize,
    ) -> Vec<Datagram> {
        let mut strays = Vec::new();
        for index in 0..count {
            let message = batch.get(index);
            let Some(from) = message.from.filter(|_| !message.truncated) else {
                self.stats.invalid_datagrams += 1;
                continue;
            };
            let storage = batch.storage_mut();
            let may_be_plain = self.underlay.is_vxlan_port(message.to_port);

            // The `segment_len` of a super-frame describes the inner datagrams. Otherwise it means that GRO has
            // merged several outer ones, of which only the last may be shorter.
            let Range { start, end } = message.range();
            let offload = may_be_plain
                .then(|| unsegmented(&storage[start..end], message.segment_len))
                .flatten();
            let segment_len = message.segment_len.filter(|_| offload.is_none());
            let segment_len = segment_len.map_or(message.len, usize::from).max(1);

            let datagrams = message.len.div_ceil(segment_len);
            self.stats.received_datagrams += datagrams as u64;
            if datagrams > 1 {
                self.stats.received_merged += datagrams as u64;
            }
            if !may_be_plain {
                self.leases.count_received(from, datagrams);
            }

            for start in (start..end).step_by(segment_len) {
                let range = start..end.min(start + segment_len);
                let datagram = Datagram {
                    vni: vni_of(&storage[range.clone()]),
                    from,
                    ecn: message.ecn,
                    range,
                    may_be_plain,
                    offload,
                };
                if datagram.vni == Some(self.vni) {
                    self.handle_datagram(now, storage, &datagram);
                } else {
                    strays.push(datagram);
                }
            }
        }

        // Coalesced frames refer to the buffers of this batch, which the next one overwrites.
        self.port.flush(batch.storage());
        strays
    }

    /// Delivers datagrams that have arrived at the socket of another network.
    pub(super) fn handle_datagrams(
        &mut self,
        now: Instant,
        storage: &mut [u8],
        datagrams: &[Datagram],
    ) {
        for datagram in datagrams {
            self.handle_datagram(now, storage, datagram);
        }
        self.port.flush(storage);
    }

    fn handle_datagram(&mut self, now: Instant, storage: &mut [u8], datagram: &Datagram) {
        let &Datagram { from, ecn, .. } = datagram;
        let base = storage.as_ptr().addr();
        let payload = &mut storage[datagram.range.clone()];
        if let Some(probe) = Probe::parse(payload) {
            return self.handle_probe(from, probe);
        }

        let verdict = if Seal::is_encrypted(payload) {
            // `Seal` counts the error.
            let Ok(opened) = self.seal.open(from, payload) else {
                return;
            };
            self.vtep.handle_opened(now, from, ecn, opened)
        } else if datagram.may_be_plain {
            self.vtep.handle_datagram(now, from, ecn, payload)
        } else {
            self.stats.invalid_datagrams += 1;
            return;
        };

        // Frames from other nodes are never sent to other nodes.
        let Verdict::Deliver { frame, .. } = verdict else {
            return;
        };
        let offset = frame.as_ptr().addr() - base;
        let len = frame.len();

        match datagram.offload {
            // A super-frame bypasses the coalescer, so flush that first to preserve ordering.
            Some(offload) => {
                self.port.flush(storage);
                self.port.write(offload, &storage[offset..offset + len]);
            }
            None => self.port.push(storage, offset, len),
        }
    }

    fn handle_probe(&mut self, from: IpAddr, probe: Probe) {
        if let Some(mut ack) = self.leases.handle_probe(from, probe) {
            let drops = sys::drops(self.underlay.receiver.as_fd()).unwrap_or(0);
            ack.overflows = u32::try_from(drops).unwrap_or(u32::MAX);

            let payload = ack.emit(self.seal.session(), Probe::LEN);
            self.underlay
                .send_probe(0, from, Target::VxlanPort, &payload);
        }
    }
}

/// Plain datagrams, encrypted ones and probes all have it in the same place.
fn vni_of(payload: &[u8]) -> Option<Vni> {
    let bytes = payload.get(4..)?.first_chunk()?;
    Some(Vni::from_be_bytes(*bytes))
}

/// A seal without an address refuses all keys, so it can never use a nonce.
fn no_seal() -> Seal {
    Seal::new([0; 4].into(), Session::new(0))
}
