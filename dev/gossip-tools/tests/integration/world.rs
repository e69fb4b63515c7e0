//! A simulated cluster with functions that several tests use.

use std::ops::{Deref, DerefMut};
use std::time::Duration;

use bytes::Bytes;
use gossip_tools::sim::{self, Stall};
use overlay_gossip::*;

pub use gossip_tools::sim::name;

/// A simulated cluster. When it is dropped, no rule may have been violated.
pub struct World(sim::World);

/// A record without its network, table and version.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Row {
    pub owner: String,
    pub key: String,
    pub value: String,
    pub stale: bool,
}

impl Deref for World {
    type Target = sim::World;

    fn deref(&self) -> &sim::World {
        &self.0
    }
}

impl DerefMut for World {
    fn deref_mut(&mut self) -> &mut sim::World {
        &mut self.0
    }
}

impl Drop for World {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            assert_eq!(self.0.violations(), &[], "seed {}", self.0.seed());
        }
    }
}

pub fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

pub fn network_id(network: &str) -> NetworkId {
    NetworkId::new(network).unwrap()
}

/// A cluster whose nodes have joined.
pub fn joined(seed: u64, count: usize, profile: Profile) -> World {
    let mut world = World::new(seed, count, profile);
    world.join_all(0);
    let time = world.run_until(ms(20_000), World::all_agree);
    assert!(time.is_some(), "the nodes have not joined, seed {seed}");
    world.run_for(ms(3000));
    world
}

impl World {
    pub fn new(seed: u64, count: usize, profile: Profile) -> Self {
        Self(sim::World::new(seed, count, &Config::new(name(0), profile)))
    }

    /// A cluster whose nodes all know each other.
    pub fn connected(seed: u64, count: usize, profile: Profile) -> Self {
        Self(sim::World::connected(
            seed,
            count,
            &Config::new(name(0), profile),
        ))
    }

    pub fn membership(&self, node: usize) -> &Membership {
        self.0.membership(node).unwrap()
    }

    pub fn is_running(&self, node: usize) -> bool {
        self.0.membership(node).is_some()
    }

    /// Stops the process for this time. It receives later what is sent to it in the meantime.
    pub fn pause(&mut self, node: usize, time: Duration) {
        self.0.stall(node, time, Stall::Process);
    }

    /// As [`sim::World::run_until`], but evaluates the condition only every 10 ms.
    pub fn run_until(
        &mut self,
        limit: Duration,
        mut condition: impl FnMut(&Self) -> bool,
    ) -> Option<Duration> {
        let start = self.elapsed();
        loop {
            if condition(self) {
                return Some(self.elapsed() - start);
            }
            if self.elapsed() - start >= limit {
                return None;
            }
            self.0.run_for(ms(10));
        }
    }

    pub fn join_network(&mut self, node: usize, network: &str) {
        self.with(node, |membership, now| {
            membership.join_network(now, &network_id(network))
        });
    }

    pub fn leave_network(&mut self, node: usize, network: &str) {
        self.with(node, |membership, now| {
            membership.leave_network(now, &network_id(network))
        });
    }

    /// All nodes join a network.
    pub fn join_network_all(&mut self, network: &str) {
        (0..self.len()).for_each(|node| self.join_network(node, network));
    }

    pub fn publish(&mut self, node: usize, network: &str, key: &str, phase: Phase, value: &str) {
        let network = network_id(network);
        let value = Bytes::copy_from_slice(value.as_bytes());
        self.with(node, |membership, now| {
            membership
                .publish(
                    now,
                    RecordKey {
                        network: &network,
                        table: "t",
                        key,
                    },
                    phase,
                    value,
                )
                .unwrap();
        });
    }

    pub fn records(&self, node: usize, network: &str) -> Vec<Record> {
        self.membership(node).records(&network_id(network), "t")
    }

    /// The records that a node has stored.
    pub fn rows(&self, node: usize, network: &str) -> Vec<Row> {
        self.records(node, network)
            .into_iter()
            .map(|record| Row {
                owner: record.owner.to_string(),
                key: record.key,
                value: String::from_utf8(record.value.to_vec()).unwrap(),
                stale: record.stale,
            })
            .collect()
    }

    /// The records that the nodes have published themselves.
    pub fn published_rows(&self, network: &str) -> Vec<Row> {
        let mut rows = Vec::new();
        for node in 0..self.len() {
            rows.extend(
                self.rows(node, network)
                    .into_iter()
                    .filter(|row| row.owner == format!("n{node}")),
            );
        }
        rows.sort();
        rows
    }

    /// Pairs of observer and member that it has declared dead.
    pub fn deaths(&self) -> Vec<(usize, NodeName)> {
        let mut deaths = Vec::new();
        for i in 0..self.len() {
            for (_, event) in self.events(i) {
                if let Event::MemberDead { name, .. } = event {
                    deaths.push((i, name.clone()));
                }
            }
        }
        deaths
    }

    /// Whether each node has exactly the published records.
    pub fn tables_agree(&self, network: &str) -> bool {
        let published = self.published_rows(network);
        (0..self.len()).all(|node| self.rows(node, network) == published)
    }

    /// Whether each running node considers exactly the running nodes alive.
    pub fn all_agree(&self) -> bool {
        let running: Vec<usize> = (0..self.len())
            .filter(|node| self.is_running(*node))
            .collect();
        self.agree()
            && running.iter().all(|i| {
                running
                    .iter()
                    .all(|j| self.state(*i, *j) == Some(MemberState::Alive))
            })
    }
}
