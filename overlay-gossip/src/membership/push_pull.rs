//! Push-pulls: two nodes exchange their complete state over TCP, to join, and to repair what gossip
//! missed.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use rand::Rng;
use rand::rngs::StdRng;

use super::Membership;
use super::dial::DialPurpose;
use crate::wire::WireError;
use crate::wire::message::{Alive, FailureReport, IpBytes, Message, Ping, Source};
use crate::wire::stream::{NodeState, PushPull};
use crate::{Event, MemberState, NodeName};

/// A node that this node was told to join.
#[derive(Debug, Default)]
pub(super) struct Seed {
    has_replied: bool,
    /// An exchange is under way.
    pub(super) is_dialled: bool,
}

impl Membership {
    pub(super) fn add_seed(&mut self, now: Instant, peer: SocketAddr) {
        let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
        if peer == self.config.advertise
            || (self.seeds.len() >= MAX_SEEDS && !self.seeds.contains_key(&peer))
        {
            return;
        }
        self.seeds.entry(peer).or_default().has_replied = false;
        self.dial_seed(peer);
        self.next_reconnect = self
            .next_reconnect
            .or(next_time(now, self.config.reconnect_interval));
    }

    /// Starts the exchanges that are due.
    pub(super) fn run_push_pulls(&mut self, now: Instant) {
        if self.next_push_pull.is_some_and(|at| at <= now) {
            let interval = self.config.push_pull_interval * interval_factor(self.members.up());
            self.next_push_pull = next_time(now, interval);
            let members = self
                .members
                .random(&mut self.rng, 1, |e| e.member.state == MemberState::Alive);
            members.iter().for_each(|name| self.sync_with(now, name));
        }
        while let Some((_, name)) = self
            .sync_queue
            .first()
            .filter(|(at, _)| *at <= now)
            .cloned()
        {
            self.sync_queue.pop_first();
            self.sync_with(now, &name);
        }
        while let Some((_, name)) = self
            .push_pull_queue
            .first()
            .filter(|(at, _)| *at <= now)
            .cloned()
        {
            self.push_pull_queue.pop_first();
            self.push_pull_with(&name);
        }
        if self.next_reconnect.is_some_and(|at| at <= now) {
            self.next_reconnect = next_time(now, self.config.reconnect_interval);
            self.reconnect();
        }
    }

    /// The state of this node as a message. `with_tables`: the receiver understands table digests.
    pub(super) fn push_pull_message(&self, join: bool, with_tables: bool) -> Vec<u8> {
        let mut user = Vec::new();
        #[cfg(feature = "serf")]
        user.append(&mut self.serf_state());
        if with_tables {
            user.append(&mut self.tables.summary());
        }
        let ips: Vec<IpBytes> = self
            .members
            .iter()
            .map(|entry| IpBytes::new(entry.member.addr.ip()))
            .collect();
        let nodes = self.members.iter().zip(&ips).map(|(entry, ip)| {
            let member = &entry.member;
            NodeState {
                name: member.name.as_str(),
                addr: ip.as_slice(),
                port: member.addr.port(),
                metadata: Some(&member.metadata),
                incarnation: member.incarnation,
                state: member.state,
                versions: Some(member.versions),
            }
        });
        PushPull {
            join,
            nodes: nodes.collect(),
            user: &user,
        }
        .to_vec()
    }

    /// Merges the state of another node. Members that are dead there become suspects here, so that
    /// they can refute.
    pub(super) fn merge_push_pull(
        &mut self,
        now: Instant,
        remote: &PushPull<'_>,
        joining: bool,
    ) -> Result<(), WireError> {
        if !self.is_compatible(remote) {
            return Err(WireError::Malformed);
        }
        let local_name = self.config.name.clone();
        for node in &remote.nodes {
            let (incarnation, name) = (node.incarnation, node.name);
            let report = FailureReport {
                incarnation,
                node: name,
                ..FailureReport::default()
            };
            match node.state {
                MemberState::Alive => {
                    let alive = Alive {
                        incarnation,
                        node: name,
                        addr: node.addr,
                        port: node.port,
                        metadata: node.metadata,
                        versions: node.versions,
                    };
                    self.on_alive(now, &alive);
                }
                MemberState::Left => self.on_dead(
                    now,
                    &FailureReport {
                        from: name,
                        ..report
                    },
                ),
                MemberState::Dead | MemberState::Suspect => {
                    self.on_suspect(
                        now,
                        &FailureReport {
                            from: local_name.as_str(),
                            ..report
                        },
                    );
                }
            }
        }
        #[cfg(feature = "serf")]
        let user = self.merge_serf_state(now, remote.user, joining);
        #[cfg(not(feature = "serf"))]
        let (user, _) = (remote.user, joining);
        if !user.is_empty() {
            self.on_user_message(now, user);
        }
        Ok(())
    }

    /// A seed has replied. It may not know nodes that joined at the same time: soon, some more
    /// members are asked.
    pub(super) fn on_joined(&mut self, now: Instant, peer: SocketAddr, members: usize) {
        if let Some(seed) = self.seeds.get_mut(&peer) {
            seed.has_replied = true;
        }
        self.event(Event::Joined { peer, members });
        #[cfg(feature = "serf")]
        self.send_join_intent(now);
        self.announce();
        let count = self.config.join_sync_peers;
        for name in self.members.random(&mut self.rng, count, |e| {
            e.member.state == MemberState::Alive
        }) {
            let jitter = random_part(&mut self.rng, self.config.probe_interval * 3 / 4);
            self.sync_queue
                .insert((now + self.config.gossip_interval * 2 + jitter, name));
        }
    }

    pub(super) fn push_pull_with(&mut self, name: &NodeName) {
        let Some(entry) = self.members.get(name.as_str()) else {
            return;
        };
        let (to, with_tables) = (entry.member.addr, entry.member.versions.has_extensions());
        let message = self.push_pull_message(false, with_tables);
        self.dial(
            to,
            &message,
            DialPurpose::PushPull { seed: None },
            self.config.tcp_timeout,
        );
    }

    fn dial_seed(&mut self, peer: SocketAddr) {
        let Some(seed) = self.seeds.get_mut(&peer).filter(|seed| !seed.is_dialled) else {
            return;
        };
        seed.is_dialled = true;
        let message = self.push_pull_message(true, true);
        self.dial(
            peer,
            &message,
            DialPurpose::PushPull { seed: Some(peer) },
            self.config.tcp_timeout,
        );
    }

    /// Dials the seeds that have not replied yet, or all of them if this node is alone; and
    /// sometimes a dead member.
    fn reconnect(&mut self) {
        let is_alone = self.members.up() <= 1;
        let seeds = self
            .seeds
            .iter()
            .filter(|(_, seed)| is_alone || !seed.has_replied);
        let seeds: Vec<SocketAddr> = seeds.map(|(peer, _)| *peer).collect();
        seeds.into_iter().for_each(|peer| self.dial_seed(peer));
        // All members do this: the probability keeps the number of connections to each dead member
        // constant.
        let (dead, up) = (self.members.dead(), self.members.up().max(1));
        if self.rng.random_range(0..up) < dead.saturating_mul(DIALS_PER_DEAD_MEMBER)
            && let Some(name) = self.members.random_dead(&mut self.rng)
            && let Some(to) = self
                .members
                .get(name.as_str())
                .map(|entry| entry.member.addr)
        {
            let ping = Message::Ping(Ping::new(0, name.as_str(), Source::default())).to_vec();
            self.dial(
                to,
                &ping,
                DialPurpose::Reconnect { to },
                self.config.tcp_timeout,
            );
        }
    }

    /// Whether each live member, here and there, speaks versions that all others understand.
    fn is_compatible(&self, remote: &PushPull<'_>) -> bool {
        let remote = remote
            .nodes
            .iter()
            .filter(|n| n.state == MemberState::Alive)
            .filter_map(|n| n.versions);
        let local = self
            .members
            .iter()
            .filter(|e| e.member.state == MemberState::Alive);
        let all: Vec<_> = remote
            .chain(local.map(|e| e.member.versions))
            .filter(|versions| versions.is_valid())
            .collect();
        let protocol_min = all.iter().map(|v| v.protocol_min).max().unwrap_or(0);
        let protocol_max = all.iter().map(|v| v.protocol_max).min().unwrap_or(u8::MAX);
        let delegate_min = all.iter().map(|v| v.delegate_min).max().unwrap_or(0);
        let delegate_max = all.iter().map(|v| v.delegate_max).min().unwrap_or(u8::MAX);
        all.iter().all(|v| {
            (protocol_min..=protocol_max).contains(&v.protocol)
                && (delegate_min..=delegate_max).contains(&v.delegate)
        })
    }
}

/// The end of an interval that starts now; zero means never.
pub(super) fn next_time(now: Instant, interval: Duration) -> Option<Instant> {
    (!interval.is_zero()).then(|| now + interval)
}

/// A random part of an interval.
pub(super) fn random_part(rng: &mut StdRng, interval: Duration) -> Duration {
    interval.mul_f64(rng.random_range(0.0..1.0))
}

/// As memberlist: from 32 members on, the interval between push-pulls grows by one with each
/// doubling.
fn interval_factor(members: usize) -> u32 {
    members
        .saturating_sub(1)
        .checked_ilog2()
        .map_or(1, |log| log.saturating_sub(3).max(1))
}

const MAX_SEEDS: usize = 64;

/// Average number of members that dial a dead one in each reconnect interval.
const DIALS_PER_DEAD_MEMBER: usize = 4;
