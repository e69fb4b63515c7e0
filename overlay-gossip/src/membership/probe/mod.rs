//! The SWIM failure detector, which probes members one at a time.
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
use rand::RngExt;

use super::dial::DialPurpose;
use super::verdict::SuspicionReason;
use super::{MIN_PROBE_TIMEOUT, Membership};
use crate::wire::message::{FailureReport, IndirectPing, IpBytes, Message, Ping, Source};
use crate::{DialId, Member, MemberState, NodeName};

/// The probe schedule and the pings awaiting a reply.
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

/// How far a ping has progressed. `scheduled` distinguishes a regular probe from an extra one, such
/// as a ping sent to verify a suspicion.
#[derive(Debug)]
enum Stage {
    /// Waiting for the direct ping's ack. The whole probe fails at `deadline`.
    Direct { scheduled: bool, deadline: Instant },
    /// Waiting for an ack by any route: direct, indirect or TCP.
    Indirect {
        scheduled: bool,
        expected_nacks: u32,
        nacks: u32,
        tcp_dial: Option<DialId>,
    },
    /// Sent on behalf of another member, to which we forward the ack.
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

    pub(super) const fn next_probe(&self) -> Instant {
        self.next
    }

    /// The next deadline. No probe is scheduled unless `has_members` is set.
    pub(super) fn poll_timeout(&self, has_members: bool) -> Option<Instant> {
        let next_probe = has_members.then_some(self.next);
        let next_timeout = self.timeouts.first().map(|(at, _)| *at);
        [next_probe, next_timeout].into_iter().flatten().min()
    }

    /// Adds a ping and returns its sequence number.
    fn add(&mut self, ping: PendingPing) -> u32 {
        // Skip 0, which is reserved for pings that are not tracked here.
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
        while let Some(&(at, seq)) = self.probes.timeouts.first()
            && at <= now
        {
            let Some(ping) = self.probes.remove(seq) else {
                continue;
            };
            if self.was_paused(now, at) {
                // We were paused, so the ack may be waiting unread. Blame ourselves rather than the
                // target.
                self.health.degrade(1);
            } else {
                self.on_ping_timeout(now, seq, ping);
            }
        }

        if now < self.probes.next {
            return;
        }
        self.notice_overload(now);

        // Lifeguard: a node with a bad health score probes less often and waits longer.
        self.probes.next = now + self.config.probe_interval * self.health.factor();
        self.run_monitors(now);
        if let Some(target) = self.next_probe_target(now) {
            self.stats.probes += 1;
            self.ping(now, &target, self.config.probe_timeout, true);
        }
    }

    /// Treats a late probe timer as a sign of CPU starvation and, in a large cluster, backs off.
    fn notice_overload(&mut self, now: Instant) {
        let is_large = self.members.up() >= MIN_LARGE_CLUSTER;
        let delay = now.saturating_duration_since(self.probes.next);

        if is_large && delay > MAX_TIMER_DELAY {
            self.overload.degrade(3);
        } else {
            self.overload.improve();
        }

        // If our timers are late, acks will be too. Degrade our health now instead of waiting for
        // probes to fail, because every false suspicion is gossiped to all members and verified by
        // several.
        if is_large && delay > self.config.probe_timeout / 4 {
            self.health.degrade(2);
        }
    }

    /// Whether a timer runs so late that this process must have been paused.
    pub(super) fn was_paused(&self, now: Instant, due: Instant) -> bool {
        now.saturating_duration_since(due) > self.config.probe_interval.max(MIN_PAUSE)
    }

    /// Pings a suspect that another member reported, with a probability that results in
    /// `suspicion_verifiers` pings in the cluster.
    pub(super) fn verify_suspicion(
        &mut self,
        now: Instant,
        name: &NodeName,
        connection_refused: bool,
    ) {
        // Only members with extensions verify, so the pings are shared among them.
        let candidates = match self.members.up_with_extensions() {
            0 => self.members.up(),
            count => count,
        };
        let candidates = u32::try_from(candidates).unwrap_or(u32::MAX).max(1);
        if self.rng.random_range(0..candidates) >= self.config.tuning.suspicion_verifiers {
            return;
        }

        let timeout = if connection_refused {
            MIN_PROBE_TIMEOUT
        } else {
            self.config.probe_timeout / 4
        };
        self.probe_out_of_turn(now, name, timeout);
    }

    /// Probes a member now, unless a probe is already in flight. Falls back to TCP after `timeout`.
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

    /// Sends a direct ping. If the target is a suspect, includes the suspicion so that it can
    /// refute.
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
        let allowance = self.link_allowance(member.addr);
        let deadline = now + total * self.health.factor() + allowance * 2;
        let seq = self.probes.add(PendingPing {
            target: target.clone(),
            started: now,
            timeout_at: now + timeout.min(interval) + allowance,
            stage: Stage::Direct {
                scheduled,
                deadline,
            },
        });

        let mut messages = vec![self.ping_message(seq, target)];
        if member.state == MemberState::Suspect {
            let report = FailureReport::new(
                member.incarnation,
                target.as_str(),
                self.config.name.as_str(),
            );
            messages.push(Message::Suspect(report).to_vec().into());
        }
        self.transmit_with_gossip(member.addr, messages);
    }

    fn ping_message(&self, seq: u32, target: &NodeName) -> Bytes {
        let ip = IpBytes::new(self.config.advertise.ip());
        let has_extensions = self.members.has_extensions(target.as_str());
        let ping = if has_extensions && self.config.tuning.anti_entropy {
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
            Stage::Direct {
                scheduled,
                deadline,
            } => {
                self.stats.direct_probes_failed += 1;
                self.ping_indirectly(now, seq, ping, scheduled, deadline);
            }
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
                    // Helpers send a nack when their ping fails. If we did not receive those
                    // either, the problem may be on our side.
                    let missing = if expected_nacks == 0 {
                        1
                    } else {
                        expected_nacks.saturating_sub(nacks)
                    };
                    self.health.degrade(missing);
                }

                // If we have heard from nobody since the ping, the fault is more likely ours than
                // the target's.
                if !self.is_isolated_since(now, ping.started) {
                    self.suspect(now, &ping.target, SuspicionReason::NoReply { tried_tcp });
                }
            }
        }
    }

    /// Asks other members to ping the target, and pings it over TCP.
    fn ping_indirectly(
        &mut self,
        now: Instant,
        seq: u32,
        mut ping: PendingPing,
        scheduled: bool,
        deadline: Instant,
    ) {
        let Some(member) = self.members.member(ping.target.as_str()).cloned() else {
            return;
        };
        if !member.state.is_up() {
            return;
        }

        // Extra probes need no helpers, because several members are already pinging the suspect.
        let helper_count = if scheduled {
            self.config.indirect_checks
        } else {
            0
        };
        let expected_nacks = self.ask_helpers(&member, seq, helper_count);

        // memberlist supports TCP pings since protocol version 3.
        let timeout = deadline.saturating_duration_since(now);
        let mut tcp_dial = None;
        if self.config.tcp_ping && member.versions.protocol_max >= 3 && self.may_dial_probe() {
            tcp_dial = Some(self.ping_over_tcp(&member, seq, timeout.max(MIN_PROBE_TIMEOUT)));
        }

        // Keep the sequence number, so that a late ack of the direct ping still completes the
        // probe.
        ping.timeout_at = now + timeout;
        ping.stage = Stage::Indirect {
            scheduled,
            expected_nacks,
            nacks: 0,
            tcp_dial,
        };
        self.probes.insert(seq, ping);
    }

    /// Asks random members to ping the target, and returns how many nacks to expect if they all
    /// fail.
    fn ask_helpers(&mut self, target: &Member, seq: u32, count: usize) -> u32 {
        let helpers = self.members.random(&mut self.rng, count, |entry| {
            entry.member.state == MemberState::Alive && entry.member.name != target.name
        });
        let local_name = self.config.name.clone();
        let local_ip = IpBytes::new(self.config.advertise.ip());
        let target_ip = IpBytes::new(target.addr.ip());

        let mut expected_nacks = 0;
        for name in &helpers {
            let Some(helper) = self.members.member(name.as_str()) else {
                continue;
            };

            // memberlist supports nacks since protocol version 4.
            let nack = helper.versions.protocol_max >= 4;
            expected_nacks += u32::from(nack);

            let message = Message::IndirectPing(IndirectPing {
                seq,
                target: target_ip.as_slice(),
                port: target.addr.port(),
                node: target.name.as_str(),
                nack,
                source: self.source(&local_ip, local_name.as_str()),
            });
            self.transmit_with_gossip(helper.addr, vec![message.to_vec().into()]);
        }

        expected_nacks
    }

    fn ping_over_tcp(&mut self, member: &Member, seq: u32, timeout: Duration) -> DialId {
        let ip = IpBytes::new(self.config.advertise.ip());
        let source = self.source(&ip, self.config.name.as_str());
        let ping = Message::Ping(Ping::new(seq, member.name.as_str(), source)).to_vec();
        self.dial(member.addr, &ping, DialPurpose::Ping { seq }, timeout)
    }

    /// The return address and name to put in our pings.
    fn source<'a>(&self, ip: &'a IpBytes, name: &'a str) -> Source<'a> {
        Source {
            addr: ip.as_slice(),
            port: self.config.advertise.port(),
            node: name,
        }
    }
}

/// A timer must be at least this late before we assume that the process was paused.
const MIN_PAUSE: Duration = Duration::from_millis(500);

const MAX_PENDING: usize = 4096;
const MIN_LARGE_CLUSTER: usize = 16;
/// How late a timer may fire on a host that has CPU time to spare.
const MAX_TIMER_DELAY: Duration = Duration::from_millis(5);
