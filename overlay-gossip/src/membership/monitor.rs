//! Detects process exits immediately by holding idle TCP connections to a few members.
//!
//! ```text
//!   this node                                        monitored member
//!      │── connect, ping with "watch" ─────────────▶│   keeps the connection open and sends nothing
//!      │                                            ✗   its process ends: FIN or RST
//!      │── ping, TCP ping ──▶ refused: suspect
//! ```
//!
//! Members are arranged in a ring by the hash of their name, and each monitors its next few
//! successors, which spreads the connections evenly. Members without this extension are skipped.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::Membership;
use super::dial::DialPurpose;
use crate::hash::hash;
use crate::wire::message::{Ack, Message, Ping, Source};
use crate::{Action, DialId, NodeName, Output, StreamId};

#[derive(Debug, Default)]
pub(super) struct Monitors {
    /// Monitored members by their distance on the ring.
    successors: BTreeMap<u64, Monitor>,
    /// Set when a successor has gone down and we need to look for a replacement.
    pub(super) is_incomplete: bool,
    /// Connections from members that monitor this node.
    incoming: BTreeSet<IncomingMonitor>,
}

#[derive(Debug)]
struct Monitor {
    name: NodeName,
    dial: Option<DialId>,
    next_dial: Instant,
}

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
struct IncomingMonitor {
    since: Instant,
    id: StreamId,
    /// The ping's sequence number, echoed in the ack when we close the connection.
    seq: u32,
}

impl Membership {
    /// Monitors a member that came up if it is one of the next successors.
    pub(super) fn consider_monitoring(&mut self, now: Instant, name: &NodeName) {
        let has_extensions = self.members.has_extensions(name.as_str());
        let count = self.config.monitored_members;
        if !has_extensions || count == 0 || *name == self.config.name {
            return;
        }

        let distance = self.distance_to(name);
        let successors = &mut self.monitors.successors;
        let is_next = successors
            .last_key_value()
            .is_none_or(|(last, _)| distance < *last);
        if !is_next && successors.len() >= count {
            return;
        }

        successors.entry(distance).or_insert_with(|| Monitor {
            name: name.clone(),
            dial: None,
            next_dial: now,
        });
        while successors.len() > count {
            successors.pop_last();
        }
    }

    /// Stops monitoring a member that is down.
    pub(super) fn stop_monitoring(&mut self, name: &NodeName) {
        if self.monitors.successors.is_empty() {
            return;
        }

        let distance = self.distance_to(name);
        if self.monitors.successors.remove(&distance).is_some() {
            self.monitors.is_incomplete = true;
        }
    }

    /// Replaces lost successors and dials at most one of them. Called once per probe.
    pub(super) fn run_monitors(&mut self, now: Instant) {
        if self.monitors.is_incomplete {
            self.monitors.is_incomplete = false;
            let up: Vec<NodeName> = self
                .members
                .iter()
                .filter(|entry| entry.member.state.is_up())
                .map(|entry| entry.member.name.clone())
                .collect();
            for name in &up {
                self.consider_monitoring(now, name);
            }
        }

        let due = self
            .monitors
            .successors
            .values()
            .find(|monitor| monitor.dial.is_none() && monitor.next_dial <= now);
        let Some(name) = due.map(|monitor| monitor.name.clone()) else {
            return;
        };
        let Some(to) = self.members.addr_of(name.as_str()) else {
            return;
        };

        let ping = Message::Ping(Ping {
            monitor: true,
            ..Ping::new(0, name.as_str(), Source::default())
        });

        // The member closes the connection after `CONNECTION_TIME`, so our timeout only matters if
        // its host has vanished.
        let timeout = CONNECTION_TIME * 2;
        let id = self.dial(to, &ping.to_vec(), DialPurpose::Monitor, timeout);

        let distance = self.distance_to(&name);
        if let Some(monitor) = self.monitors.successors.get_mut(&distance) {
            monitor.dial = Some(id);
        }
    }

    /// Holds open a connection from a member that monitors us. Returns `false` if we already have
    /// too many.
    pub(super) fn keep_open(&mut self, now: Instant, id: StreamId, seq: u32) -> bool {
        if self.monitors.incoming.len() >= MAX_INCOMING {
            return false;
        }

        self.monitors.incoming.insert(IncomingMonitor {
            since: now,
            id,
            seq,
        });
        true
    }

    /// Time at which the next incoming connection is closed.
    pub(super) fn next_monitor_end(&self) -> Option<Instant> {
        self.monitors
            .incoming
            .first()
            .map(|monitor| monitor.since + CONNECTION_TIME)
    }

    /// Closes expired incoming connections, or all of them if `all` is set. We send an ack first so
    /// that the peer does not mistake the close for a crash.
    pub(super) fn close_monitors(&mut self, now: Instant, all: bool) {
        while let Some(monitor) = self.monitors.incoming.first().copied() {
            if !all && now < monitor.since + CONNECTION_TIME {
                return;
            }
            self.monitors.incoming.pop_first();

            let ack = Message::Ack(Ack::new(monitor.seq)).to_vec();
            let payload = self.envelope.wrap_stream(&ack, false, &mut self.rng);
            self.outputs.push_back(Output::Action(Action::Reply {
                id: monitor.id,
                payload,
            }));
        }
    }

    /// Handles the end of a monitoring connection. `is_broken` means that it closed without an ack.
    pub(super) fn on_monitor_ended(&mut self, now: Instant, id: DialId, is_broken: bool) {
        let Some(monitor) = self
            .monitors
            .successors
            .values_mut()
            .find(|monitor| monitor.dial == Some(id))
        else {
            return;
        };
        monitor.dial = None;
        monitor.next_dial = now + REDIAL_PAUSE;

        let name = monitor.name.clone();
        if is_broken {
            // Record that the host was reachable until now, because a refused connection is only
            // accepted as evidence from a host that we have heard from recently.
            self.members.received_from(now, &name);
            self.probe_out_of_turn(now, &name, super::MIN_PROBE_TIMEOUT);
        }
    }

    /// Distance on the ring from this node to a member.
    fn distance_to(&self, name: &NodeName) -> u64 {
        ring_position(name).wrapping_sub(ring_position(&self.config.name))
    }
}

fn ring_position(name: &NodeName) -> u64 {
    hash(&[name.as_str().as_bytes()])
}

const CONNECTION_TIME: Duration = Duration::from_secs(600);
const REDIAL_PAUSE: Duration = Duration::from_secs(10);
/// With the default configuration, three members monitor this node on average.
const MAX_INCOMING: usize = 32;
