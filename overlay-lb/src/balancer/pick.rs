//! The packet path: looks up known flows and assigns backends to new ones.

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
    /// The connection's backend has failed or was removed. Reset the connection so that the client
    /// reconnects instead of timing out. The flow is no longer tracked, except that a proxy's
    /// connection counts until [`Balancer::close`].
    Reset,
    /// The service is unknown, or has no backend for new flows. A proxy also gets this while it has
    /// [`Config::max_flows`](crate::Config::max_flows) connections.
    NoBackend,
}

impl<S: Clone + Ord, B: Clone + Eq> Balancer<S, B> {
    /// Returns the backend for a flow, choosing one if the flow is new. A known flow keeps its
    /// backend even while that backend drains.
    ///
    /// For a SYN or a newly accepted connection, call [`Balancer::open`] instead. In a packet
    /// forwarder, the next `pick` then marks the flow as established, which protects it from eviction
    /// during a SYN flood. A flow that begins with `pick` always expires when it is idle.
    #[inline]
    pub fn pick<Q>(&mut self, now: Duration, service: &Q, flow: Flow) -> Verdict<B>
    where
        S: Borrow<Q>,
        Q: Ord + ?Sized,
    {
        let hash = self.hasher.flow(&flow);
        self.pick_hashed(Seconds::new(now), service, &flow, hash)
    }

    /// Like [`pick`](Self::pick) for a batch of packets. This is faster with a large flow table,
    /// because the lookups' cache misses overlap.
    ///
    /// `verdicts` is cleared and then filled with one verdict per packet.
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

            // Touch every entry first, so that the CPU loads them in parallel. `black_box` keeps the compiler from
            // removing the reads.
            for hash in hashes {
                black_box(self.flows.touch(hash));
            }

            for ((service, flow), hash) in packets.iter().zip(hashes) {
                verdicts.push(self.pick_hashed(now, service, flow, hash));
            }
        }
    }

    /// Chooses a backend for a new connection, even if it reuses an old one's addresses and ports.
    ///
    /// # In a proxy
    ///
    /// Without a [`handshake_timeout`](crate::Config::handshake_timeout), a TCP or SCTP connection
    /// [counts](Self::flow_counts) until it is closed, and is never expired or evicted. **Call
    /// [`close`](Self::close) once for each `open` that returns a backend**, even if connecting to
    /// that backend fails.
    ///
    /// Opening the same flow again adds a second connection, because the client may have reconnected
    /// before you closed the first. It gets the same backend if that still accepts new flows.
    ///
    /// A UDP flow has no end that a proxy could report, so it expires when it is idle, however it
    /// began. Call [`pick`](Self::pick) for each datagram.
    ///
    /// # In a packet forwarder
    ///
    /// A second `open` within 130 s, with no `pick` or `close` in between, is treated as a
    /// retransmitted SYN and keeps its backend.
    pub fn open<Q>(&mut self, now: Duration, service: &Q, flow: Flow) -> Verdict<B>
    where
        S: Borrow<Q>,
        Q: Ord + ?Sized,
    {
        let now = Seconds::new(now);
        let hash = self.hasher.flow(&flow);
        let is_proxied = self.is_proxied(&flow);

        if let Some((position, index)) = self.flows.find(now, hash) {
            // The first backend may already have sent its SYN-ACK, in which case a different one
            // would answer the client's ACK with a reset.
            let member = &self.members[index];
            let is_usable = member.keeps_flows && member.service.borrow() == service;
            if !is_proxied && is_usable && self.is_in_handshake(now, position, &flow) {
                return Verdict::Forward(member.id.clone());
            }
            self.flows.remove(position);
        }

        if is_proxied {
            return self.open_connection(now, service, flow, &[]);
        }
        self.pick_new(now, service, &flow, hash, &[])
    }

    /// Reassigns a flow after the backends in `tried` have refused it. Returns
    /// [`Verdict::NoBackend`] if none is left, after which the flow is no longer tracked.
    ///
    /// In a proxy, the new attempt replaces the failed one, so you [`close`](Self::close) the connection only once.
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
    pub fn retry<Q>(&mut self, now: Duration, service: &Q, flow: Flow, tried: &[B]) -> Verdict<B>
    where
        S: Borrow<Q>,
        Q: Ord + ?Sized,
    {
        let now = Seconds::new(now);
        let hash = self.hasher.flow(&flow);
        let picked = self.flows.find(now, hash);
        if let Some((position, _)) = picked {
            self.flows.remove(position);
        }

        let excluded: Vec<u32> = tried
            .iter()
            .filter_map(|id| self.index_of(service, id))
            .collect();

        // A proxy may have closed the failed attempt already, so only a flow that began with `pick` may expire.
        let was_open = self.connections.remove_newest(flow).is_some();
        if was_open || (picked.is_none() && self.is_proxied(&flow)) {
            return self.open_connection(now, service, flow, &excluded);
        }
        self.pick_new(now, service, &flow, hash, &excluded)
    }

    /// Stops tracking a finished flow. If a proxy has opened it more than once, this ends the oldest
    /// connection, so a proxy that balances single requests needs a different [`Flow`] for each.
    ///
    /// Late packets keep reaching the same backend for `linger`. Use zero in a proxy, and about a
    /// minute in a packet forwarder that has just seen a FIN.
    pub fn close(&mut self, now: Duration, flow: Flow, linger: Duration) {
        let now = Seconds::new(now);
        let hash = self.hasher.flow(&flow);
        let expires = now.after(Seconds::timeout(linger));

        let mut position = self.flows.find(now, hash).map(|(position, _)| position);
        if let Some(backend) = self.connections.remove_oldest(flow) {
            // Later packets belong to the newer connection, if there is one.
            if linger.is_zero() || self.connections.newest(flow).is_some() {
                return;
            }

            let lingering = NewFlow {
                hash,
                backend,
                expires,
                is_udp: false,
            };
            position = position.or_else(|| Some(self.flows.insert(now, lingering)));
        }
        let Some(position) = position else {
            return;
        };

        if linger.is_zero() {
            self.flows.remove(position);
        } else {
            self.flows.close(position, expires);
        }
    }

    /// Returns the next UDP flow that is no longer tracked, so that a proxy can close its socket.
    /// Call this until it returns `None`. Requires
    /// [`Config::reports_expired`](crate::Config::reports_expired).
    ///
    /// Idle flows are reported up to 10 s after their timeout. Evicted and closed flows are
    /// reported as well, unless they have resumed in the meantime.
    pub fn poll_expired(&mut self) -> Option<Flow> {
        self.flows.pop_expired()
    }

    /// Whether opening this flow starts a connection that counts until it is closed.
    fn is_proxied(&self, flow: &Flow) -> bool {
        self.config.handshake_timeout.is_none() && flow.protocol.has_connections()
    }

    #[inline]
    fn pick_hashed<Q>(&mut self, now: Seconds, service: &Q, flow: &Flow, hash: u64) -> Verdict<B>
    where
        S: Borrow<Q>,
        Q: Ord + ?Sized,
    {
        if let Some(index) = self.flows.refresh(now, hash, now.after(self.timeout(flow))) {
            let member = &self.members[index];

            // A UDP flow on a draining backend takes the slow path, which stops extending its lifetime.
            let is_draining_udp = member.is_draining() && !flow.protocol.has_connections();
            if member.keeps_flows && member.service.borrow() == service && !is_draining_udp {
                return Verdict::Forward(member.id.clone());
            }
        }

        self.search(now, service, *flow, hash)
    }

    /// The slow path, for flows that are new, unconfirmed, displaced from their home line or about
    /// to lose their backend, and for a proxy's connections.
    #[inline(never)]
    fn search<Q>(&mut self, now: Seconds, service: &Q, flow: Flow, hash: u64) -> Verdict<B>
    where
        S: Borrow<Q>,
        Q: Ord + ?Sized,
    {
        if let Some(index) = self.connections.newest(flow) {
            let member = &self.members[index];
            if member.keeps_flows && member.service.borrow() == service {
                return Verdict::Forward(member.id.clone());
            }

            self.stats.resets += 1;
            return Verdict::Reset;
        }

        if let Some((position, index)) = self.flows.find(now, hash) {
            let member = &self.members[index];
            if member.keeps_flows && member.service.borrow() == service {
                self.keep(now, position, index, &flow);
                return Verdict::Forward(self.members[index].id.clone());
            }

            // The backend is gone. A UDP flow can continue on another one; a connection cannot.
            let is_reset = member.service.borrow() == service && flow.protocol.has_connections();
            self.flows.remove(position);
            if is_reset {
                self.stats.resets += 1;
                return Verdict::Reset;
            }
        }

        self.pick_new(now, service, &flow, hash, &[])
    }

    /// Refreshes a known flow after another packet.
    fn keep(&mut self, now: Seconds, position: Position, index: u32, flow: &Flow) {
        let member = &self.members[index];
        let expires = now.after(self.timeout(flow));

        // Stop extending a UDP flow on a draining backend, or a steady client would keep it from
        // ever finishing.
        if member.is_draining() && !flow.protocol.has_connections() {
            self.flows.close(position, expires);
        } else {
            self.flows.set_expiry(position, expires);
        }

        if self.flows.is_confirmed(position) {
            return;
        }
        self.flows.confirm(position);

        // A second packet suggests that the client is real, so protect its affinity entry from
        // floods too.
        if let Some(clients) = &mut self.clients
            && let Some(service) = self.services.get(&member.service)
        {
            let key = affinity_key(self.hasher.address(flow.source.ip()), service.serial);
            if let Some((client, _)) = clients.find(now, key) {
                clients.confirm(client);
            }
        }
    }

    /// Whether we have only seen a flow's first packet, recently enough that it may be
    /// retransmitted.
    fn is_in_handshake(&self, now: Seconds, position: Position, flow: &Flow) -> bool {
        let Some(expires) = self.flows.handshake_expiry(position) else {
            return false;
        };

        // We do not store when the first packet arrived, but can infer it from the expiry.
        let expiry_if_new = now.after(self.first_timeout(flow));
        expires.after(Seconds::timeout(SYN_RETRIES)) > expiry_if_new
    }

    /// Assigns a backend to a new flow, avoiding the backend indices in `excluded`.
    fn pick_new<Q>(
        &mut self,
        now: Seconds,
        service: &Q,
        flow: &Flow,
        hash: u64,
        excluded: &[u32],
    ) -> Verdict<B>
    where
        S: Borrow<Q>,
        Q: Ord + ?Sized,
    {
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

    pub(super) fn choose<Q>(
        &mut self,
        now: Seconds,
        id: &Q,
        flow: &Flow,
        hash: u64,
        excluded: &[u32],
    ) -> Option<u32>
    where
        S: Borrow<Q>,
        Q: Ord + ?Sized,
    {
        let service = self.services.get_mut(id)?;
        service.refresh_slots(&self.members, &mut self.builder);

        match service.policy {
            Policy::Maglev => service.at_slot(hash, excluded),
            Policy::RoundRobin => service.next_in_turn(&mut self.members, excluded),
            Policy::LeastConnections => {
                let flows_of =
                    |index| self.flows.flows_of(index).total() + self.connections.count(index);
                service.least_loaded(&self.members, flows_of, hash, excluded)
            }
            Policy::ClientAffinity { timeout } => {
                let client = self.hasher.address(flow.source.ip());
                let key = affinity_key(client, service.serial);
                let clients = self
                    .clients
                    .get_or_insert_with(|| FlowTable::new(self.config.max_flows));

                // A client stays with its backend for as long as that backend accepts new flows.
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

                // The entry was removed and inserted again to renew it, so restore its protection from eviction.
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

/// A client's key in the affinity table, which all services share.
const fn affinity_key(client_hash: u64, service_serial: u64) -> u64 {
    mix(client_hash ^ service_serial)
}

/// How many flow table entries are prefetched together.
const BATCH: usize = 32;
/// How long a client may keep retransmitting a SYN. Linux gives up after about 130 s.
const SYN_RETRIES: Duration = Duration::from_secs(130);
