//! Outgoing TCP exchanges.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::Membership;
use crate::hash::hash;
use crate::wire::WireError;
use crate::wire::message::Message;
use crate::wire::stream::{self, StreamMessage};
use crate::{Action, DialError, DialId, Event, InputError, Output};

/// An exchange that is under way.
#[derive(Debug)]
pub(super) struct Dial {
    purpose: DialPurpose,
    to: SocketAddr,
    /// The length of the message, which the driver holds until the exchange ends.
    len: usize,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum DialPurpose {
    /// Part of the probe with this sequence number.
    Ping { seq: u32 },
    /// A full state exchange. `seed` is set when this node is joining.
    PushPull { seed: Option<SocketAddr> },
    /// Checks whether a dead member is back.
    Reconnect { to: SocketAddr },
    /// An idle connection that breaks when the member's process exits.
    Monitor,
    /// A table message that is too long for a datagram.
    TableMessage { to: SocketAddr, hash: u64 },
}

impl Membership {
    pub(super) fn dial(
        &mut self,
        to: SocketAddr,
        message: &[u8],
        purpose: DialPurpose,
        timeout: Duration,
    ) -> DialId {
        self.last_dial += 1;
        let id = DialId(self.last_dial);
        self.stats.dials += 1;
        let len = message.len();
        self.dials.insert(id, Dial { purpose, to, len });

        let payload = self.envelope.wrap_stream(message, true, &mut self.rng);
        let reply = !matches!(purpose, DialPurpose::TableMessage { .. });
        self.outputs.push_back(Output::Action(Action::Dial {
            id,
            to,
            payload,
            reply,
            timeout: timeout.saturating_add(self.link_allowance(to) * 2),
        }));
        id
    }

    /// Whether there is room for another table message or push-pull. Any member can ask for these and then not read
    /// them. If one is dropped, a later sync makes up for it.
    pub(super) fn may_dial_in_bulk(&self, to: SocketAddr) -> bool {
        let mut total = 0;
        let mut to_peer = 0;
        for dial in self.dials.values() {
            total += dial.len;
            if dial.to == to {
                to_peer += dial.len;
            }
        }

        // One slow peer must leave room for the others, and all of them for probes.
        total < MAX_BYTES_IN_FLIGHT
            && to_peer < MAX_BYTES_IN_FLIGHT / 2
            && self.dials.len() < MAX_DIALS / 2
    }

    /// Whether there is room for another probe over TCP. Any member can invent others that never answer.
    pub(super) fn may_dial_probe(&self) -> bool {
        self.dials.len() < MAX_DIALS
    }

    /// Sends a table message over TCP because it is too long for a datagram.
    pub(super) fn dial_with_table_message(&mut self, to: SocketAddr, body: &[u8]) {
        if !self.may_dial_in_bulk(to) {
            return;
        }

        // On a slow link, each sync asks again for the records that are still on their way.
        let purpose = DialPurpose::TableMessage {
            to,
            hash: hash(&[body]),
        };
        if self
            .dials
            .values()
            .any(|running| running.purpose == purpose)
        {
            return;
        }

        let message = stream::user_message(body);
        self.dial(to, &message, purpose, self.config.tcp_timeout);
    }

    pub(super) fn on_dial_replied(
        &mut self,
        now: Instant,
        id: DialId,
        payload: &[u8],
    ) -> Result<(), InputError> {
        let Dial { purpose, .. } = self.dials.remove(&id).ok_or(InputError::UnknownDial)?;

        let result = match purpose {
            DialPurpose::TableMessage { .. } => Ok(()),
            DialPurpose::Monitor => {
                self.on_monitor_ended(now, id, false);
                Ok(())
            }
            DialPurpose::Ping { .. }
            | DialPurpose::PushPull { .. }
            | DialPurpose::Reconnect { .. } => self.on_reply_message(now, id, purpose, payload),
        };
        self.send_table_messages();

        if let Err(error) = result {
            self.stats.count(error);
            if let DialPurpose::PushPull { seed: Some(peer) } = purpose {
                self.on_join_failed(peer, DialError::Broken);
            }
            return Err(error.into());
        }

        Ok(())
    }

    pub(super) fn on_dial_failed(
        &mut self,
        now: Instant,
        id: DialId,
        error: DialError,
    ) -> Result<(), InputError> {
        let Dial { purpose, .. } = self.dials.remove(&id).ok_or(InputError::UnknownDial)?;
        self.stats.dials_failed += 1;

        match purpose {
            DialPurpose::Ping { seq } => self.on_tcp_ping_failed(now, seq, error),
            DialPurpose::PushPull { seed: Some(peer) } => self.on_join_failed(peer, error),
            DialPurpose::Monitor => self.on_monitor_ended(now, id, error != DialError::TimedOut),
            DialPurpose::PushPull { seed: None }
            | DialPurpose::Reconnect { .. }
            | DialPurpose::TableMessage { .. } => {}
        }

        Ok(())
    }

    fn on_join_failed(&mut self, peer: SocketAddr, error: DialError) {
        let mut is_repeated = false;
        if let Some(seed) = self.seeds.get_mut(&peer) {
            seed.is_dialled = false;
            is_repeated = std::mem::replace(&mut seed.has_failed, true);
        }

        // The application hears of every attempt, but only the first one is logged.
        let event = Event::JoinFailed { peer, error };
        if is_repeated {
            self.outputs.push_back(Output::Event(event));
        } else {
            self.event(event);
        }
    }

    fn on_reply_message(
        &mut self,
        now: Instant,
        id: DialId,
        purpose: DialPurpose,
        payload: &[u8],
    ) -> Result<(), WireError> {
        if let DialPurpose::PushPull { seed: Some(peer) } = purpose
            && let Some(seed) = self.seeds.get_mut(&peer)
        {
            seed.is_dialled = false;
        }

        let plain = self
            .envelope
            .unwrap_stream(payload, false, self.config.max_stream_len)?;
        let reply = StreamMessage::parse(&plain, self.config.max_members)?;

        match (purpose, reply) {
            (DialPurpose::Ping { .. }, StreamMessage::Message(Message::Ack(ack))) => {
                self.on_ack_over_tcp(now, id, &ack);
                Ok(())
            }
            (DialPurpose::Reconnect { to }, StreamMessage::Message(Message::Ack(_))) => {
                // The dead member has answered, so exchange states, which lets it refute its death.
                if let Some(name) = self.members.by_addr(to).cloned() {
                    self.push_pull_with(&name);
                }
                Ok(())
            }
            (DialPurpose::PushPull { seed }, StreamMessage::PushPull(remote)) => {
                self.merge_push_pull(now, &remote, seed.is_some())?;
                if let Some(peer) = seed {
                    self.on_joined(now, peer, remote.nodes.len());
                }
                Ok(())
            }
            _ => Err(WireError::Malformed),
        }
    }
}

const MAX_DIALS: usize = 256;
const MAX_BYTES_IN_FLIGHT: usize = 8 << 20;
