//! Probes: one member after the other is pinged.
//!
//! ```text
//!   ping ──(probe_timeout)──▶ indirect pings and TCP ping ──(probe_interval × health factor)──▶ suspect
//!     └── ack: alive               ├── ack: alive
//!                                  └── connection refused: suspect at once
//! ```

mod reply;
mod schedule;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use rand::Rng;

use super::dial::DialPurpose;
use super::verdict::SuspicionReason;
use super::{MIN_PROBE_TIMEOUT, Membership};
use crate::wire::message::{FailureReport, IndirectPing, IpBytes, Message, Ping, Source};
use crate::{DialId, Member, MemberState, NodeName};

/// Pings that wait for a reply.
#[derive(Debug)]
pub(super) struct Probes {
    next: Instant,
    /// Position in the probe order of the member that is probed next.
    position: usize,
    last_seq: u32,
    pending: BTreeMap<u32, PendingPing>,
    timeouts: BTreeSet<(Instant, u32)>,
}

#[derive(Debug)]
struct PendingPing {
    target: NodeName,
    started: Instant,
    /// End of the current stage.
    timeout_at: Instant,
    stage: Stage,
}

/// `scheduled`: the ping is the regular probe of its target, not an additional one to verify a
/// suspicion.
#[derive(Debug)]
enum Stage {
    /// Waits for the reply to the direct ping; the probe ends at `deadline`.
    Direct { scheduled: bool, deadline: Instant },
    /// Waits for a reply to the direct ping, the indirect ones or the one over TCP.
    Indirect {
        scheduled: bool,
        expected_nacks: u32,
        nacks: u32,
        tcp_dial: Option<DialId>,
    },
    /// Sent on behalf of another member, which gets the reply.
    Relayed {
        to: SocketAddr,
        seq: u32,
        wants_nack: bool,
    },
}

impl Probes {
    pub(super) fn new(first: Instant) -> Self {
        Self {
            next: first,
            position: 0,
            last_seq: 0,
            pending: BTreeMap::new(),
            timeouts: BTreeSet::new(),
        }
    }

    /// `has_members`: there is a member to probe.
    pub(super) fn poll_timeout(&self, has_members: bool) -> Option<Instant> {
        let next = has_members.then_some(self.next);
        self.timeouts
            .first()
            .map(|(at, _)| *at)
            .into_iter()
            .chain(next)
            .min()
    }

    /// Adds a ping and returns its sequence number.
    fn add(&mut self, ping: PendingPing) -> u32 {
        // 0 is the number of pings that expect no reply.
        self.last_seq = self.last_seq.wrapping_add(1).max(1);
        let seq = self.last_seq;
        self.insert(seq, ping);
        seq
    }

    fn insert(&mut self, seq: u32, ping: PendingPing) {
        self.timeouts.insert((ping.timeout_at, seq));
        if let Some(old) = self.pending.insert(seq, ping) {
            self.timeouts.remove(&(old.timeout_at, seq));
        }
    }

    fn remove(&mut self, seq: u32) -> Option<PendingPing> {
        let ping = self.pending.remove(&seq)?;
        self.timeouts.remove(&(ping.timeout_at, seq));
        Some(ping)
    }
}

impl Membership {
    /// Handles timeouts of pings and starts the next probe.
    pub(super) fn run_probes(&mut self, now: Instant) {
        while let Some((at, seq)) = self.probes.timeouts.first().copied() {
            if at > now {
                break;
            }
            let Some(ping) = self.probes.remove(seq) else {
                continue;
            };
            if self.was_paused(now, at) {
                // The reply may have arrived and not been read yet.
                self.health.degrade(1);
            } else {
                self.on_ping_timeout(now, seq, ping);
            }
        }
        if now < self.probes.next {
            return;
        }
        self.probes.next = now + self.config.probe_interval * self.health.factor();
        self.run_monitors(now);
        if let Some(target) = self.next_probe_target(now) {
            self.stats.probes += 1;
            self.ping(now, &target, self.config.probe_timeout, true);
        }
    }

    /// Whether a timer runs so late that this process must have been paused.
    pub(super) fn was_paused(&self, now: Instant, due: Instant) -> bool {
        now.saturating_duration_since(due) > self.config.probe_interval.max(MIN_PAUSE)
    }

    /// Pings a suspect that another member reported, with a probability that leads to
    /// [`Config::suspicion_verifiers`] pings in the cluster.
    ///
    /// [`Config::suspicion_verifiers`]: crate::Config::suspicion_verifiers
    pub(super) fn verify_suspicion(
        &mut self,
        now: Instant,
        name: &NodeName,
        connection_refused: bool,
    ) {
        let verifiers = match self.members.up_with_extensions() {
            0 => self.members.up(),
            count => count,
        };
        let verifiers = u32::try_from(verifiers).unwrap_or(u32::MAX).max(1);
        if self.rng.random_range(0..verifiers) < self.config.suspicion_verifiers {
            let timeout = if connection_refused {
                MIN_PROBE_TIMEOUT
            } else {
                self.config.probe_timeout / 4
            };
            self.probe_out_of_turn(now, name, timeout);
        }
    }

    /// Pings a member unless that is under way; `timeout`: time until TCP is tried, too.
    pub(super) fn probe_out_of_turn(&mut self, now: Instant, name: &NodeName, timeout: Duration) {
        let is_pinged = self
            .probes
            .pending
            .values()
            .any(|ping| ping.target == *name && !matches!(ping.stage, Stage::Relayed { .. }));
        if self.probes.pending.len() < MAX_PENDING && !is_pinged {
            self.ping(now, name, timeout, false);
        }
    }

    /// Sends a direct ping. A suspect also gets the suspicion, so that it can refute.
    fn ping(&mut self, now: Instant, target: &NodeName, timeout: Duration, scheduled: bool) {
        let Some(entry) = self.members.get(target.as_str()) else {
            return;
        };
        let member = Arc::clone(&entry.member);
        let interval = self.config.probe_interval;
        let total = if scheduled {
            interval
        } else {
            interval * 3 / 4
        };
        let deadline = now + total * self.health.factor();
        let seq = self.probes.add(PendingPing {
            target: target.clone(),
            started: now,
            timeout_at: now + timeout.min(interval),
            stage: Stage::Direct {
                scheduled,
                deadline,
            },
        });
        let mut messages = vec![self.ping_message(seq, target)];
        if member.state == MemberState::Suspect {
            let local_name = self.config.name.clone();
            let (incarnation, node, from) =
                (member.incarnation, target.as_str(), local_name.as_str());
            let report = FailureReport {
                incarnation,
                node,
                from,
                ..FailureReport::default()
            };
            messages.push(Message::Suspect(report).to_vec().into());
        }
        self.transmit_with_gossip(member.addr, messages);
    }

    fn ping_message(&self, seq: u32, target: &NodeName) -> Bytes {
        let ip = IpBytes::new(self.config.advertise.ip());
        let has_extensions = self
            .members
            .get(target.as_str())
            .is_some_and(|entry| entry.member.versions.has_extensions());
        let ping = if has_extensions && self.config.anti_entropy {
            // Members with extensions identify the sender by the source address of the datagram.
            let digest = Some(self.members.digest());
            Ping {
                digest,
                ..Ping::new(seq, target.as_str(), Source::default())
            }
        } else {
            Ping::new(
                seq,
                target.as_str(),
                self.source(&ip, self.config.name.as_str()),
            )
        };
        Message::Ping(ping).to_vec().into()
    }

    fn on_ping_timeout(&mut self, now: Instant, seq: u32, ping: PendingPing) {
        match ping.stage {
            Stage::Relayed {
                wants_nack: false, ..
            } => {}
            Stage::Relayed {
                to,
                seq,
                wants_nack: true,
            } => {
                self.transmit_with_gossip(to, vec![Message::Nack { seq }.to_vec().into()]);
            }
            Stage::Direct { .. } => self.ping_indirectly(now, seq, ping),
            Stage::Indirect {
                scheduled,
                expected_nacks,
                nacks,
                tcp_dial,
            } => {
                self.stats.probes_failed += 1;
                let tried_tcp = tcp_dial.is_some();
                #[cfg(feature = "tracing")]
                tracing::debug!(
                    node = %self.config.name, peer = %ping.target, after = ?(now - ping.started),
                    expected_nacks, nacks, tried_tcp, "no reply to pings"
                );
                if scheduled {
                    // Missing nacks mean that the fault may be on this side.
                    let missing = if expected_nacks == 0 {
                        1
                    } else {
                        expected_nacks.saturating_sub(nacks)
                    };
                    self.health.degrade(missing);
                }
                if !self.is_isolated_since(now, ping.started) {
                    self.suspect(now, &ping.target, SuspicionReason::NoReply { tried_tcp });
                }
            }
        }
    }

    /// Asks other members to ping the target, and pings it over TCP.
    fn ping_indirectly(&mut self, now: Instant, seq: u32, ping: PendingPing) {
        let PendingPing {
            target,
            started,
            stage:
                Stage::Direct {
                    scheduled,
                    deadline,
                },
            ..
        } = ping
        else {
            return;
        };
        let Some(entry) = self.members.get(target.as_str()) else {
            return;
        };
        if !entry.member.state.is_up() {
            return;
        }
        let member = Arc::clone(&entry.member);
        let helpers = if scheduled {
            self.config.indirect_checks
        } else {
            0
        };
        let helpers = self.members.random(&mut self.rng, helpers, |entry| {
            entry.member.state == MemberState::Alive && entry.member.name != target
        });
        let (local_ip, target_ip) = (
            IpBytes::new(self.config.advertise.ip()),
            IpBytes::new(member.addr.ip()),
        );
        let local_name = self.config.name.clone();
        let mut expected_nacks = 0;
        for helper in &helpers {
            let Some(entry) = self.members.get(helper.as_str()) else {
                continue;
            };
            let (to, nack) = (entry.member.addr, entry.member.versions.protocol_max >= 4);
            expected_nacks += u32::from(nack);
            let message = Message::IndirectPing(IndirectPing {
                seq,
                target: target_ip.as_slice(),
                port: member.addr.port(),
                node: target.as_str(),
                nack,
                source: self.source(&local_ip, local_name.as_str()),
            });
            self.transmit_with_gossip(to, vec![message.to_vec().into()]);
        }
        let timeout = deadline.saturating_duration_since(now);
        let tcp_dial = (self.config.tcp_ping && member.versions.protocol_max >= 3)
            .then(|| self.ping_over_tcp(&member, seq, timeout.max(MIN_PROBE_TIMEOUT)));
        let stage = Stage::Indirect {
            scheduled,
            expected_nacks,
            nacks: 0,
            tcp_dial,
        };
        self.probes.insert(
            seq,
            PendingPing {
                target,
                started,
                timeout_at: now + timeout,
                stage,
            },
        );
    }

    fn ping_over_tcp(&mut self, member: &Member, seq: u32, timeout: Duration) -> DialId {
        let ip = IpBytes::new(self.config.advertise.ip());
        let source = self.source(&ip, self.config.name.as_str());
        let ping = Message::Ping(Ping::new(seq, member.name.as_str(), source)).to_vec();
        self.dial(member.addr, &ping, DialPurpose::Ping { seq }, timeout)
    }

    /// Address and name of this node, for those that reply.
    fn source<'a>(&self, ip: &'a IpBytes, name: &'a str) -> Source<'a> {
        Source {
            addr: ip.as_slice(),
            port: self.config.advertise.port(),
            node: name,
        }
    }
}

/// A timer that is late by less is no sign of a paused process.
const MIN_PAUSE: Duration = Duration::from_millis(500);

const MAX_PENDING: usize = 4096;
