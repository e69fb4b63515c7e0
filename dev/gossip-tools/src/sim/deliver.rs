//! Delivers messages and timeouts to nodes, and handles their outputs.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use overlay_gossip::{
    Action, DialError, DialId, Event, FrameScanner, Input, Membership, NodeName, Output, StreamId,
    Transmit,
};

use super::delivery::Delivery;
use super::{Stream, World};

impl World {
    pub(super) fn deliver(&mut self, delivery: Delivery) {
        match &delivery {
            Delivery::Timeout { node } => return self.on_timeout(*node),
            Delivery::DialTimeout { stream } => return self.on_dial_timeout(*stream),
            Delivery::Datagram { to, .. }
            | Delivery::Request { to, .. }
            | Delivery::Reply { to, .. }
            | Delivery::DialFailed { to, .. } => {
                if let Some(until) = self.stalled_until(*to) {
                    // After the timeouts, which is the most difficult order for the node.
                    return self.queue.push(until + Duration::from_micros(1), delivery);
                }
            }
        }

        match delivery {
            Delivery::Timeout { .. } | Delivery::DialTimeout { .. } => {}
            Delivery::Datagram { from, to, payload } => {
                self.input(
                    to,
                    Input::Datagram {
                        from,
                        payload: &payload,
                    },
                );
            }
            Delivery::Request {
                stream,
                from,
                to,
                payload,
            } => {
                if let Some(open) = self.streams.get_mut(&stream) {
                    open.target_run = self.nodes[to].runs;
                }
                if self.nodes[to].membership.is_some() {
                    self.input(
                        to,
                        Input::Request {
                            id: StreamId(stream),
                            from,
                            payload: &payload,
                        },
                    );
                } else if self.nodes[to].is_powered {
                    self.fail_stream(stream, DialError::Refused);
                }
            }
            Delivery::Reply {
                to,
                run,
                id,
                payload,
            } => {
                if self.nodes[to].runs == run {
                    self.input(
                        to,
                        Input::Replied {
                            id,
                            payload: &payload,
                        },
                    );
                }
            }
            Delivery::DialFailed { to, run, id, error } => {
                if self.nodes[to].runs == run {
                    self.input(to, Input::DialFailed { id, error });
                }
            }
        }
    }

    /// Handles the outputs of a node and schedules its next timeout.
    pub(super) fn handle_outputs(&mut self, node: usize) {
        while let Some(output) = self.nodes[node]
            .membership
            .as_mut()
            .and_then(Membership::poll_output)
        {
            match output {
                Output::Event(event) => self.on_event(node, event),
                Output::Transmit(transmit) => self.transmit(node, transmit),
                Output::Action(Action::Dial {
                    id,
                    to,
                    payload,
                    reply,
                    timeout,
                }) => {
                    let stream = self.open_stream(node, id, to, reply);
                    self.schedule(timeout, Delivery::DialTimeout { stream });
                    self.send_request(stream, payload);
                }
                Output::Action(Action::Reply { id, payload }) => self.send_reply(id, payload),
            }
        }

        self.check(node);
        self.schedule_timeout(node);
    }

    fn schedule_timeout(&mut self, node: usize) {
        let membership = self.nodes[node].membership.as_ref();
        let Some(at) = membership.and_then(Membership::poll_timeout) else {
            return;
        };

        // The clock must advance even if the timeout is due at once.
        let mut at = at.max(self.now + Duration::from_micros(10));
        if let Some(until) = self.process_stalled_until(node) {
            at = at.max(until);
        }

        if self.nodes[node]
            .next_timeout
            .is_none_or(|scheduled| at < scheduled)
        {
            self.nodes[node].next_timeout = Some(at);
            self.queue.push(at, Delivery::Timeout { node });
        }
    }

    /// Ends the TCP connections of a process that has ended.
    pub(super) fn break_streams(&mut self, node: usize) {
        let run = self.nodes[node].runs;
        self.streams.retain(|_, stream| stream.dialler != node);

        let broken: Vec<u64> = self
            .streams
            .iter()
            .filter(|(_, stream)| stream.target == Some(node) && stream.target_run == run)
            .map(|(id, _)| *id)
            .collect();
        for stream in broken {
            self.fail_stream(stream, DialError::Broken);
        }
    }

    fn on_timeout(&mut self, node: usize) {
        if self.nodes[node].next_timeout != Some(self.now) {
            return; // it was replaced by an earlier one
        }
        if let Some(until) = self.process_stalled_until(node) {
            self.nodes[node].next_timeout = Some(until);
            return self.queue.push(until, Delivery::Timeout { node });
        }
        self.nodes[node].next_timeout = None;
        if self.nodes[node].membership.is_some() {
            self.with(node, |membership, now| membership.handle_timeout(now));
        }
    }

    fn input(&mut self, node: usize, input: Input<'_>) {
        if self.nodes[node].membership.is_some() {
            // Replies may be late, which is an error.
            let _ = self.with(node, |membership, now| membership.handle_input(now, input));
        }
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "most events do not change a member"
    )]
    fn on_event(&mut self, node: usize, event: Event) {
        let change = match &event {
            Event::MemberUp { name, .. } => Some((name, Some(true))),
            Event::MemberDead { name, .. } | Event::MemberLeft { name } => {
                Some((name, Some(false)))
            }
            Event::MemberUpdated { name, .. }
            | Event::MemberSuspect { name, .. }
            | Event::SuspicionRefuted { name } => Some((name, None)),
            _ => None,
        };
        if let Some((name, is_up)) = change
            && let Some(subject) = node_of(name).filter(|subject| *subject < self.nodes.len())
        {
            if let Some(is_up) = is_up {
                self.views.set(node, subject, is_up);
            }
            self.check_member(node, subject, name, is_up);
            self.share_member(node, subject, name);
        }
        if self.keep_events {
            let at = self.elapsed();
            self.nodes[node].events.push((at, event));
        }
    }

    /// Lets nodes share the memory of equal member descriptions.
    fn share_member(&mut self, node: usize, subject: usize, name: &NodeName) {
        let Some(membership) = &mut self.nodes[node].membership else {
            return;
        };
        let Some(member) = membership.member(name) else {
            return;
        };
        let pool = &mut self.shared_members[subject];
        let shared = match pool.iter().find(|shared| ***shared == *member) {
            Some(shared) => Arc::clone(shared),
            None => {
                let shared = Arc::new(member.clone());
                pool.insert(0, Arc::clone(&shared));
                pool.truncate(MAX_SHARED_MEMBERS);
                shared
            }
        };
        membership.intern(&shared);
    }

    fn transmit(&mut self, node: usize, transmit: Transmit) {
        let Transmit { to, payload } = transmit;
        self.traffic.datagrams += 1;
        self.traffic.datagram_bytes += HEADER_LEN + payload.len() as u64;
        self.check_datagram(node, payload.len());
        let to = self.by_addr.get(&to).copied();
        let Some(to) = to.filter(|to| self.is_reachable(node, *to)) else {
            return;
        };

        let from = self.nodes[node].addr;
        let send_delay = self.send_delay(node);
        for delay in self.network.datagram_delays(node, to) {
            let payload = payload.clone();
            self.schedule(send_delay + delay, Delivery::Datagram { from, to, payload });
        }
    }

    fn open_stream(
        &mut self,
        dialler: usize,
        id: DialId,
        to: SocketAddr,
        wants_reply: bool,
    ) -> u64 {
        self.last_stream += 1;
        let run = self.nodes[dialler].runs;
        let target = self.by_addr.get(&to).copied();
        self.streams.insert(
            self.last_stream,
            Stream {
                dialler,
                run,
                id,
                target,
                target_run: 0,
                wants_reply,
            },
        );
        self.last_stream
    }

    fn send_request(&mut self, stream: u64, payload: Bytes) {
        let Some(Stream {
            dialler, target, ..
        }) = self.streams.get(&stream).copied()
        else {
            return;
        };
        self.traffic.dials += 1;
        self.traffic.stream_bytes += payload.len() as u64;
        if FrameScanner::new(usize::MAX).frame_len(&payload) != Ok(Some(payload.len())) {
            self.add_violation(dialler, "sends an incomplete message over TCP");
        }
        let Some(to) = target else { return };
        if self.is_reachable(dialler, to) && self.is_reachable(to, dialler) {
            let delay = self.send_delay(dialler) + self.network.connect_delay();
            let from = self.nodes[dialler].addr;
            self.schedule(
                delay,
                Delivery::Request {
                    stream,
                    from,
                    to,
                    payload,
                },
            );
        }
    }

    fn send_reply(&mut self, id: StreamId, payload: Bytes) {
        let Some(stream) = self.streams.get(&id.0).copied() else {
            return;
        };
        let Stream {
            dialler: to,
            target: Some(target),
            run,
            id: dial,
            wants_reply,
            ..
        } = stream
        else {
            return;
        };
        if !self.is_reachable(target, to) {
            return;
        }

        self.streams.remove(&id.0);
        self.traffic.stream_bytes += payload.len() as u64;

        // An empty reply closes the connection without an answer.
        let delivery = if wants_reply && payload.is_empty() {
            Delivery::DialFailed {
                to,
                run,
                id: dial,
                error: DialError::Broken,
            }
        } else {
            Delivery::Reply {
                to,
                run,
                id: dial,
                payload,
            }
        };
        let delay = self.send_delay(target) + self.network.stream_delay();
        self.schedule(delay, delivery);
    }

    /// Ends a TCP connection on the side of the target.
    fn fail_stream(&mut self, stream: u64, error: DialError) {
        let Some(open) = self.streams.get(&stream).copied() else {
            return;
        };
        let Stream {
            dialler: to,
            target: Some(target),
            run,
            id,
            ..
        } = open
        else {
            return;
        };
        if self.is_reachable(target, to) {
            self.streams.remove(&stream);
            let delay = self.network.stream_delay();
            self.schedule(delay, Delivery::DialFailed { to, run, id, error });
        }
    }

    fn on_dial_timeout(&mut self, stream: u64) {
        if let Some(Stream {
            dialler: to,
            run,
            id,
            ..
        }) = self.streams.remove(&stream)
        {
            self.deliver(Delivery::DialFailed {
                to,
                run,
                id,
                error: DialError::TimedOut,
            });
        }
    }
}

/// The number of the node with this name.
pub(super) fn node_of(name: &NodeName) -> Option<usize> {
    name.as_str().strip_prefix('n')?.parse().ok()
}

/// Descriptions of a member to share. They change quickly; older ones are rarely used.
const MAX_SHARED_MEMBERS: usize = 4;
/// Ethernet, IPv4 and UDP.
const HEADER_LEN: u64 = 42;
