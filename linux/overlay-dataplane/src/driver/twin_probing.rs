//! Connects the [twin probes](crate::health::twin_probes) to the probe socket and the fast path.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::{sync::watch, task::JoinSet};

use super::sampling::HostEnvironment;
use crate::{
    FastPathObstacle as Obstacle,
    health::{
        checksum_errors::{ChecksumErrors, Reading},
        path_mtu::{Discovery, Kind, Message},
        samples::{Event, Loss},
        twin_probes::TwinProbes,
    },
    kernel::fast_path::Accelerator,
    model::topology::Topology,
    pace::Pace,
};

pub(super) struct TwinProbing<'a> {
    accelerator: &'a Accelerator,
    candidates: watch::Receiver<BTreeSet<IpAddr>>,
    probes: TwinProbes,
    errors: ChecksumErrors,
    /// At most one reading of the checksum errors, which runs in the background.
    reading: JoinSet<Reading>,
    next_reading: Instant,
}

impl<'a> TwinProbing<'a> {
    pub(super) fn new(accelerator: &'a Accelerator) -> Self {
        let mut candidates = accelerator.candidates.subscribe();
        candidates.mark_changed();
        Self {
            accelerator,
            candidates,
            probes: TwinProbes::new(rand::random()),
            errors: ChecksumErrors::default(),
            reading: JoinSet::new(),
            next_reading: now(),
        }
    }

    /// Waits until probes are due, and sends them. Cancel-safe.
    pub(super) async fn probe(&mut self, env: &HostEnvironment<'_>, discovery: &Discovery) {
        let deadline = self.probes.poll_timeout();
        tokio::select! {
            Ok(()) = self.candidates.changed() => self.probes.configure(now(), &self.candidates.borrow()),
            Some(reading) = self.reading.join_next() => match reading {
                Ok(reading) => self.errors.record(now(), reading),
                Err(error) => tracing::warn!(%error, "cannot read the checksum errors"),
            },
            () = tokio::time::sleep_until(deadline.unwrap_or_else(now).into()), if deadline.is_some() => {}
        }

        // The ordinary twin goes first, because it shows the programs the way.
        self.probes.handle_timeout(now(), |vtep, twins| {
            let to = SocketAddr::new(vtep, env.topology.vxlan_port);
            // A probe that cannot be sent counts as lost.
            let _ = env
                .socket
                .send_to(&discovery.probe(SIZE, twins.ordinary).emit(vtep), to);
            self.accelerator
                .send_probe(vtep, &discovery.probe(SIZE, twins.fast).emit(vtep))
        });
        self.apply_verdicts();
    }

    pub(super) fn handle_message(
        &mut self,
        topology: &Arc<Topology>,
        from: IpAddr,
        message: Message,
    ) {
        if message.size != SIZE {
            return;
        }

        // Twins show that one of the two hosts has the fast path on. Other swarms are spared this work.
        self.start_reading(topology);

        let verdict = match message.kind {
            Kind::Probe => return,
            Kind::Ack if !self.errors.are_recent(now()) => Ok(()),
            Kind::Ack | Kind::Warning => Err(Obstacle::BadChecksums),
        };
        self.probes.handle_ack(now(), from, message.nonce, verdict);
        self.apply_verdicts();
    }

    /// Turns the ack of a peer's twin into a warning while this host sees checksum errors.
    pub(super) fn add_warning(&self, message: &mut Message) {
        if message.kind == Kind::Ack && message.size == SIZE && self.errors.are_recent(now()) {
            message.kind = Kind::Warning;
        }
    }

    pub(super) fn handle_event(&mut self, peer: IpAddr, event: Event) {
        match event {
            // Traffic that arrives is no evidence for the fast path, which also delivers corrupt packets.
            Event::Used | Event::Checking => self.probes.check_soon(now(), peer),
            Event::Surveyed(status) => {
                if matches!(status.loss, Some(Loss::Traffic { .. })) {
                    self.probes.handle_lost_traffic(now(), peer);
                }
            }
        }
    }

    fn start_reading(&mut self, topology: &Arc<Topology>) {
        if !self.reading.is_empty() || now() < self.next_reading {
            return;
        }

        let namespaces = u32::try_from(topology.namespaces.len()).unwrap_or(u32::MAX);
        self.next_reading = now() + (Pace::ROUND / 2).max(PAUSE_PER_NAMESPACE * namespaces);

        let topology = Arc::clone(topology);
        self.reading
            .spawn_blocking(move || Reading::take(&topology));
    }

    fn apply_verdicts(&mut self) {
        while let Some((vtep, verdict)) = self.probes.poll_output() {
            self.accelerator.record_probe(vtep, verdict);
        }
    }
}

fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}

/// In bytes, with the IP header. No search for the path MTU tries so small a size.
const SIZE: u16 = 128;
/// Keeps the readings below about 1 % of a CPU.
const PAUSE_PER_NAMESPACE: Duration = Duration::from_millis(50);
