//! Decodes incoming datagrams and streams and dispatches their messages.

use std::net::SocketAddr;
use std::time::Instant;

use bytes::Bytes;

use super::{LeaveState, Membership};
use crate::table::is_table_message;
use crate::wire::message::Message;
use crate::wire::stream::StreamMessage;
use crate::wire::{Decoder, WireError};
use crate::{Action, Event, InputError, Output, Stats, StreamId};

/// What happens to an incoming TCP connection.
#[derive(Debug)]
enum StreamReply {
    Message(Vec<u8>),
    /// Hold the connection open so that the peer notices if this process exits.
    KeepOpen,
    Close,
}

impl Membership {
    pub(super) fn on_datagram(
        &mut self,
        now: Instant,
        from: SocketAddr,
        payload: &[u8],
    ) -> Result<(), InputError> {
        if self.leave_state == LeaveState::Left {
            return Ok(());
        }
        self.stats.datagrams_in += 1;
        self.stats.bytes_in += u64::try_from(payload.len()).unwrap_or(u64::MAX);

        // A dual-stack socket reports IPv4 senders as IPv4-mapped IPv6 addresses.
        let from = SocketAddr::new(from.ip().to_canonical(), from.port());

        // Move the decoder out, because the messages borrow from it while their handlers mutate
        // `self`.
        let mut decoder = std::mem::take(&mut self.decoder);
        let result = self.on_messages(now, from, &mut decoder, payload);
        self.decoder = decoder;
        self.send_table_messages();

        if result == Err(WireError::WrongLabel) {
            self.stats.wrong_label_from = Some(from);
        }
        result
            .inspect_err(|error| self.stats.count(*error))
            .map_err(InputError::from)
    }

    /// Handles every message in a datagram. Once the first has been decoded, state may have
    /// changed, so later errors are counted rather than returned.
    fn on_messages(
        &mut self,
        now: Instant,
        from: SocketAddr,
        decoder: &mut Decoder,
        payload: &[u8],
    ) -> Result<(), WireError> {
        let mut is_first = true;
        for part in decoder.datagram(&self.envelope, payload)? {
            let bytes = match part {
                Ok(bytes) => bytes,
                Err(error) if is_first => return Err(error),
                Err(error) => {
                    self.stats.count(error);
                    continue;
                }
            };

            // The datagram has passed the label and key checks, so it is a sign of life from its
            // sender.
            if is_first {
                is_first = false;
                self.on_received(now, from);
            }

            // A datagram can hold thousands of requests, each with a reply that is much longer.
            if self.outputs.len() >= MAX_OUTPUTS {
                self.stats.ignored += 1;
                continue;
            }

            match Message::parse(bytes) {
                Ok(message) => self.on_message(now, from, message),
                Err(error) => self.stats.count(error),
            }
        }

        Ok(())
    }

    fn on_message(&mut self, now: Instant, from: SocketAddr, message: Message<'_>) {
        match message {
            Message::Ping(ping) => self.on_ping(now, from, &ping),
            Message::IndirectPing(ping) => self.on_indirect_ping(now, from, &ping),
            Message::Ack(ack) => self.on_ack(now, from, &ack),
            Message::Nack { seq } => self.on_nack(seq),
            Message::Suspect(report) => {
                self.repeat_refutation(now, from, &report);
                self.on_suspect(now, &report);
            }
            Message::Alive(alive) => self.on_alive(now, &alive),
            Message::Dead(report) => {
                self.repeat_refutation(now, from, &report);
                self.on_dead(now, &report);
            }
            Message::User(body) => self.on_user_message(now, body),
            Message::Error(_) => self.stats.ignored += 1,
        }
    }

    /// Dispatches a user message to the tables, serf or the application.
    pub(super) fn on_user_message(&mut self, now: Instant, body: &[u8]) {
        #[cfg(feature = "serf")]
        if self.serf.is_some() && !is_table_message(body) {
            self.on_serf_message(now, body);
            return;
        }

        if self.config.user_messages && !is_table_message(body) {
            self.event(Event::Message {
                payload: Bytes::copy_from_slice(body),
            });
            return;
        }

        self.stats.table_messages_in += 1;
        if let Err(error) = self.tables.handle_message(now, body, &self.members) {
            self.stats.count(error);
        }

        // Apply the limits on sending now, before the next message of the datagram adds its own answer.
        self.send_table_messages();
    }

    pub(super) fn on_request(
        &mut self,
        now: Instant,
        id: StreamId,
        payload: &[u8],
    ) -> Result<(), InputError> {
        self.stats.streams_in += 1;
        let result = if self.has_left() {
            Ok(StreamReply::Close)
        } else {
            self.reply_to(now, id, payload)
        };

        // An empty reply closes the connection.
        let payload = match &result {
            Ok(StreamReply::Message(message)) => {
                Some(self.envelope.wrap_stream(message, false, &mut self.rng))
            }
            Ok(StreamReply::KeepOpen) => None,
            Ok(StreamReply::Close) | Err(_) => Some(Bytes::new()),
        };
        if let Some(payload) = payload {
            self.outputs
                .push_back(Output::Action(Action::Reply { id, payload }));
        }
        self.send_table_messages();

        if let Err(error) = result {
            self.stats.count(error);
            return Err(error.into());
        }

        Ok(())
    }

    fn reply_to(
        &mut self,
        now: Instant,
        id: StreamId,
        payload: &[u8],
    ) -> Result<StreamReply, WireError> {
        let plain = self
            .envelope
            .unwrap_stream(payload, true, self.config.max_stream_len)?;

        match StreamMessage::parse(&plain, self.config.max_members)? {
            StreamMessage::PushPull(remote) => {
                #[cfg(feature = "serf")]
                let user = self.after_serf_state(remote.user);
                #[cfg(not(feature = "serf"))]
                let user = remote.user;

                // Build the reply before merging, so that we do not echo the peer's own state back
                // to it.
                let reply = self.push_pull_message(false, is_table_message(user));
                self.merge_push_pull(now, &remote, false)?;
                Ok(StreamReply::Message(reply))
            }
            StreamMessage::Message(Message::Ping(ping)) => {
                let Some(ack) = self.reply_over_tcp(&ping) else {
                    return Ok(StreamReply::Close);
                };
                if ping.monitor && self.keep_open(now, id, ping.seq) {
                    return Ok(StreamReply::KeepOpen);
                }
                Ok(StreamReply::Message(ack))
            }
            StreamMessage::User(body) => {
                self.on_user_message(now, body);
                Ok(StreamReply::Close)
            }
            StreamMessage::Message(_) => {
                self.stats.ignored += 1;
                Ok(StreamReply::Close)
            }
        }
    }
}

impl Stats {
    pub(crate) fn count(&mut self, error: WireError) {
        match error {
            WireError::Undecryptable => self.undecryptable += 1,
            WireError::WrongLabel => self.wrong_label += 1,
            WireError::UnknownType(_) => self.ignored += 1,
            WireError::Truncated
            | WireError::Malformed
            | WireError::WrongChecksum
            | WireError::Limit => {
                self.malformed += 1;
            }
        }
    }
}

/// Messages in datagrams are ignored while this many outputs have not been polled.
const MAX_OUTPUTS: usize = 4096;
