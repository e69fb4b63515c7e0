//! Outgoing TCP exchanges.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::Membership;
use crate::hash::hash;
use crate::wire::WireError;
use crate::wire::message::Message;
use crate::wire::stream::{self, StreamMessage};
use crate::{Action, DialError, DialId, Event, InputError, Output};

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
        self.dials.insert(id, purpose);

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

    /// Sends a table message over TCP because it is too long for a datagram.
    pub(super) fn dial_with_table_message(&mut self, to: SocketAddr, body: &[u8]) {
        // On a slow link, each sync asks again for the records that are still on their way.
        let purpose = DialPurpose::TableMessage {
            to,
            hash: hash(&[body]),
        };
        if self.dials.values().any(|running| *running == purpose) {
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
        let purpose = self.dials.remove(&id).ok_or(InputError::UnknownDial)?;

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
        let purpose = self.dials.remove(&id).ok_or(InputError::UnknownDial)?;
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
