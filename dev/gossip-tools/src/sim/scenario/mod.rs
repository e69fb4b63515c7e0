//! Scenarios that measure a cluster.

mod busy_records;
mod dissemination;
mod failures;

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use overlay_gossip::{Config, NodeName, Profile};

use super::{Stall, Traffic, Violation, World};

/// What happens in a simulation.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
#[non_exhaustive]
pub enum Scenario {
    /// All nodes join the first one at the same time.
    JoinStorm,
    /// One node joins an existing cluster.
    Newcomer,
    /// One process is killed.
    Crash,
    /// One host is turned off.
    Blackhole,
    /// Some nodes stall most of the time.
    SlowNodes,
    /// One node creates many records at once.
    Burst,
    /// Some records change all the time, beside many that never do.
    BusyRecords,
    /// The cluster is split into halves for a while.
    Partition,
    /// Nodes join and die all the time.
    Churn,
    /// Nothing happens.
    Idle,
}

/// A scenario and its parameters.
#[derive(Clone, Debug)]
pub struct Plan {
    /// What happens.
    pub scenario: Scenario,
    /// Number of nodes, including those that join during the scenario.
    pub nodes: usize,
    /// Configuration of all nodes; names and addresses are replaced.
    pub config: Config,
    /// Share of lost datagrams.
    pub loss: f64,
    /// [`Scenario::SlowNodes`]: number of nodes that stall.
    pub slow: usize,
    /// [`Scenario::SlowNodes`]: duration of each stall. The nodes run for 1.024 s in between.
    pub stall_time: Duration,
    /// [`Scenario::SlowNodes`]: what stalls.
    pub stall: Stall,
    /// [`Scenario::SlowNodes`]: all nodes stall at the same time.
    pub in_step: bool,
    /// [`Scenario::Churn`]: number of nodes that join.
    pub joins: usize,
    /// [`Scenario::Churn`]: number of nodes that die.
    pub deaths: usize,
    /// [`Scenario::Burst`]: number of records. [`Scenario::BusyRecords`]: number of idle ones per owner.
    pub records: usize,
}

/// A measured value.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Metric {
    /// Its name.
    pub name: &'static str,
    /// The value.
    pub value: f64,
    /// Its unit.
    pub unit: &'static str,
}

/// The results of a simulation.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    /// The measured values.
    pub metrics: Vec<Metric>,
    /// Violated rules; there should be none.
    pub violations: Vec<Violation>,
}

/// The text is not a [`Scenario`].
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error(
    "a scenario is one of join-storm, newcomer, crash, blackhole, slow-nodes, burst, busy-records, partition, churn, idle"
)]
pub struct ScenarioError;

impl Scenario {
    /// All scenarios.
    pub const ALL: [Self; 10] = [
        Self::JoinStorm,
        Self::Newcomer,
        Self::Crash,
        Self::Blackhole,
        Self::SlowNodes,
        Self::Burst,
        Self::BusyRecords,
        Self::Partition,
        Self::Churn,
        Self::Idle,
    ];

    fn as_str(self) -> &'static str {
        match self {
            Self::JoinStorm => "join-storm",
            Self::Newcomer => "newcomer",
            Self::Crash => "crash",
            Self::Blackhole => "blackhole",
            Self::SlowNodes => "slow-nodes",
            Self::Burst => "burst",
            Self::BusyRecords => "busy-records",
            Self::Partition => "partition",
            Self::Churn => "churn",
            Self::Idle => "idle",
        }
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for Scenario {
    type Err = ScenarioError;

    fn from_str(text: &str) -> Result<Self, ScenarioError> {
        Self::ALL
            .into_iter()
            .find(|scenario| scenario.as_str() == text)
            .ok_or(ScenarioError)
    }
}

impl Plan {
    /// A scenario with the parameters of the published benchmarks.
    #[must_use]
    pub fn new(scenario: Scenario, nodes: usize, profile: Profile) -> Self {
        let name = NodeName::new("template").expect("a short name");
        Self {
            scenario,
            nodes,
            config: Config::new(name, profile),
            loss: 0.0,
            slow: 8,
            stall_time: Duration::from_millis(8192),
            stall: Stall::Traffic,
            in_step: true,
            joins: nodes / 10,
            deaths: nodes / 50,
            records: 1000,
        }
    }

    /// Runs the simulation. `progress` is called after each second of virtual time.
    pub fn run(&self, seed: u64, progress: &mut dyn FnMut(&World)) -> Outcome {
        match self.scenario {
            Scenario::JoinStorm => dissemination::join_storm(self, seed, progress),
            Scenario::Newcomer => dissemination::newcomer(self, seed, progress),
            Scenario::Burst => dissemination::burst(self, seed, progress),
            Scenario::BusyRecords => busy_records::run(self, seed, progress),
            Scenario::Idle => dissemination::idle(self, seed, progress),
            Scenario::Crash | Scenario::Blackhole => failures::death(self, seed, progress),
            Scenario::SlowNodes => failures::slow_nodes(self, seed, progress),
            Scenario::Partition => failures::partition(self, seed, progress),
            Scenario::Churn => failures::churn(self, seed, progress),
        }
    }

    fn connected_world(&self, seed: u64, nodes: usize) -> World {
        let mut world = World::connected(seed, nodes, &self.config);
        world.network.link.loss = self.loss;
        world
    }
}

/// Runs until the condition holds, and reports the progress.
fn run_until(
    world: &mut World,
    limit: Duration,
    progress: &mut dyn FnMut(&World),
    mut condition: impl FnMut(&World) -> bool,
) -> Option<Duration> {
    let start = world.elapsed();
    let second = Duration::from_secs(1);
    loop {
        let remaining = limit.saturating_sub(world.elapsed() - start);
        if world
            .run_until(remaining.min(second), &mut condition)
            .is_some()
        {
            return Some(world.elapsed() - start);
        }
        progress(world);
        if remaining <= second {
            return None;
        }
    }
}

fn run_for(world: &mut World, time: Duration, progress: &mut dyn FnMut(&World)) {
    run_until(world, time, progress, |_| false);
}

/// A time in seconds; infinity if the condition was not reached.
fn seconds(name: &'static str, time: Option<Duration>) -> Metric {
    Metric {
        name,
        value: time.map_or(f64::INFINITY, |time| time.as_secs_f64()),
        unit: "s",
    }
}

#[expect(clippy::cast_precision_loss, reason = "a rounded number is sufficient")]
fn count(name: &'static str, value: usize) -> Metric {
    Metric {
        name,
        value: value as f64,
        unit: "count",
    }
}

/// What each node has sent per second since `before`.
#[expect(clippy::cast_precision_loss, reason = "a rounded number is sufficient")]
fn traffic_per_node(world: &World, before: Traffic, time: Duration) -> [Metric; 2] {
    let sent = world.traffic;
    let datagrams = sent.datagrams - before.datagrams;
    let tcp_headers = 400 * (sent.dials - before.dials);
    let bytes = sent_bytes(world, before) + tcp_headers;
    let node_seconds = time.as_secs_f64() * world.len() as f64;
    [
        Metric {
            name: "bytes_per_node",
            value: bytes as f64 / node_seconds,
            unit: "B/s",
        },
        Metric {
            name: "datagrams_per_node",
            value: datagrams as f64 / node_seconds,
            unit: "1/s",
        },
    ]
}

fn sent_bytes(world: &World, before: Traffic) -> u64 {
    let sent = world.traffic;
    sent.datagram_bytes + sent.stream_bytes - before.datagram_bytes - before.stream_bytes
}

fn outcome(world: &World, metrics: impl IntoIterator<Item = Metric>) -> Outcome {
    Outcome {
        metrics: metrics.into_iter().collect(),
        violations: world.violations().to_vec(),
    }
}
