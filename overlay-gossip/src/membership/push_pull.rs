//! Push-pull, a full state exchange over TCP that is used to join and to repair what gossip missed.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use rand::RngExt;
use rand::rngs::StdRng;

use super::Membership;
use super::dial::DialPurpose;
use crate::wire::WireError;
use crate::wire::message::{Alive, FailureReport, IpBytes};
use crate::wire::stream::{NodeState, PushPull};
use crate::{Event, MemberState, NodeName, ProtocolVersions};

impl Membership {
    /// Starts the exchanges that are due.
    pub(super) fn run_push_pulls(&mut self, now: Instant) {
        if self.next_push_pull.is_some_and(|at| at <= now) {
            let interval = self.config.push_pull_interval * interval_factor(self.members.up());
            self.next_push_pull = next_time(now, interval);
            for name in self.random_alive_members(1) {
                self.sync_with(now, &name);
            }
        }

        while let Some(name) = pop_due(&mut self.sync_queue, now) {
            self.sync_with(now, &name);
        }
        while let Some(name) = pop_due(&mut self.push_pull_queue, now) {
            self.push_pull_with(&name);
        }

        if self.next_reconnect.is_some_and(|at| at <= now) {
            self.next_reconnect = next_time(now, self.config.tuning.reconnect_interval);
            self.reconnect();
        }
    }

    /// Encodes this node's full state. Set `with_tables` if the receiver understands table digests.
    pub(super) fn push_pull_message(&self, join: bool, with_tables: bool) -> Vec<u8> {
        let mut user = Vec::new();
        #[cfg(feature = "serf")]
        user.append(&mut self.serf_state());
        if with_tables {
            user.append(&mut self.tables.summary());
        }

        // Collect the addresses first, because each `NodeState` borrows one.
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

    /// Merges another node's state. Members that it considers dead only become suspects here, so
    /// that they have a chance to refute.
    #[cfg_attr(
        not(feature = "serf"),
        expect(unused_variables, reason = "only serf needs `joining`")
    )]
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
            let NodeState {
                incarnation, name, ..
            } = *node;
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
                MemberState::Left => {
                    // A member that reports its own death has left.
                    let report = FailureReport::new(incarnation, name, name);
                    self.on_dead(now, &report);
                }
                MemberState::Dead | MemberState::Suspect => {
                    let report = FailureReport::new(incarnation, name, local_name.as_str());
                    self.on_suspect(now, &report);
                }
            }
        }

        #[cfg(feature = "serf")]
        let user = self.merge_serf_state(now, remote.user, joining);
        #[cfg(not(feature = "serf"))]
        let user = remote.user;
        if !user.is_empty() {
            self.on_user_message(now, user);
        }

        Ok(())
    }

    /// Completes a join. The seed may not have heard yet of nodes that joined concurrently, so we
    /// also schedule a sync with a few other members.
    pub(super) fn on_joined(&mut self, now: Instant, peer: SocketAddr, members: usize) {
        if let Some(seed) = self.seeds.get_mut(&peer) {
            seed.has_replied = true;
            seed.has_failed = false;
        }
        self.event(Event::Joined { peer, members });

        #[cfg(feature = "serf")]
        self.send_join_intent(now);
        self.announce();

        for name in self.random_alive_members(self.config.tuning.join_sync_peers) {
            let jitter = random_part(&mut self.rng, self.config.probe_interval * 3 / 4);
            let at = now + self.config.gossip_interval * 2 + jitter;
            self.sync_queue.insert((at, name));
        }
    }

    pub(super) fn push_pull_with(&mut self, name: &NodeName) {
        let Some(entry) = self.members.get(name.as_str()) else {
            return;
        };

        self.push_pull_to(entry.member.addr, entry.member.versions.has_extensions());
    }

    /// Set `with_tables` unless the receiver is known not to understand table digests.
    pub(super) fn push_pull_to(&mut self, to: SocketAddr, with_tables: bool) {
        if !self.may_dial_in_bulk(to) {
            return;
        }

        let message = self.push_pull_message(false, with_tables);
        let purpose = DialPurpose::PushPull { seed: None };
        self.dial(to, &message, purpose, self.config.tcp_timeout);
    }

    fn random_alive_members(&mut self, count: usize) -> Vec<NodeName> {
        self.members.random(&mut self.rng, count, |entry| {
            entry.member.state == MemberState::Alive
        })
    }

    /// Whether every live member in both lists speaks a version that all the others understand.
    fn is_compatible(&self, remote: &PushPull<'_>) -> bool {
        let remote_versions = remote
            .nodes
            .iter()
            .filter(|node| node.state == MemberState::Alive)
            .filter_map(|node| node.versions);
        let local_versions = self
            .members
            .iter()
            .filter(|entry| entry.member.state == MemberState::Alive)
            .map(|entry| entry.member.versions);
        let all: Vec<ProtocolVersions> = remote_versions
            .chain(local_versions)
            .filter(|versions| versions.is_valid())
            .collect();

        // The ranges that all of them understand.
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
    if interval.is_zero() {
        None
    } else {
        Some(now + interval)
    }
}

/// Returns a random fraction of `interval`.
pub(super) fn random_part(rng: &mut StdRng, interval: Duration) -> Duration {
    interval.mul_f64(rng.random_range(0.0..1.0))
}

/// Removes the first member from a queue if its time has come.
fn pop_due(queue: &mut BTreeSet<(Instant, NodeName)>, now: Instant) -> Option<NodeName> {
    let (at, _) = queue.first()?;
    if *at > now {
        return None;
    }
    queue.pop_first().map(|(_, name)| name)
}

/// Scales the push-pull interval as memberlist does: the factor grows by one each time the cluster
/// doubles beyond 32 members.
fn interval_factor(members: usize) -> u32 {
    members
        .saturating_sub(1)
        .checked_ilog2()
        .map_or(1, |log| log.saturating_sub(3).max(1))
}
