use alloc::vec::Vec;
use core::{hint::black_box, time::Duration};

use super::Balancer;
use crate::{
    Flow, Policy,
    flow::mix,
    flow_table::{FlowTable, Seconds},
};

/// What to do with a packet or connection.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
#[must_use]
pub enum Verdict<B> {
    /// Send it to this backend.
    Forward(B),
    /// The connection's backend was removed or has failed: reset the connection, so that the client
    /// opens a new one at once. The flow is forgotten.
    Reset,
    /// The service is unknown, or has no backend for new flows.
    NoBackend,
}

impl<S: Copy + Ord, B: Copy + Eq> Balancer<S, B> {
    /// Chooses the backend of a flow. A known flow keeps its backend, also while this one drains.
    ///
    /// Packets that open a connection (SYN) and accepted connections belong to [`Balancer::open`].
    #[inline]
    pub fn pick(&mut self, now: Duration, service: S, flow: Flow) -> Verdict<B> {
        self.pick_hashed(Seconds::new(now), service, &flow, self.hasher.flow(&flow))
    }

    /// Chooses the backends of several packets, which is faster than one by one when there are many
    /// flows.
    ///
    /// `verdicts` is cleared and gets one verdict for each packet.
    pub fn pick_batch(
        &mut self,
        now: Duration,
        packets: &[(S, Flow)],
        verdicts: &mut Vec<Verdict<B>>,
    ) {
        let now = Seconds::new(now);
        verdicts.clear();

        for packets in packets.chunks(BATCH) {
            let mut hashes = [0; BATCH];
            for (hash, (_, flow)) in hashes.iter_mut().zip(packets) {
                *hash = self.hasher.flow(flow);
            }

            // The processor loads the entries at the same time, before they are needed.
            for hash in hashes {
                black_box(self.flows.touch(hash));
            }

            for ((service, flow), hash) in packets.iter().zip(hashes) {
                verdicts.push(self.pick_hashed(now, *service, flow, hash));
            }
        }
    }

    /// Chooses the backend of a new connection, even if an earlier one had the same addresses and
    /// ports.
    pub fn open(&mut self, now: Duration, service: S, flow: Flow) -> Verdict<B> {
        let now = Seconds::new(now);
        let hash = self.hasher.flow(&flow);
        if let Some((position, _)) = self.flows.find(now, hash) {
            self.flows.remove(position);
        }

        self.pick_new(now, service, &flow, hash)
    }

    /// Forgets a flow that has ended. Without this call it is forgotten when it has been idle for
    /// long.
    ///
    /// `linger` is the time in which late packets still reach the same backend: zero for a proxy, a
    /// minute or so for a forwarder that has seen a FIN.
    pub fn close(&mut self, now: Duration, flow: Flow, linger: Duration) {
        let now = Seconds::new(now);
        let Some((position, _)) = self.flows.find(now, self.hasher.flow(&flow)) else {
            return;
        };

        if linger.is_zero() {
            self.flows.remove(position);
        } else {
            self.flows
                .close(position, now.after(Seconds::timeout(linger)));
        }
    }

    #[inline]
    fn pick_hashed(&mut self, now: Seconds, service: S, flow: &Flow, hash: u64) -> Verdict<B> {
        if let Some(index) = self.flows.refresh(now, hash, now.after(self.timeout(flow))) {
            let member = &self.members[index];
            if member.keeps_flows && member.service == service {
                return Verdict::Forward(member.id);
            }
        }

        self.search(now, service, *flow, hash)
    }

    /// For flows that are new, not in their own line of the table, or without their backend.
    #[inline(never)]
    fn search(&mut self, now: Seconds, service: S, flow: Flow, hash: u64) -> Verdict<B> {
        if let Some((position, index)) = self.flows.find(now, hash) {
            let member = &self.members[index];
            if member.keeps_flows && member.service == service {
                self.flows
                    .set_expiry(position, now.after(self.timeout(&flow)));
                return Verdict::Forward(member.id);
            }

            // The backend is gone. A UDP flow can continue on another one; a connection cannot.
            let is_reset = member.service == service && flow.protocol.has_connections();
            self.flows.remove(position);
            if is_reset {
                self.stats.resets += 1;
                return Verdict::Reset;
            }
        }

        self.pick_new(now, service, &flow, hash)
    }

    fn pick_new(&mut self, now: Seconds, id: S, flow: &Flow, hash: u64) -> Verdict<B> {
        let Some(index) = self.choose(now, id, flow, hash) else {
            self.stats.without_backend += 1;
            return Verdict::NoBackend;
        };

        self.flows
            .insert(now, hash, index, now.after(self.timeout(flow)));
        Verdict::Forward(self.members[index].id)
    }

    fn choose(&mut self, now: Seconds, id: S, flow: &Flow, hash: u64) -> Option<u32> {
        let service = self.services.get_mut(&id)?;
        service.refresh_slots(&mut self.members, &mut self.builder);

        match service.policy {
            Policy::Maglev => service.at_slot(hash),
            Policy::RoundRobin => service.next_in_turn(&mut self.members),
            Policy::LeastConnections => service.least_loaded(&self.members, &self.flows, hash),
            Policy::ClientAffinity { timeout } => {
                let client = self.hasher.address(flow.source.ip());
                let key = mix(client ^ service.serial);
                let clients = self
                    .clients
                    .get_or_insert_with(|| FlowTable::new(self.config.max_flows));

                // The client keeps its backend for as long as that gets new flows.
                let mut kept = None;
                if let Some((position, index)) = clients.find(now, key) {
                    clients.remove(position);
                    if self.members[index].share > 0 {
                        kept = Some(index);
                    }
                }

                let index = kept.or_else(|| service.at_slot(client))?;
                clients.insert(now, key, index, now.after(Seconds::timeout(timeout)));
                Some(index)
            }
        }
    }

    #[inline]
    fn timeout(&self, flow: &Flow) -> Seconds {
        if flow.protocol.has_connections() {
            self.timeouts.connection
        } else {
            self.timeouts.datagram
        }
    }
}

/// Packets whose flows are loaded at the same time.
const BATCH: usize = 32;
