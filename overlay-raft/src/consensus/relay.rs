//! Routes around partial partitions. If the link between the leader and a follower fails in either
//! direction, a third member relays their messages.
//!
//! The leader drives this: when direct responses stop, it sends its heartbeats both directly and
//! through a relay. The follower replies through the relay for as long as messages arrive that way.
//!
//! A relay passes on only complete messages. While a [long one](super::slow_links) holds up either half of the
//! path, its ends would hear nothing from each other, so the relay sends them the `Receiving` notices itself.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::Consensus;
use crate::output::{Output, Transmit};
use crate::wire::{
    Content, Frame, Header, MessageStart, Traffic, decode, encode_receiving, encode_relayed,
};
use crate::{InputError, MemberId};

/// When we last heard from a member over each path, in ticks.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Paths {
    /// The last heartbeat or heartbeat response received directly.
    pub(crate) direct: u64,
    /// The relay and the time of the last relayed message.
    pub(crate) relayed: Option<(MemberId, u64)>,
    /// The member that it reaches through us, and until when we assume so.
    pub(crate) passed_on: Option<(MemberId, u64)>,
}

impl Consensus {
    /// Sends a message directly, through a relay, or both.
    pub(crate) fn send(&mut self, to: MemberId, message: Bytes, traffic: Traffic) {
        let is_heartbeat = traffic == Traffic::Heartbeat;
        let is_direct = self.has_direct_path(to);

        // The leader drops the relay as soon as the direct path works again. Without either, it
        // tries a different relay with each heartbeat.
        let mut relay = self.working_relay(to);
        if self.is_leader() && is_direct {
            relay = None;
        } else if self.is_leader() && is_heartbeat {
            relay = relay.or_else(|| self.next_relay());
        }

        if let Some(relay) = relay {
            self.send_wrapped(relay, &message, traffic);
        }

        // Keep probing the direct path with heartbeats. A follower only replies directly if it is
        // also receiving directly, so that its reply proves that both directions work.
        let is_probe = is_heartbeat && (self.is_leader() || is_direct);
        if relay.is_none() || is_probe {
            self.send_directly(to, message, traffic);
        }
    }

    /// Unwraps a relayed message, then handles it if it is for us or passes it on otherwise.
    pub(crate) fn handle_relayed(
        &mut self,
        sender: MemberId,
        message: Bytes,
    ) -> Result<(), InputError> {
        let frame = decode(message.clone())?;
        if matches!(frame.content, Content::Relayed(_)) {
            return Err(InputError::Implausible { from: sender });
        }
        if frame.to == self.config.id {
            return self.handle_frame(frame, Some(sender));
        }

        // Only relay a sender's own messages. That allows a single hop, which rules out loops.
        let Frame { to, from, .. } = frame;
        if from != sender || !self.membership.members.contains_key(&to) {
            return Err(InputError::WrongReceiver { to });
        }

        self.record_relay_client(from, to, self.path_ticks());
        self.send_wrapped(to, &message, frame.content.traffic());
        Ok(())
    }

    /// Notifies the members that are waiting for us to pass on a message that is still arriving, or one behind it.
    pub(super) fn notify_clients_of_incoming(&mut self, start: &MessageStart) {
        let sender = start.header.from;

        // A snapshot has its own connection, so nothing waits behind it.
        let mut clients = BTreeSet::new();
        if !start.is_snapshot && self.is_from_peer(start.header) {
            clients = self.relay_clients(sender);
        }

        // The message itself may be one that we will pass on.
        if let Some(inner) = start.relayed
            && inner.from == sender
            && inner.to != self.config.id
            && self.is_from_peer(inner)
            && self.membership.members.contains_key(&inner.to)
        {
            clients.insert(inner.to);
        }

        for client in clients {
            self.notify_both_ends(sender, client, start.is_snapshot);
        }
    }

    /// Notifies the members whose messages to `receiver` are waiting behind a long one from us.
    pub(super) fn notify_clients_of_outgoing(&mut self, receiver: MemberId) {
        for client in self.relay_clients(receiver) {
            self.notify_both_ends(receiver, client, false);
        }
    }

    /// Tells both ends of a relayed path, each in the name of the other, that a long message between `peer` and
    /// us is moving.
    fn notify_both_ends(&mut self, peer: MemberId, client: MemberId, is_snapshot: bool) {
        // The client gets nothing that it could answer, so its silence does not mean that it has stopped waiting.
        self.record_relay_client(client, peer, self.stall_ticks());

        for (from, to) in [(peer, client), (client, peer)] {
            // A snapshot may long outlast its sender's leadership, so it must not renew the lease.
            let leader_term = if is_snapshot {
                None
            } else {
                self.term_led_by(from)
            };
            let header = Header {
                from,
                ..self.header(to)
            };
            self.send_wrapped(to, &encode_receiving(header, leader_term), Traffic::Other);
        }
    }

    fn record_relay_client(&mut self, client: MemberId, to: MemberId, lifetime: u64) {
        if self.membership.members.contains_key(&client) {
            self.peers.entry(client).or_default().paths.passed_on =
                Some((to, self.ticks + lifetime));
        }
    }

    /// The members that currently reach `id` through this one.
    fn relay_clients(&self, id: MemberId) -> BTreeSet<MemberId> {
        self.peers
            .iter()
            .filter(|(_, peer)| {
                peer.paths
                    .passed_on
                    .is_some_and(|(to, until)| to == id && self.ticks <= until)
            })
            .map(|(client, _)| *client)
            .collect()
    }

    /// Sends a message on its way to a relay, or from one.
    fn send_wrapped(&mut self, to: MemberId, message: &[u8], traffic: Traffic) {
        let relayed = encode_relayed(self.header(to), message);
        self.send_directly(to, relayed, traffic);
    }

    fn send_directly(&mut self, to: MemberId, message: Bytes, traffic: Traffic) {
        self.stats.transmitted += 1;
        self.outputs.push_back(Output::Transmit(Transmit {
            to,
            context: self.context_of(to),
            message,
            is_snapshot: traffic == Traffic::Snapshot,
        }));
    }

    fn has_direct_path(&self, to: MemberId) -> bool {
        let peer = self.peers.get(&to);
        peer.is_some_and(|peer| {
            // Relayed messages would overtake a slow one, and make it look lost.
            let is_busy = peer.long_messages.is_direct && self.has_moved(to, self.stall_ticks());
            is_busy || self.is_recent(peer.paths.direct)
        })
    }

    fn working_relay(&self, to: MemberId) -> Option<MemberId> {
        let (relay, at) = self.peers.get(&to)?.paths.relayed?;
        self.is_recent(at).then_some(relay)
    }

    /// Picks a relay to try, rotating through the directly reachable members with each heartbeat.
    fn next_relay(&self) -> Option<MemberId> {
        let mut relays: Vec<MemberId> = self.membership.members.keys().copied().collect();
        relays.retain(|id| *id != self.config.id && self.has_direct_path(*id));

        let heartbeats = self.ticks / u64::from(self.config.heartbeat_ticks);
        let turn = usize::try_from(heartbeats).unwrap_or_default();
        relays.get(turn.checked_rem(relays.len())?).copied()
    }

    fn is_recent(&self, tick: u64) -> bool {
        self.ticks - tick <= self.path_ticks()
    }

    /// A path is considered down after two missed heartbeats. The rest allows for ticks that are out of step.
    fn path_ticks(&self) -> u64 {
        2 * u64::from(self.config.heartbeat_ticks) + 2
    }
}
