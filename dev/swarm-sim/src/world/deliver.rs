//! Sends and delivers messages.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use overlay_gossip::{DialError, DialId, Input, StreamId};

use super::World;
use crate::NodeIndex;
use crate::message::{Incarnation, Message};

/// A message on its way.
#[derive(Debug)]
pub(super) struct Delivery {
    pub(super) from: NodeIndex,
    pub(super) to: NodeIndex,
    pub(super) message: Message,
}

impl World {
    /// Sends a message over a stream.
    pub(super) fn send(&mut self, from: NodeIndex, to: NodeIndex, message: Message) {
        if let Some(at) = self.net.ordered_arrival(self.now, from, to) {
            self.enqueue(at, from, to, message);
        }
    }

    pub(super) fn send_datagram(&mut self, from: NodeIndex, to: NodeIndex, message: &Message) {
        for delay in self.net.datagram_delays(from, to) {
            self.enqueue(self.now + delay, from, to, message.clone());
        }
    }

    /// Opens a gossip connection. It needs both directions.
    pub(super) fn dial(&mut self, from: NodeIndex, to: NodeIndex, request: DialRequest) {
        let Some(dialer_addr) = self.node(from).gossip_addr() else {
            return;
        };
        let dialer = self.node(from).incarnation();

        let is_up = self
            .nodes
            .get(to.index())
            .is_some_and(|node| node.gossip_addr() == Some(request.addr));
        if !is_up || self.net.is_cut(from, to) || self.net.is_cut(to, from) {
            return self.time_out(dialer, request.id, request.timeout);
        }

        let round_trip = self.net.queue_round_trip(from, to);
        if round_trip * 2 > request.timeout {
            return self.time_out(dialer, request.id, request.timeout);
        }

        self.last_stream += 1;
        self.streams.insert(self.last_stream, (dialer, request.id));
        let message = Message::Dial {
            stream: self.last_stream,
            from: dialer_addr,
            payload: request.payload,
            reply: request.reply,
        };
        let at = self.now + self.net.connect_delay() + round_trip + self.net.queue_delay(from, to);
        self.enqueue(at, from, to, message);
    }

    /// Answers the request of a gossip connection. An empty reply breaks the connection.
    pub(super) fn reply(&mut self, from: NodeIndex, stream: StreamId, payload: Bytes) {
        if payload.is_empty() {
            self.break_stream(stream.0);
        } else {
            self.finish_stream(from, stream.0, payload);
        }
    }

    pub(super) fn deliver(&mut self, from: NodeIndex, to: NodeIndex, message: Message) {
        let Some(message) = self.deliver_to_clone(to, message) else {
            return;
        };

        let is_local = matches!(message, Message::DialFailed { .. });
        let is_lost = self.net.is_cut(from, to) || !self.node(to).is_up();
        self.trace_delivery(from, to, &message, is_lost);
        if is_lost && !is_local {
            return self.lose(&message);
        }

        if self.node(to).is_suspended() {
            if let Message::Dial { stream, .. } = message {
                self.break_stream(stream);
            } else {
                self.node_mut(to).receive_later(from, message);
            }
            return;
        }

        self.receive(from, to, message);
        self.drain_outputs(to);
    }

    /// The dialer of a gossip connection notices a lost message.
    fn lose(&mut self, message: &Message) {
        match *message {
            Message::Dial { stream, .. } => self.break_stream(stream),
            Message::DialReply { dialer, id, .. } => self.time_out(dialer, id, DIAL_TIMEOUT),
            Message::Datagram { .. }
            | Message::Raft { .. }
            | Message::RaftClosed
            | Message::DialFailed { .. }
            | Message::Relayed(..)
            | Message::Echo(_)
            | Message::EchoReturned(..)
            | Message::Connected(..)
            | Message::HostReached(_)
            | Message::FromWorker(_)
            | Message::FromLeader(_) => {}
        }
    }

    fn receive(&mut self, from: NodeIndex, to: NodeIndex, message: Message) {
        let receiver = self.node(to).incarnation();

        match message {
            Message::Raft { .. }
            | Message::RaftClosed
            | Message::FromWorker(_)
            | Message::FromLeader(_) => self.deliver_to_swarm(from, to, message),
            Message::Relayed(worker, message) => self.relay(from, to, worker, message),
            Message::HostReached(node) => self.handle_host_report(to, node),
            Message::Echo(echo) => self.send_echo(echo),
            Message::EchoReturned(echo, sent) => self.receive_echo(echo, sent),
            Message::Connected(dialer, session) => {
                let now = self.now;
                if dialer == receiver
                    && let Some(running) = self.running_mut(to)
                {
                    running.worker.handle_connected(now, session);
                }
            }
            Message::Dial {
                stream,
                from,
                ref payload,
                reply,
            } => {
                let id = StreamId(stream);
                self.gossip_input(to, Input::Request { id, from, payload });
                if !reply {
                    self.finish_stream(to, stream, Bytes::new());
                }
            }
            Message::Datagram { from, ref payload } => {
                self.gossip_input(to, Input::Datagram { from, payload });
            }
            Message::DialReply {
                dialer,
                id,
                ref payload,
            } if dialer == receiver => {
                self.gossip_input(to, Input::Replied { id, payload });
            }
            Message::DialFailed {
                dialer,
                id,
                failure,
            } if dialer == receiver => {
                self.gossip_input(to, Input::DialFailed { id, error: failure });
            }
            // The dialer has restarted.
            Message::DialReply { .. } | Message::DialFailed { .. } => {}
        }
    }

    pub(super) fn deliver_to_swarm(&mut self, from: NodeIndex, to: NodeIndex, message: Message) {
        if !self.is_accepted(from, to, &message) {
            return;
        }
        if matches!(message, Message::Raft { .. }) {
            self.record_address(to, from);
        }

        let time = self.time_of(to);
        let Some(running) = &mut self.node_mut(to).running else {
            return;
        };
        match (message, &mut running.manager) {
            (Message::Raft { message }, Some(manager)) => manager.receive(time.now, message),
            (Message::RaftClosed, Some(manager)) => manager.report_ended(time.now, from),
            (Message::FromWorker(frame), Some(manager)) => {
                manager.handle_worker_message(time, from, frame)
            }
            (Message::FromLeader(frame), _) => running
                .worker
                .handle_leader_message(time.now, time.at, frame),
            (_, _) => {}
        }
    }

    fn gossip_input(&mut self, to: NodeIndex, input: Input<'_>) {
        let now = self.now;
        if let Some(gossip) = self.gossip_mut(to) {
            let _ = gossip.handle_input(now, input); // counted inside
        } else if let Input::Request { id, .. } = input {
            self.reply(to, id, Bytes::new()); // the gossip does not run yet
        }
    }

    /// Sends the last message of a gossip connection to its dialer.
    fn finish_stream(&mut self, from: NodeIndex, stream: u64, payload: Bytes) {
        let Some((dialer, id)) = self.streams.remove(&stream) else {
            return;
        };
        if self.net.is_cut(from, dialer.node) {
            return self.time_out(dialer, id, DIAL_TIMEOUT);
        }

        let at = self.now + self.net.stream_delay() + self.net.queue_delay(from, dialer.node);
        self.enqueue(
            at,
            from,
            dialer.node,
            Message::DialReply {
                dialer,
                id,
                payload,
            },
        );
    }

    fn break_stream(&mut self, stream: u64) {
        if let Some((dialer, id)) = self.streams.remove(&stream) {
            self.time_out(dialer, id, DIAL_TIMEOUT);
        }
    }

    /// Reports a timeout to the dialer after this time: the other node does not answer.
    fn time_out(&mut self, dialer: Incarnation, id: DialId, after: Duration) {
        let failure = DialError::TimedOut;
        let message = Message::DialFailed {
            dialer,
            id,
            failure,
        };
        self.enqueue(self.now + after, dialer.node, dialer.node, message);
    }

    fn trace_delivery(&mut self, from: NodeIndex, to: NodeIndex, message: &Message, lost: bool) {
        let at = self.elapsed();
        let (word, text, payload) = message.describe();
        let lost = if lost { " (lost)" } else { "" };
        let digest = self
            .trace
            .delivery(at, (from.0, to.0, word, lost, text), payload);
        if self.config.trace_deliveries {
            self.trace
                .line(at, &format!("{from} > {to} {word}{lost} {digest:016x}"));
        }
    }

    pub(super) fn enqueue(
        &mut self,
        at: Instant,
        from: NodeIndex,
        to: NodeIndex,
        message: Message,
    ) {
        if to.index() < self.nodes.len() {
            self.queue.push(at, Delivery { from, to, message });
        }
    }
}

/// A request of the gossip to another node.
pub(super) struct DialRequest {
    pub(super) id: DialId,
    pub(super) addr: SocketAddr,
    pub(super) timeout: Duration,
    pub(super) payload: Bytes,
    /// Whether the other node has to reply.
    pub(super) reply: bool,
}

/// The time after which a broken connection is noticed.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
