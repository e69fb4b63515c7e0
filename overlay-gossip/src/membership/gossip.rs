//! Sends gossip, both in periodic rounds and piggybacked on other datagrams.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::Membership;
use crate::member_list::log_scale;
use crate::pacer::round_interval;
use crate::wire::message::Message;
use crate::wire::packet::{self, COMPOUND_OVERHEAD};
use crate::{Event, Output, Transmit};

impl Membership {
    /// Sends queued messages to a few random members if a round is due.
    pub(super) fn run_gossip(&mut self, now: Instant) {
        if self.gossip_due().is_none_or(|due| now < due) {
            return;
        }
        self.next_gossip = now + self.config.gossip_interval;
        self.last_gossip = now;

        // Unlike records, this news also travels with pings and acks, so it can wait twice as long.
        let interval = 2 * round_interval(self.members.up(), self.config.gossip_interval);
        self.gossip_pacer
            .start_round(now, interval * self.overload.factor());

        let dead_time = self.config.gossip_to_the_dead_time;
        let count = self.config.gossip_nodes;
        let tick = self.members.tick(now);
        let targets = self.members.random(&mut self.rng, count, |entry| {
            entry.receives_gossip(tick, dead_time)
        });

        for name in targets {
            // Take messages for each target separately, because every datagram counts as one of a
            // message's transmissions.
            let messages = self.take_gossip(self.compound_room());
            if messages.is_empty() {
                return;
            }
            let Some(member) = self.members.member(name.as_str()) else {
                continue;
            };
            self.transmit(
                member.addr,
                &packet::compound(&messages),
                member.versions.has_checksums(),
            );
        }
    }

    /// The time of the next round, or `None` if there is nothing to send.
    pub(super) fn gossip_due(&self) -> Option<Instant> {
        #[cfg(feature = "serf")]
        if self
            .serf
            .as_ref()
            .is_some_and(|serf| !serf.queue.is_empty())
        {
            return Some(self.next_gossip);
        }

        if self.broadcasts.is_empty() {
            return None;
        }

        // While members keep joining, the news may wait until it fills a datagram.
        let may_wait = self.config.tuning.anti_entropy
            && self.broadcasts.total_len() < self.compound_room()
            && self.broadcasts.is_routine();
        Some(if may_wait {
            self.gossip_pacer.allowed(self.next_gossip)
        } else {
            self.next_gossip
        })
    }

    /// Brings the next gossip round forward for an urgent message.
    pub(super) fn advance_gossip(&mut self, now: Instant) {
        // Keep a minimum spacing, so that a burst of urgent messages at most quadruples the gossip
        // rate.
        let earliest = self.last_gossip + self.config.gossip_interval / 4;
        self.next_gossip = self.next_gossip.min(earliest.max(now));
    }

    /// How long it would take to send every queued message once.
    pub(super) fn gossip_backlog(&self) -> Duration {
        let len_per_round = self
            .config
            .max_datagram_len
            .saturating_mul(self.config.gossip_nodes)
            .max(1);
        let rounds = self.broadcasts.total_len() / len_per_round;
        self.config.gossip_interval * u32::try_from(rounds).unwrap_or(u32::MAX)
    }

    /// Number of times that each message is sent.
    pub(super) fn max_transmits(&self) -> u32 {
        self.config.retransmit_multiplier * log_scale(self.members.up())
    }

    /// Sends the queued table messages.
    pub(super) fn send_table_messages(&mut self) {
        while let Some(message) = self.tables.poll_message() {
            let Some(member) = self.members.member(message.to.as_str()) else {
                continue;
            };
            let to = member.addr;
            let checksum = member.versions.has_checksums();

            self.stats.table_messages_out += 1;
            if message.body.len() < self.datagram_room() {
                self.transmit(to, &Message::User(&message.body).to_vec(), checksum);
            } else {
                self.dial_with_table_message(to, &message.body);
            }
        }
    }

    /// Sends messages with as much gossip as fits into the same datagram.
    pub(super) fn transmit_with_gossip(&mut self, to: SocketAddr, mut messages: Vec<Bytes>) {
        let room = self
            .compound_room()
            .saturating_sub(packet::parts_len(&messages));
        messages.append(&mut self.take_gossip(room));

        if !messages.is_empty() {
            self.transmit(to, &packet::compound(&messages), false);
        }
    }

    pub(super) fn transmit(&mut self, to: SocketAddr, message: &[u8], checksum: bool) {
        let payload = self.envelope.wrap(message, checksum, &mut self.rng);
        self.stats.datagrams_out += 1;
        self.stats.bytes_out += u64::try_from(payload.len()).unwrap_or(u64::MAX);
        self.outputs
            .push_back(Output::Transmit(Transmit { to, payload }));
    }

    pub(super) fn event(&mut self, event: Event) {
        #[cfg(feature = "tracing")]
        if self.log_limit.allows_event(&event) {
            super::log::event(&self.config.name, &event);
        }
        self.outputs.push_back(Output::Event(event));
    }

    /// The space in a datagram for the parts of a compound message, in bytes.
    pub(super) fn compound_room(&self) -> usize {
        // The compound header takes one byte for the type and one for the part count.
        self.datagram_room().saturating_sub(2)
    }

    /// The space in a datagram for a single message, in bytes.
    pub(super) fn datagram_room(&self) -> usize {
        self.config
            .max_datagram_len
            .saturating_sub(self.envelope.overhead())
    }

    fn take_gossip(&mut self, room: usize) -> Vec<Bytes> {
        let max_transmits = self.max_transmits();
        #[cfg(feature = "serf")]
        if let Some(messages) = self.take_gossip_with_serf(room, max_transmits) {
            return messages;
        }

        self.broadcasts.take(room, COMPOUND_OVERHEAD, max_transmits)
    }
}
