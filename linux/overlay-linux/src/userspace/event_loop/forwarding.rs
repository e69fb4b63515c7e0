//! Forwards frames from tasks to other nodes and back.
#![expect(
    clippy::indexing_slicing,
    reason = "ranges come from the batch that they index"
)]

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::Range;
use std::os::fd::AsFd;
use std::time::Instant;

use overlay_core::offload::{Offload, VerifiedChecksum};
use overlay_core::seal::Seal;
use overlay_core::wire::Ecn;
use overlay_core::{OuterHeaders, PortId, Ports, Verdict};

use super::EventLoop;
use crate::userspace::gro_port::{Probe, Target};
use crate::userspace::port::Port;
use crate::userspace::sys;
use crate::userspace::transmit_queue::{OutgoingFrame, TransmitContext};
use crate::userspace::unsegmented::unsegmented;

impl EventLoop {
    /// Forwards a batch of frames from a task. Returns their number.
    pub(super) fn receive_from_port(&mut self, now: Instant, id: PortId) -> usize {
        let Some(port) = self.ports.get_mut(&id) else {
            return 0;
        };
        let count = port.receive(&mut self.frames);

        for index in 0..count {
            let received = self.frames.get(index);

            if let Some(port) = self.ports.get_mut(&id) {
                port.stats.received_bytes += received.len.saturating_sub(Offload::LEN) as u64;
                port.stats.vlan_tagged += u64::from(received.vlan_tagged);
                port.stats.malformed += u64::from(received.truncated);
            }

            // A truncated frame is incomplete, and the kernel strips a VLAN tag before we read the frame, so the VTEP
            // would take either for a valid one.
            if !received.vlan_tagged && !received.truncated {
                self.forward_frame(now, id, received.range());
            }
        }

        // Queued datagrams refer to the buffers of this batch, which the next one overwrites.
        let mut context = TransmitContext {
            now,
            underlay: &self.underlay,
            leases: &mut self.leases,
            seal: &mut self.seal,
            stats: &mut self.stats.underlay,
        };
        self.transmit_queue
            .flush(self.frames.storage(), &mut context);

        count
    }

    /// Forwards the frame at `range` in the batch, which includes its offload header.
    fn forward_frame(&mut self, now: Instant, id: PortId, range: Range<usize>) {
        let base = self.frames.storage().as_ptr().addr();
        let bytes = &mut self.frames.storage_mut()[range];
        let Some((header, frame)) = bytes.split_first_chunk_mut::<{ Offload::LEN }>() else {
            return;
        };

        let Ok(offload) = Offload::parse(header) else {
            if let Some(port) = self.ports.get_mut(&id) {
                port.stats.malformed += 1;
            }
            return;
        };

        // The task chooses the segment size, and each segment costs this thread and the receiver's. Setting
        // `gso_max_segs` would not help: the kernel would split the frame, and hand us thousands instead.
        let offload = offload.with_bounded_segments(frame);

        let (outer, frame) = match self.vtep.handle_frame(now, id, offload, frame) {
            Verdict::Send { outer, frame } => (outer, frame),
            Verdict::Deliver { ports, frame } => {
                deliver(&mut self.ports, ports, offload, frame);
                return;
            }
            Verdict::Flood {
                ports,
                outer,
                frame,
            } => {
                deliver(&mut self.ports, ports, offload, frame);
                (outer, frame)
            }
            Verdict::Reply(reply) => {
                if let Some(port) = self.ports.get_mut(&id) {
                    port.write(Offload::NONE, reply.frame());
                }
                return;
            }
            Verdict::Drop(_) => return,
        };

        // The verdict holds a mutable borrow of the storage, so refer to the frame by offset from
        // here on.
        let start = frame.as_ptr().addr() - base;
        let len = frame.len();
        let OuterHeaders {
            encapsulation,
            source_port,
            ecn,
            vteps,
        } = outer;

        self.receiving_vteps.clear();
        self.receiving_vteps.extend_from_slice(vteps);

        let outgoing = OutgoingFrame {
            storage: self.frames.storage(),
            start,
            len,
            offload,
            encapsulation,
            source_port,
            ecn,
        };
        let mut context = TransmitContext {
            now,
            underlay: &self.underlay,
            leases: &mut self.leases,
            seal: &mut self.seal,
            stats: &mut self.stats.underlay,
        };
        self.transmit_queue
            .push(&outgoing, &self.receiving_vteps, &mut context);
    }

    /// Delivers a batch of messages from other nodes. Returns their number.
    pub(super) fn receive_from_underlay(&mut self, now: Instant) -> usize {
        let socket = self.underlay.receiver.as_fd();
        let count = match self.messages.receive(socket, self.messages.capacity()) {
            Ok(0) => return 0,
            Ok(count) => count,
            Err(_) => {
                self.stats.underlay.receive_errors += 1;
                return 0;
            }
        };

        for index in 0..count {
            let received = self.messages.get(index);

            let stats = &mut self.stats.underlay;
            stats.received_bytes += received.len as u64;
            let from = match received.from {
                Some(from) if !received.truncated => from,
                Some(_) | None => {
                    stats.malformed += 1;
                    continue;
                }
            };

            let accepts_plaintext = self.underlay.accepts_plaintext(received.to_port);

            // Test for a super-frame first, because its `segment_len` describes the inner datagrams and must not be
            // used to split the message.
            let Range { mut start, end } = received.range();
            let message = &self.messages.storage()[start..end];
            if accepts_plaintext && let Some(offload) = unsegmented(message, received.segment_len) {
                self.stats.underlay.received_datagrams += 1;
                self.deliver_datagram(now, from, received.ecn, start..end, Some(offload));
                continue;
            }

            // With UDP GRO, a message holds several datagrams. Only the last one may be shorter.
            let segment_len = received
                .segment_len
                .map_or(received.len, usize::from)
                .max(1);
            if !accepts_plaintext {
                self.leases
                    .count_received(from, received.len.div_ceil(segment_len));
            }

            while start < end {
                let next = end.min(start + segment_len);
                self.stats.underlay.received_datagrams += 1;
                self.stats.underlay.received_merged += u64::from(segment_len < received.len);

                let payload = &self.messages.storage()[start..next];
                if let Some(probe) = Probe::parse(payload) {
                    self.handle_probe(from, probe);
                } else if accepts_plaintext || Seal::is_encrypted(payload) {
                    self.deliver_datagram(now, from, received.ecn, start..next, None);
                } else {
                    self.stats.underlay.malformed += 1;
                }
                start = next;
            }
        }

        // Coalesced frames refer to the buffers of this batch, which the next one overwrites.
        while let Some(id) = self.unflushed_ports.pop() {
            if let Some(port) = self.ports.get_mut(&id) {
                port.flush(self.messages.storage());
            }
        }

        count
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

    /// Decapsulates and delivers one datagram. `offload` is set if it contains an unsegmented
    /// super-frame.
    fn deliver_datagram(
        &mut self,
        now: Instant,
        from: IpAddr,
        ecn: Ecn,
        range: Range<usize>,
        offload: Option<Offload>,
    ) {
        let base = self.messages.storage().as_ptr().addr();
        let payload = &mut self.messages.storage_mut()[range];

        let (verdict, verify) = if Seal::is_encrypted(payload) {
            // `Seal` counts the error.
            let Ok(opened) = self.seal.open(from, payload) else {
                return;
            };

            // The authentication tag proves that the frame is intact, so skip the inner checksums.
            let verdict = self.vtep.handle_opened(now, from, ecn, opened);
            (verdict, VerifiedChecksum::Outer)
        } else {
            let verdict = self.vtep.handle_datagram(now, from, ecn, payload);
            (verdict, self.config.verify)
        };

        // Frames from other nodes are never sent to other nodes.
        let Verdict::Deliver { ports, frame } = verdict else {
            return;
        };

        let offset = frame.as_ptr().addr() - base;
        let len = frame.len();
        self.receiving_ports.clear();
        self.receiving_ports.extend(ports);

        for id in &self.receiving_ports {
            let Some(port) = self.ports.get_mut(id) else {
                continue;
            };

            // A super-frame bypasses the coalescer, so flush that first to preserve ordering.
            if let Some(offload) = offload {
                port.flush(self.messages.storage());
                let frame = &self.messages.storage()[offset..offset + len];
                port.write(offload, frame);
                continue;
            }

            // The port is flushed at the end of the batch, so that later frames of the flow can still be merged.
            // Skipping only consecutive duplicates is enough, since flushing twice is harmless.
            port.push(self.messages.storage(), offset, len, verify);
            if self.unflushed_ports.last() != Some(id) {
                self.unflushed_ports.push(*id);
            }
        }
    }
}

/// Writes a frame from a task to other local ports. It keeps its offload header, so it needs no coalescing.
fn deliver(
    ports: &mut BTreeMap<PortId, Port>,
    receivers: Ports<'_>,
    offload: Offload,
    frame: &[u8],
) {
    for id in receivers {
        if let Some(port) = ports.get_mut(&id) {
            port.write(offload, frame);
        }
    }
}
