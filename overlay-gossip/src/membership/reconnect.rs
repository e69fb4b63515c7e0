//! Dials seeds and dead members, so that a node finds its cluster and the parts of a split cluster merge again.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Instant;

use rand::RngExt;
use rand::seq::IteratorRandom;

use super::Membership;
use super::dial::DialPurpose;
use super::push_pull::next_time;
use crate::wire::message::{Message, Ping, Source};

/// An address that this node was told to join.
#[derive(Debug, Default)]
pub(super) struct Seed {
    pub(super) has_replied: bool,
    /// An exchange is under way.
    pub(super) is_dialled: bool,
    /// The last exchange failed.
    pub(super) has_failed: bool,
    /// For how many reconnect intervals in a row no member has been up at this address.
    vacant_rounds: u64,
}

impl Membership {
    pub(super) fn add_seed(&mut self, now: Instant, peer: SocketAddr) {
        let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
        if peer == self.config.advertise {
            return;
        }

        // Make room by evicting an idle seed, preferably one that has already replied and so has
        // done its job.
        if self.seeds.len() >= MAX_SEEDS && !self.seeds.contains_key(&peer) {
            let idle = self.seeds.iter().filter(|(_, seed)| !seed.is_dialled);
            let Some((&former, _)) = idle.max_by_key(|(_, seed)| seed.has_replied) else {
                return;
            };
            self.seeds.remove(&former);
        }

        self.seeds.entry(peer).or_default().has_replied = false;

        // The rest of a long list waits for the retries.
        let dialled = self.seeds.values().filter(|seed| seed.is_dialled);
        if dialled.count() < MAX_CONCURRENT_JOINS {
            self.dial_seed(peer);
        }
        self.next_reconnect = self
            .next_reconnect
            .or(next_time(now, self.config.tuning.reconnect_interval));
    }

    /// Called once per reconnect interval.
    pub(super) fn reconnect(&mut self) {
        self.retry_joins();
        self.visit_vacant_seeds();
        self.dial_dead_member();
    }

    /// Retries a few seeds that have not replied, or any seeds if we are alone.
    fn retry_joins(&mut self) {
        // After a long partition, the seeds may be the only way back.
        let is_alone = self.members.up() <= 1;
        let seeds: Vec<SocketAddr> = self
            .seeds
            .iter()
            .filter(|(_, seed)| is_alone || !seed.has_replied)
            .map(|(peer, _)| *peer)
            .sample(&mut self.rng, SEEDS_PER_RECONNECT);
        for peer in seeds {
            self.dial_seed(peer);
        }
    }

    /// Exchanges states with seeds at whose address no member is up.
    ///
    /// A seed's machine may be replaced by one with the same address and a new name. It knows nobody, and does not
    /// answer pings for the old name, so the nodes that join it would form a second cluster.
    fn visit_vacant_seeds(&mut self) {
        if self.members.up() <= 1 {
            return;
        }

        // The index by address is no help here, because it may lead to the dead predecessor of a live member.
        let mut vacant: BTreeSet<SocketAddr> = self.seeds.keys().copied().collect();
        for entry in self.members.iter() {
            if vacant.is_empty() {
                break;
            }
            if entry.member.state.is_up() {
                vacant.remove(&entry.member.addr);
            }
        }

        // Back off, because a seed that is gone for good stays vacant forever. So does one behind NAT or a load
        // balancer, where every visit costs a full exchange.
        let mut due = Vec::new();
        for (peer, seed) in &mut self.seeds {
            if !seed.has_replied || !vacant.contains(peer) {
                seed.vacant_rounds = 0;
                continue;
            }

            seed.vacant_rounds += 1;
            if seed.vacant_rounds.is_power_of_two()
                || seed.vacant_rounds.is_multiple_of(MAX_ROUNDS_BETWEEN_VISITS)
            {
                due.push(*peer);
            }
        }

        for peer in due.into_iter().sample(&mut self.rng, SEEDS_PER_RECONNECT) {
            if self.is_among_diallers(DIALLERS_PER_ADDRESS) {
                self.push_pull_to(peer, true);
            }
        }
    }

    /// Occasionally checks whether a dead member is back.
    fn dial_dead_member(&mut self) {
        if !self.is_among_diallers(self.members.dead().saturating_mul(DIALLERS_PER_ADDRESS)) {
            return;
        }
        let Some(name) = self.members.random_dead(&mut self.rng) else {
            return;
        };
        let Some(to) = self.members.addr_of(name.as_str()) else {
            return;
        };

        let ping = Message::Ping(Ping::new(0, name.as_str(), Source::default())).to_vec();
        let purpose = DialPurpose::Reconnect { to };
        self.dial(to, &ping, purpose, self.config.tcp_timeout);
    }

    /// Draws lots. Every member does so, and about `diallers` of them win, whatever the size of the cluster.
    fn is_among_diallers(&mut self, diallers: usize) -> bool {
        self.rng.random_range(0..self.members.up().max(1)) < diallers
    }

    fn dial_seed(&mut self, peer: SocketAddr) {
        let Some(seed) = self.seeds.get_mut(&peer).filter(|seed| !seed.is_dialled) else {
            return;
        };
        seed.is_dialled = true;

        let message = self.push_pull_message(true, true);
        let purpose = DialPurpose::PushPull { seed: Some(peer) };
        self.dial(peer, &message, purpose, self.config.tcp_timeout);
    }
}

const MAX_SEEDS: usize = 1024;
const MAX_CONCURRENT_JOINS: usize = 64;
/// Kept low because each exchange carries the whole member list, and one success is enough.
const SEEDS_PER_RECONNECT: usize = 4;
/// Average number of members that dial a dead member or a vacant seed in one round.
const DIALLERS_PER_ADDRESS: usize = 4;
/// With [`Profile::Fast`](crate::Profile::Fast) that is 16 s, about as often as the periodic push-pulls.
const MAX_ROUNDS_BETWEEN_VISITS: u64 = 8;
