use alloc::vec::Vec;
use core::{borrow::Borrow, hint::black_box, time::Duration};

use super::Balancer;
use crate::{
    Flow, Policy,
    flow::mix,
    flow_table::{FlowTable, NewFlow, Position, Seconds},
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

impl<S: Clone + Ord, B: Clone + Eq> Balancer<S, B> {
    /// Chooses the backend of a flow. A known flow keeps its backend, also while this one drains.
    ///
    /// Packets that open a connection (SYN) and accepted connections belong to [`Balancer::open`].
    /// The first `pick` of a known flow marks it as established, which protects it from floods.
    #[inline]
    pub fn pick(&mut self, now: Duration, service: impl Borrow<S>, flow: Flow) -> Verdict<B> {
        let hash = self.hasher.flow(&flow);
        self.pick_hashed(Seconds::new(now), service.borrow(), &flow, hash)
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
                verdicts.push(self.pick_hashed(now, service, flow, hash));
            }
        }
    }

    /// Chooses the backend of a new connection, even if an earlier one had the same addresses and
    /// ports.
    ///
    /// A repeated SYN gets the backend of the first one. That is a second `open` within 130 s,
    /// without a [`pick`](Balancer::pick) or [`close`](Balancer::close) in between.
    pub fn open(&mut self, now: Duration, service: impl Borrow<S>, flow: Flow) -> Verdict<B> {
        let now = Seconds::new(now);
        let service = service.borrow();
        let hash = self.hasher.flow(&flow);

        if let Some((position, index)) = self.flows.find(now, hash) {
            // The first backend may have answered. Another one would reset the client's ACK.
            let member = &self.members[index];
            let is_usable = member.keeps_flows && member.service == *service;
            if is_usable && self.is_in_handshake(now, position, &flow) {
                return Verdict::Forward(member.id.clone());
            }
            self.flows.remove(position);
        }

        self.pick_new(now, service, &flow, hash, &[])
    }

    /// Chooses another backend for a flow that the backends in `tried` have refused.
    /// [`Verdict::NoBackend`] means that no other one takes new flows.
    ///
    /// ```
    /// use std::time::Duration;
    /// use overlay_lb::{Backend, Balancer, Config, Flow, Policy, Verdict};
    ///
    /// let mut balancer = Balancer::new(Config::default(), 42);
    /// balancer.set_service("web", &[], Policy::Maglev)?;
    /// balancer.set_backend("web", 1, Backend::new("10.0.0.2:80".parse()?))?;
    /// balancer.set_backend("web", 2, Backend::new("10.0.0.3:80".parse()?))?;
    ///
    /// let now = Duration::ZERO;
    /// let flow = Flow::tcp("198.51.100.7:40000".parse()?, "192.0.2.1:80".parse()?);
    /// assert_eq!(balancer.retry(now, "web", flow, &[1]), Verdict::Forward(2));
    /// assert_eq!(balancer.retry(now, "web", flow, &[1, 2]), Verdict::NoBackend);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn retry(
        &mut self,
        now: Duration,
        service: impl Borrow<S>,
        flow: Flow,
        tried: &[B],
    ) -> Verdict<B> {
        let now = Seconds::new(now);
        let service = service.borrow();
        let hash = self.hasher.flow(&flow);
        if let Some((position, _)) = self.flows.find(now, hash) {
            self.flows.remove(position);
        }

        let excluded: Vec<u32> = tried
            .iter()
            .filter_map(|id| self.index_of(service, id))
            .collect();
        self.pick_new(now, service, &flow, hash, &excluded)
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

    /// The next UDP flow that the balancer has forgotten, so that a proxy can close its socket. Call
    /// it until it returns `None`. It needs [`Config::reports_expired`](crate::Config::reports_expired).
    ///
    /// An idle flow is reported up to 10 s after its timeout. Evicted and closed flows are reported,
    /// too. A flow that has started again before this call is not.
    pub fn poll_expired(&mut self) -> Option<Flow> {
        self.flows.pop_expired()
    }

    #[inline]
    fn pick_hashed(&mut self, now: Seconds, service: &S, flow: &Flow, hash: u64) -> Verdict<B> {
        if let Some(index) = self.flows.refresh(now, hash, now.after(self.timeout(flow))) {
            let member = &self.members[index];
            let is_draining_udp = member.is_draining() && !flow.protocol.has_connections();
            if member.keeps_flows && member.service == *service && !is_draining_udp {
                return Verdict::Forward(member.id.clone());
            }
        }

        self.search(now, service, *flow, hash)
    }

    /// For flows that are new, unconfirmed, not in their own line of the table, or about to lose
    /// their backend.
    #[inline(never)]
    fn search(&mut self, now: Seconds, service: &S, flow: Flow, hash: u64) -> Verdict<B> {
        if let Some((position, index)) = self.flows.find(now, hash) {
            let member = &self.members[index];
            if member.keeps_flows && member.service == *service {
                self.keep(now, position, index, &flow);
                return Verdict::Forward(self.members[index].id.clone());
            }

            // The backend is gone. A UDP flow can continue on another one; a connection cannot.
            let is_reset = member.service == *service && flow.protocol.has_connections();
            self.flows.remove(position);
            if is_reset {
                self.stats.resets += 1;
                return Verdict::Reset;
            }
        }

        self.pick_new(now, service, &flow, hash, &[])
    }

    /// Records a further packet of a known flow.
    fn keep(&mut self, now: Seconds, position: Position, index: u32, flow: &Flow) {
        let member = &self.members[index];
        let expires = now.after(self.timeout(flow));

        // A UDP client may send forever, and draining would never end.
        if member.is_draining() && !flow.protocol.has_connections() {
            self.flows.close(position, expires);
        } else {
            self.flows.set_expiry(position, expires);
        }

        if self.flows.is_confirmed(position) {
            return;
        }
        self.flows.confirm(position);

        // The client's address is not spoofed, so a flood must not evict its affinity either.
        if let Some(clients) = &mut self.clients
            && let Some(service) = self.services.get(&member.service)
        {
            let key = affinity_key(self.hasher.address(flow.source.ip()), service.serial);
            if let Some((client, _)) = clients.find(now, key) {
                clients.confirm(client);
            }
        }
    }

    /// Whether only the first packet of a flow was seen, so recently that it may still be repeated.
    fn is_in_handshake(&self, now: Seconds, position: Position, flow: &Flow) -> bool {
        let Some(expires) = self.flows.handshake_expiry(position) else {
            return false;
        };

        // The table has no time of the first packet, but the expiry is a fixed time after it.
        let expiry_if_new = now.after(self.first_timeout(flow));
        expires.after(Seconds::timeout(SYN_RETRIES)) > expiry_if_new
    }

    /// `excluded` are indices of backends.
    fn pick_new(
        &mut self,
        now: Seconds,
        service: &S,
        flow: &Flow,
        hash: u64,
        excluded: &[u32],
    ) -> Verdict<B> {
        let Some(index) = self.choose(now, service, flow, hash, excluded) else {
            self.stats.without_backend += 1;
            return Verdict::NoBackend;
        };

        let new = NewFlow {
            hash,
            backend: index,
            expires: now.after(self.first_timeout(flow)),
            is_udp: !flow.protocol.has_connections(),
        };
        self.flows.insert(now, new);
        if new.is_udp && self.config.reports_expired {
            self.flows.watch(hash, *flow);
        }

        Verdict::Forward(self.members[index].id.clone())
    }

    fn choose(
        &mut self,
        now: Seconds,
        id: &S,
        flow: &Flow,
        hash: u64,
        excluded: &[u32],
    ) -> Option<u32> {
        let service = self.services.get_mut(id)?;
        service.refresh_slots(&mut self.members, &mut self.builder);

        match service.policy {
            Policy::Maglev => service.at_slot(hash, excluded),
            Policy::RoundRobin => service.next_in_turn(&mut self.members, excluded),
            Policy::LeastConnections => {
                service.least_loaded(&self.members, &self.flows, hash, excluded)
            }
            Policy::ClientAffinity { timeout } => {
                let client = self.hasher.address(flow.source.ip());
                let key = affinity_key(client, service.serial);
                let clients = self
                    .clients
                    .get_or_insert_with(|| FlowTable::new(self.config.max_flows));

                // The client keeps its backend for as long as that gets new flows.
                let mut kept = None;
                let mut is_confirmed = false;
                if let Some((position, index)) = clients.find(now, key) {
                    is_confirmed = clients.is_confirmed(position);
                    clients.remove(position);
                    if self.members[index].share > 0 && !excluded.contains(&index) {
                        kept = Some(index);
                    }
                }
                let index = kept.or_else(|| service.at_slot(client, excluded))?;

                let affinity = NewFlow {
                    hash: key,
                    backend: index,
                    expires: now.after(Seconds::timeout(timeout)),
                    is_udp: false,
                };
                let position = clients.insert(now, affinity);
                if is_confirmed {
                    clients.confirm(position);
                }
                Some(index)
            }
        }
    }

    /// The idle timeout after the first packet of a flow.
    fn first_timeout(&self, flow: &Flow) -> Seconds {
        if flow.protocol.has_connections() {
            self.timeouts.handshake
        } else {
            self.timeouts.datagram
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

/// The key of a client in the table of affinities. All services share that table.
const fn affinity_key(client_hash: u64, service_serial: u64) -> u64 {
    mix(client_hash ^ service_serial)
}

/// Packets whose flows are loaded at the same time.
const BATCH: usize = 32;
/// How long a client repeats a SYN. Linux gives up after about 130 s.
const SYN_RETRIES: Duration = Duration::from_secs(130);
