//! Handles incoming pings, acks and nacks.

use std::net::SocketAddr;
use std::time::Instant;

use super::{MAX_PENDING, PendingPing, Stage};
use crate::membership::Membership;
use crate::membership::verdict::SuspicionReason;
use crate::wire::message::{Ack, IndirectPing, Message, Ping, Source, ip_from_bytes};
use crate::{DialError, DialId, Event, NodeName};

impl Membership {
    pub(in crate::membership) fn on_ping(
        &mut self,
        now: Instant,
        from: SocketAddr,
        ping: &Ping<'_>,
    ) {
        // The ping may be meant for a node that previously had our address.
        if ping.node != self.config.name.as_str() {
            self.stats.ignored += 1;
            return;
        }

        // A ping from our own name comes from a `NameProbe`, or from a clone of this node.
        if ping.source.node == ping.node {
            self.event(Event::NameProbed { from });
        }

        // Members with extensions omit their name, so identify them by their source address.
        let sender = match ping.source.node {
            "" => self.members.by_addr(from).cloned(),
            name => self
                .members
                .get(name)
                .map(|entry| entry.member.name.clone()),
        };

        // A ping with buckets is a comparison of member lists, not a probe.
        if let Some(buckets) = ping.buckets {
            match sender {
                Some(name) if self.members.by_addr(from) == Some(&name) => {
                    self.on_digest_buckets(now, &name, buckets, Some(ping.seq));
                }
                Some(name) => self.on_unexpected_address(now, &name, from),
                None => self.on_digest_buckets_of_unknown_node(now, from, buckets, ping.seq),
            }
            return;
        }

        // Include our digest only if it differs, which keeps the common ack small.
        let own_digest = self.members.digest();
        let digests_differ = ping.digest.is_some_and(|digest| digest != own_digest);
        let ack = Message::Ack(Ack {
            digest: digests_differ.then_some(own_digest),
            omit_payload: ping.digest.is_some(),
            ..Ack::new(ping.seq)
        });
        let to = self.reply_addr(from, &ping.source);
        self.transmit_with_gossip(to, vec![ack.to_vec().into()]);

        if let (Some(digest), Some(name)) = (ping.digest, sender) {
            self.on_digest(now, &name, digest);
        }
    }

    pub(in crate::membership) fn on_indirect_ping(
        &mut self,
        now: Instant,
        from: SocketAddr,
        ping: &IndirectPing<'_>,
    ) {
        // Only relay pings to a member's known address, so that we cannot be used as a reflector.
        let target = ip_from_bytes(ping.target).map(|ip| SocketAddr::new(ip, ping.port));
        let member = self
            .members
            .member(ping.node)
            .filter(|member| Some(member.addr) == target);
        let has_room = self.probes.pending.len() < MAX_PENDING;
        let (Some(member), true) = (member, has_room) else {
            self.stats.ignored += 1;
            return;
        };
        let name = member.name.clone();
        let addr = member.addr;

        let to = self.reply_addr(from, &ping.source);
        let seq = self.probes.add(PendingPing {
            target: name.clone(),
            started: now,
            timeout_at: now + self.config.probe_timeout + self.link_allowance(addr),
            stage: Stage::Relayed {
                to,
                seq: ping.seq,
                wants_nack: ping.nack,
            },
        });

        let message = self.ping_message(seq, &name);
        self.transmit_with_gossip(addr, vec![message]);
    }

    pub(in crate::membership) fn on_ack(&mut self, now: Instant, from: SocketAddr, ack: &Ack<'_>) {
        // An ack with buckets answers a comparison of member lists, not a probe.
        if let Some(buckets) = ack.buckets
            && let Some(name) = self.members.by_addr(from).cloned()
        {
            self.on_digest_buckets(now, &name, buckets, None);
            return;
        }

        // An unknown sequence number is normal, because the ack may be late or a duplicate.
        let Some(ping) = self.probes.remove(ack.seq) else {
            return;
        };

        match ping.stage {
            Stage::Relayed { to, seq, .. } => {
                // We pinged on behalf of another member, so forward the ack with its sequence number.
                let relayed = Message::Ack(Ack {
                    payload: ack.payload,
                    ..Ack::new(seq)
                });
                self.transmit_with_gossip(to, vec![relayed.to_vec().into()]);
                return;
            }
            Stage::Direct { scheduled, .. } => {
                self.on_reply(now, &ping.target, scheduled);
                if let Some(entry) = self.members.get_mut(ping.target.as_str()) {
                    entry.udp_blocked = false;
                }
            }
            // Another member may have relayed the reply, so it says nothing about UDP between this
            // node and the target.
            Stage::Indirect { scheduled, .. } => self.on_reply(now, &ping.target, scheduled),
        }

        // An omitted payload marks the reply to a ping that carried a digest. If such an ack has no
        // digest of its own, the two matched.
        if ack.omit_payload {
            let digest = ack.digest.unwrap_or(self.members.digest());
            self.on_digest(now, &ping.target, digest);
        }
    }

    pub(in crate::membership) fn on_nack(&mut self, seq: u32) {
        if let Some(ping) = self.probes.pending.get_mut(&seq)
            && let Stage::Indirect { nacks, .. } = &mut ping.stage
        {
            *nacks += 1;
        }
    }

    /// The reply to a ping over TCP, if it is for this node.
    pub(in crate::membership) fn reply_over_tcp(&mut self, ping: &Ping<'_>) -> Option<Vec<u8>> {
        if ping.node != self.config.name.as_str() {
            self.stats.ignored += 1;
            return None;
        }

        Some(Message::Ack(Ack::new(ping.seq)).to_vec())
    }

    pub(in crate::membership) fn on_ack_over_tcp(
        &mut self,
        now: Instant,
        id: DialId,
        ack: &Ack<'_>,
    ) {
        let Some(pending) = self.probes.pending.get(&ack.seq) else {
            return;
        };
        let Stage::Indirect {
            scheduled,
            tcp_dial,
            ..
        } = pending.stage
        else {
            return;
        };

        // The ack must arrive on the connection that was opened for this probe.
        if tcp_dial != Some(id) {
            return;
        }

        let Some(ping) = self.probes.remove(ack.seq) else {
            return;
        };
        self.on_reply(now, &ping.target, scheduled);

        // TCP worked where UDP did not. Report that once, until UDP recovers.
        if let Some(entry) = self.members.get_mut(ping.target.as_str())
            && !entry.udp_blocked
        {
            entry.udp_blocked = true;
            self.event(Event::UdpBlocked { name: ping.target });
        }
    }

    /// Suspects the target if it refused the connection and we have heard from it recently.
    pub(in crate::membership) fn on_tcp_ping_failed(
        &mut self,
        now: Instant,
        seq: u32,
        error: DialError,
    ) {
        if error != DialError::Refused || self.config.tuning.refusal_timeout.is_zero() {
            return;
        }
        let Some(ping) = self.probes.pending.get(&seq) else {
            return;
        };

        // Every live member should have replied at least once in two full probe rounds. If this one has not, leave the
        // decision to the regular probe timeout.
        let probes_per_round = u32::try_from(self.members.up()).unwrap_or(u32::MAX).max(5);
        let max_age = self.config.probe_interval * probes_per_round * 2;
        if !self.members.has_received_within(now, &ping.target, max_age) {
            return;
        }

        if let Some(ping) = self.probes.remove(seq) {
            self.stats.probes_failed += 1;
            self.suspect(now, &ping.target, SuspicionReason::ConnectionRefused);
        }
    }

    fn on_reply(&mut self, now: Instant, target: &NodeName, scheduled: bool) {
        self.members.received_from(now, target);
        if scheduled {
            self.health.improve();
        }
    }

    /// Chooses where to send a reply. The address inside the ping is only trusted if it belongs to
    /// a member, so that a ping cannot redirect our replies to an arbitrary host.
    fn reply_addr(&self, from: SocketAddr, source: &Source<'_>) -> SocketAddr {
        source
            .socket_addr()
            .filter(|addr| self.members.by_addr(*addr).is_some())
            .unwrap_or(from)
    }
}
