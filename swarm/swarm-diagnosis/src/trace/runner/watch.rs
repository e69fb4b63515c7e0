//! Records which packets of a trace pass a namespace, and answers the echoes that arrive there.

use std::{
    collections::{BTreeMap, BTreeSet},
    io, iter,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    thread::{self, JoinHandle},
    time::Duration,
};

use nix::{libc, net::if_::if_indextoname};
use overlay_linux::{
    capture::{Capture, Captured},
    link::IpVersion,
    proc_net::DropCounters,
};
use swarm_state::TaskId;

use super::{
    announce::Announcements,
    decrypt::{TunnelKeys, datagrams},
    packet::{Packet, RST, SYN},
    transport,
};
use crate::{
    clock,
    trace::{
        Direction,
        probe::{Flows, Header, MAX_FLOWS, PacketId, PacketKind, Recording, Sighting, Tap},
    },
};

/// The running captures of a node, and what else it holds for traces.
#[derive(Debug, Default)]
pub struct Watches {
    captures: Mutex<Vec<Watch>>,
    pub(super) announcements: Announcements,
}

#[derive(Debug)]
struct Watch {
    trace: u64,
    namespace: Option<TaskId>,
    /// The thread stops when this is dropped.
    _interest: Arc<()>,
    thread: JoinHandle<Option<Recording>>,
}

struct Recorder {
    flows: Flows,
    is_host: bool,
    sightings: BTreeMap<(PacketId, Tap), Sighting>,
    /// The client ports of the flows that have sent an echo.
    echoing: BTreeSet<u16>,
    /// Those of them that have sent a SYN or a reset since.
    interrupted: BTreeSet<u16>,
    device_names: BTreeMap<u32, Option<String>>,
    cannot_echo: bool,
}

/// A capture of all encrypted traffic. It is separate from the others, so that a busy network can
/// overflow it without spoiling the rest of the recording.
struct EncryptedCapture {
    capture: Capture,
    keys: TunnelKeys,
    budget: u32,
}

impl Watches {
    /// Starts a capture in the calling thread's namespace, which its own thread inherits. With
    /// `keys`, it also looks inside encrypted tunnels.
    pub(super) fn start(
        &self,
        flows: Flows,
        namespace: Option<TaskId>,
        keys: Option<TunnelKeys>,
    ) -> io::Result<()> {
        let ports = &flows.client_ports.range;
        let step = flows.client_ports.step;
        let mut watches = self.lock();
        watches.retain(|watch| !watch.thread.is_finished());
        if watches.len() >= MAX_WATCHES || ports.len() > MAX_FLOWS * usize::from(step.get()) {
            return Err(io::Error::other("too many traces are running"));
        }

        let captures = [
            Capture::on_interfaces(ports, step, flows.vxlan_port)?,
            Capture::at_sockets(
                ports,
                step,
                IpVersion::of(flows.to.ip()),
                transport(flows.protocol),
            )?,
        ];
        let encrypted = match keys {
            Some(keys) => Some(EncryptedCapture {
                capture: Capture::of_encrypted_tunnels()?,
                keys,
                budget: MAX_DECRYPTED,
            }),
            None => None,
        };
        let counters = DropCounters::read();

        let trace = flows.id;
        let recorder = Recorder {
            flows,
            is_host: namespace.is_none(),
            sightings: BTreeMap::new(),
            echoing: BTreeSet::new(),
            interrupted: BTreeSet::new(),
            device_names: BTreeMap::new(),
            cannot_echo: false,
        };
        let interest = Arc::new(());
        let weak = Arc::downgrade(&interest);
        let thread = thread::Builder::new()
            .spawn(move || recorder.run(captures, encrypted, &counters, &weak))?;

        watches.push(Watch {
            trace,
            namespace,
            _interest: interest,
            thread,
        });
        Ok(())
    }

    /// Stops the captures of a trace, and blocks until they have read their last packets.
    pub(super) fn finish(&self, trace: u64) -> Vec<(Option<TaskId>, Recording)> {
        // This drops each watch's `_interest`, which stops all threads before we wait for the first one.
        let threads: Vec<_> = self
            .lock()
            .extract_if(.., |watch| watch.trace == trace)
            .map(|watch| (watch.namespace, watch.thread))
            .collect();

        let mut recordings = Vec::new();
        for (namespace, thread) in threads {
            let result = thread
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            recordings.extend(result.map(|recording| (namespace, recording)));
        }
        recordings
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Watch>> {
        self.captures.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Recorder {
    /// Returns `None` if packets may have been missed.
    fn run(
        mut self,
        mut captures: [Capture; 2],
        mut encrypted: Option<EncryptedCapture>,
        before: &DropCounters,
        interest: &Weak<()>,
    ) -> Option<Recording> {
        let deadline = clock::instant() + MAX_DURATION;
        let mut budget = MAX_PACKETS;

        loop {
            // Check before reading, so that every packet that arrived before the stop is still recorded.
            let is_last_round = interest.strong_count() == 0;
            for capture in &mut captures {
                for captured in iter::from_fn(|| capture.receive()) {
                    budget = budget.checked_sub(1)?;
                    self.record(&captured);
                }
            }

            // Encrypted packets need no echo, so reading them once per round is enough. If there are too many,
            // give up on this capture only.
            if let Some(capture) = &mut encrypted
                && self.record_encrypted(capture).is_none()
            {
                encrypted = None;
            }

            if is_last_round {
                break;
            }
            if clock::instant() > deadline {
                return None;
            }
            Capture::wait(&captures, STOP_INTERVAL);
        }

        // A packet that the capture dropped would look like a packet that the network lost.
        if captures.iter().any(Capture::has_overflowed) {
            return None;
        }
        Some(Recording {
            sightings: self.sightings.into_iter().collect(),
            drops: DropCounters::read().since(before).0,
            cannot_echo: self.cannot_echo,
            has_decrypted: encrypted.is_some(),
        })
    }

    fn record(&mut self, captured: &Captured) -> Option<()> {
        let outer = Packet::parse(&captured.bytes)?;
        let inner = if self.is_host {
            outer.inner(self.flows.vxlan_port)
        } else {
            None
        };

        // With checksum offloading, the outer checksum assumes a completed inner one, so it can only be verified once
        // the inner checksum has been filled in.
        let is_tunnel_corrupt = inner.is_some_and(|packet| packet.has_valid_checksum().is_some())
            && outer.has_valid_checksum() == Some(false);
        self.record_packet(captured, outer, inner, is_tunnel_corrupt)
    }

    /// Empties the capture. Returns `None` if there was too much traffic to look at all of it.
    fn record_encrypted(&mut self, encrypted: &mut EncryptedCapture) -> Option<()> {
        while let Some(captured) = encrypted.capture.receive() {
            encrypted.budget = encrypted.budget.checked_sub(1)?;
            let Some(outer) = Packet::parse(&captured.bytes) else {
                continue;
            };

            // A corrupt datagram cannot be decrypted, so it counts as missing from here on.
            for datagram in datagrams(outer.payload) {
                encrypted.budget = encrypted.budget.checked_sub(1)?;
                if let Some(bytes) = encrypted
                    .keys
                    .decrypt(&outer, datagram, captured.is_outgoing)
                    && let Some(inner) = Packet::parse(&bytes)
                {
                    self.record_packet(&captured, outer, Some(inner), false);
                }
            }
        }
        (!encrypted.capture.has_overflowed()).then_some(())
    }

    /// `inner` is the packet in the tunnel, if `outer` belongs to one.
    fn record_packet(
        &mut self,
        captured: &Captured,
        outer: Packet<'_>,
        inner: Option<Packet<'_>>,
        is_tunnel_corrupt: bool,
    ) -> Option<()> {
        let packet = inner.unwrap_or(outer);
        self.note_interruption(&packet);
        let id = packet.identify(&self.flows)?;

        // Packets without an interface come from the capture at the socket layer.
        let tap = match (captured.interface, inner, captured.is_outgoing) {
            (None, None, _) => Tap::Delivered,
            (None, Some(_), _) => return None,
            (Some(_), None, true) => Tap::Out,
            (Some(_), None, false) => Tap::In,
            (Some(_), Some(_), true) => Tap::TunnelOut,
            (Some(_), Some(_), false) => Tap::TunnelIn,
        };

        // A host sees a packet again on its internal devices after DNAT, which must not be mistaken
        // for the packet leaving the host.
        if self.is_host && inner.is_none() && ![packet.from, packet.to].contains(&self.flows.to) {
            return None;
        }

        // Real clients use the same ports for other servers. A workload may redirect its port, though.
        let is_ours = match id.direction {
            Direction::Request => {
                tap == Tap::Delivered || self.flows.is_server_port(packet.to.port())
            }
            Direction::Reply => self.flows.is_server_port(packet.from.port()),
        };
        if !is_ours && id.kind == PacketKind::Opening {
            return None;
        }

        let is_intact = packet.is_intact(id) && !is_tunnel_corrupt;
        let device = captured.interface.and_then(|index| self.device_name(index));
        let sighting = self.sightings.entry((id, tap)).or_insert_with(|| Sighting {
            count: 0,
            is_late: id.kind != PacketKind::Opening && self.interrupted.contains(&id.port),
            header: Some(Header {
                from: outer.from,
                to: outer.to,
                device: device.clone(),
            }),
        });

        // Stacked devices, such as a bond and its member, each show the same packet. Only the upper
        // one matters to routes and firewalls: it comes first on the way out, and last on the way in.
        let header = sighting.header.as_mut()?;
        if header.device != device {
            if captured.is_outgoing {
                return None;
            }
            header.device = device;
        }
        sighting.count = sighting.count.saturating_add(is_intact.into());

        // An echo is only answered once it has passed the workload's firewall.
        let is_echo = id.direction == Direction::Request && id.kind != PacketKind::Opening;
        if is_echo
            && tap == Tap::Delivered
            && is_intact
            && !self.is_host
            && let Err(error) = packet.send_echo(Direction::Reply, packet.payload.len())
        {
            // These two mean that the reply was dropped, as the server's own would have been.
            self.cannot_echo |= !matches!(error.raw_os_error(), Some(libc::EPERM | libc::ENOBUFS));
        }
        Some(())
    }

    /// The socket of a half-open flow repeats its SYN after a second, and the flow ends with a reset. After
    /// either, conntrack may forget the flow and reject the echoes that are still on their way.
    fn note_interruption(&mut self, packet: &Packet<'_>) {
        let port = packet.from.port();
        let id = packet.identify(&self.flows);

        if id.is_some_and(|id| id.direction == Direction::Request && id.kind != PacketKind::Opening)
        {
            self.echoing.insert(port);
        } else if packet.has_flag(SYN | RST) && self.echoing.contains(&port) {
            self.interrupted.insert(port);
        }
    }

    fn device_name(&mut self, index: u32) -> Option<String> {
        let name = self.device_names.entry(index);
        name.or_insert_with(|| if_indextoname(index).ok()?.into_string().ok())
            .clone()
    }
}

/// Enough for one trace with the maximum number of sources and all its backends on this node.
const MAX_WATCHES: usize = 320;
/// Stops a capture whose manager never collects it.
const MAX_DURATION: Duration = Duration::from_secs(15);
/// Stops a capture that other traffic floods.
const MAX_PACKETS: u32 = 100_000;
/// Bounds the work in a busy encrypted network, counted in captured packets plus their datagrams.
const MAX_DECRYPTED: u32 = 20_000;
const STOP_INTERVAL: Duration = Duration::from_millis(25);
