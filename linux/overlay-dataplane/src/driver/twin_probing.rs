//! Connects the [twin probes](crate::health::twin_probes) to the probe socket and the fast path.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    time::Instant,
};

use tokio::sync::watch;

use super::sampling::HostEnvironment;
use crate::{
    health::{
        path_mtu::{Discovery, Message},
        samples::{Loss, PeerStatus},
        twin_probes::TwinProbes,
    },
    kernel::fast_path::Accelerator,
};

pub(super) struct TwinProbing<'a> {
    accelerator: &'a Accelerator,
    candidates: watch::Receiver<BTreeSet<IpAddr>>,
    probes: TwinProbes,
}

impl<'a> TwinProbing<'a> {
    pub(super) fn new(accelerator: &'a Accelerator) -> Self {
        let mut candidates = accelerator.candidates.subscribe();
        candidates.mark_changed();
        Self {
            accelerator,
            candidates,
            probes: TwinProbes::new(rand::random()),
        }
    }

    /// Waits until probes are due, and sends them. Cancel-safe.
    pub(super) async fn probe(&mut self, env: &HostEnvironment<'_>, discovery: &Discovery) {
        let deadline = self.probes.poll_timeout();
        tokio::select! {
            Ok(()) = self.candidates.changed() => self.probes.configure(now(), &self.candidates.borrow()),
            () = tokio::time::sleep_until(deadline.unwrap_or_else(now).into()), if deadline.is_some() => {}
        }

        // The ordinary twin goes first, because it shows the programs the way.
        self.probes.handle_timeout(now(), |vtep, twins| {
            let to = SocketAddr::new(vtep, env.topology.vxlan_port);
            let _ = env
                .socket
                .send_to(&discovery.probe(SIZE, twins.ordinary).emit(vtep), to);
            self.accelerator
                .send_probe(vtep, &discovery.probe(SIZE, twins.fast).emit(vtep))
        });
        self.apply_verdicts();
    }

    pub(super) fn handle_message(&mut self, from: IpAddr, message: Message) {
        if let Some(nonce) = message.acknowledged_nonce() {
            self.probes.handle_ack(now(), from, nonce);
            self.apply_verdicts();
        }
    }

    pub(super) fn handle_survey(&mut self, peer: IpAddr, status: PeerStatus) {
        if matches!(status.loss, Some(Loss::Traffic { .. })) {
            self.probes.handle_lost_traffic(now(), peer);
        }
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

/// In bytes, with the IP header.
const SIZE: u16 = 128;
