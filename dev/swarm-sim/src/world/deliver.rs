//! Sends and delivers messages.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use overlay_gossip::{DialError, DialId, Input, StreamId};

use super::World;
use crate::NodeIndex;
use crate::message::{Incarnation, Message};

impl World {
    /// Sends a message over a stream.
    pub(super) fn send(&mut self, from: NodeIndex, to: NodeIndex, message: Message) {
        if let Some(at) = self.net.stream(self.now, from, to) {
            self.enqueue(at, from, to, message);
        }
    }

    pub(super) fn send_datagram(&mut self, from: NodeIndex, to: NodeIndex, message: &Message) {
        for at in self.net.datagram(self.now, from, to) {
            self.enqueue(at, from, to, message.clone());
        }
    }

    /// Opens a gossip connection. It needs both directions.
    pub(super) fn dial(&mut self, from: NodeIndex, to: NodeIndex, request: DialRequest) {
        let DialRequest {
            id,
            addr,
            timeout,
            payload,
            reply,
        } = request;
        let Some(dialer_addr) = self.node(from).gossip_addr() else {
            return;
        };
        let dialer = self.node(from).incarnation();
        let is_up = self
            .nodes
            .get(to.index())
            .is_some_and(|node| node.gossip_addr() == Some(addr));
        let is_connected = is_up && !self.net.is_cut(from, to) && !self.net.is_cut(to, from);
        match self.net.stream(self.now, from, to).filter(|_| is_connected) {
            Some(at) => {
                self.last_sequence += 1;
                let stream = self.last_sequence;
                self.streams.insert(stream, (dialer, id));
                self.enqueue(
                    at,
                    from,
                    to,
                    Message::Dial {
                        stream,
                        from: dialer_addr,
                        payload,
                        reply,
                    },
                );
            }
            None => {
                let failure = DialError::TimedOut;
                self.enqueue(
                    self.now + timeout,
                    from,
                    from,
                    Message::DialFailed {
                        dialer,
                        id,
                        failure,
                    },
                );
            }
        }
    }

    pub(super) fn reply(&mut self, from: NodeIndex, id: StreamId, payload: Bytes) {
        let Some((dialer, id)) = self.streams.remove(&id.0) else {
            return;
        };
        let to = dialer.node;
        match self
            .net
            .stream(self.now, from, to)
            .filter(|_| !payload.is_empty())
        {
            Some(at) => self.enqueue(
                at,
                from,
                to,
                Message::DialReply {
                    dialer,
                    id,
                    payload,
                },
            ),
            None => self.fail(dialer, id),
        }
    }

    pub(super) fn deliver(&mut self, from: NodeIndex, to: NodeIndex, message: Message) {
        let local = matches!(message, Message::DialFailed { .. });
        let lost = self.net.is_cut(from, to) || !self.node(to).is_up();
        self.trace_delivery(from, to, &message, lost);
        if lost && !local {
            match message {
                Message::Dial { stream, .. } => {
                    if let Some((dialer, id)) = self.streams.remove(&stream) {
                        self.fail(dialer, id);
                    }
                }
                Message::DialReply { dialer, id, .. } => self.fail(dialer, id),
                Message::Datagram { .. }
                | Message::Raft { .. }
                | Message::RaftClosed
                | Message::DialFailed { .. }
                | Message::FromWorker(_)
                | Message::FromLeader(_) => {}
            }
            return;
        }
        if self.node(to).is_suspended() {
            if let Message::Dial { stream, .. } = message {
                if let Some((dialer, id)) = self.streams.remove(&stream) {
                    self.fail(dialer, id);
                }
            } else {
                self.node_mut(to).receive_later(from, message);
            }
            return;
        }
        match message {
            Message::Raft { .. }
            | Message::RaftClosed
            | Message::FromWorker(_)
            | Message::FromLeader(_) => self.deliver_to_swarm(from, to, message),
            Message::Dial {
                stream,
                from: addr,
                payload,
                reply,
            } => {
                self.gossip_input(
                    to,
                    Input::Request {
                        id: StreamId(stream),
                        from: addr,
                        payload: &payload,
                    },
                );
                if let Some((dialer, id)) = self.streams.get(&stream).copied().filter(|_| !reply) {
                    self.streams.remove(&stream);
                    if let Some(at) = self.net.stream(self.now, to, from) {
                        self.enqueue(
                            at,
                            to,
                            from,
                            Message::DialReply {
                                dialer,
                                id,
                                payload: Bytes::new(),
                            },
                        );
                    }
                }
            }
            Message::Datagram { from, payload } => {
                self.gossip_input(
                    to,
                    Input::Datagram {
                        from,
                        payload: &payload,
                    },
                );
            }
            Message::DialReply {
                dialer,
                id,
                payload,
            } if dialer == self.node(to).incarnation() => {
                self.gossip_input(
                    to,
                    Input::Replied {
                        id,
                        payload: &payload,
                    },
                );
            }
            Message::DialFailed {
                dialer,
                id,
                failure,
            } if dialer == self.node(to).incarnation() => {
                self.gossip_input(to, Input::DialFailed { id, error: failure });
            }
            Message::DialReply { .. } | Message::DialFailed { .. } => {} // the dialer has restarted
        }
        self.drain_outputs(to);
    }

    fn deliver_to_swarm(&mut self, from: NodeIndex, to: NodeIndex, message: Message) {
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
        if let Some(gossip) = self
            .node_mut(to)
            .running
            .as_mut()
            .and_then(|running| running.gossip.as_mut())
        {
            let _ = gossip.handle_input(now, input); // counted inside
        } else if let Input::Request { id, .. } = input {
            self.reply(to, id, Bytes::new()); // the gossip does not run yet
        }
    }

    /// Reports a timeout to the dialer: the other node does not answer.
    fn fail(&mut self, dialer: Incarnation, id: DialId) {
        let failure = DialError::TimedOut;
        let at = self.now + DIAL_TIMEOUT;
        self.enqueue(
            at,
            dialer.node,
            dialer.node,
            Message::DialFailed {
                dialer,
                id,
                failure,
            },
        );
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

    fn enqueue(&mut self, at: Instant, from: NodeIndex, to: NodeIndex, message: Message) {
        if to.index() < self.nodes.len() {
            self.last_sequence += 1;
            self.queue
                .insert((at, self.last_sequence), (from, to, message));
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
