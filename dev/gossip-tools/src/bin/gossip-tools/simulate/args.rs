//! The arguments.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::RangedU64ValueParser;
use clap::{Parser, ValueEnum};
use gossip_tools::sim::Stall;
use gossip_tools::sim::scenario::{Plan, Scenario};
use overlay_gossip::Profile;

/// Simulates clusters of nodes that speak memberlist's protocol, on a virtual clock.
///
/// The nodes run the same code and exchange the same messages as real ones. The seed determines a
/// simulation completely.
#[derive(Parser, Debug)]
#[command(after_long_help = HELP)]
pub(crate) struct Args {
    /// Number of nodes, including those that join during the scenario
    #[arg(long, default_value_t = 100, value_parser = RangedU64ValueParser::<usize>::new().range(2..=1_000_000))]
    pub(crate) nodes: usize,
    /// The first seed
    #[arg(long, default_value_t = 1)]
    pub(crate) seed: u64,
    /// Number of seeds to run, one after the other; the output has median, minimum and maximum
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) seeds: u64,
    /// join-storm, newcomer, crash, blackhole, slow-nodes, burst, busy-records, partition, churn or idle
    #[arg(long, default_value = "join-storm")]
    pub(crate) scenario: Scenario,
    /// Timers: those of memberlist for a LAN, a WAN or one host, or ours for a fast LAN
    #[arg(long, value_enum, default_value = "lan")]
    pub(crate) profile: Timers,
    /// Turn off an extension of memberlist's protocol, to measure its effect; may be repeated
    #[arg(long, value_enum, value_name = "EXTENSION")]
    pub(crate) without: Vec<Extension>,
    /// Share of datagrams that are lost, 0 to 0.99
    #[arg(long, default_value_t = 0.0, value_parser = parse_share)]
    pub(crate) loss: f64,
    /// slow-nodes: number of nodes that stall repeatedly
    #[arg(long, default_value_t = 8)]
    pub(crate) slow: usize,
    /// slow-nodes: duration of each stall in milliseconds; the nodes run for 1024 ms in between
    #[arg(long, default_value_t = 8192)]
    pub(crate) stall_ms: u64,
    /// slow-nodes: what stalls, the whole process or only its traffic
    #[arg(long, value_enum, default_value = "traffic")]
    pub(crate) stall: StallKind,
    /// slow-nodes: the nodes stall at different times
    #[arg(long)]
    pub(crate) out_of_step: bool,
    /// churn: number of nodes that join [default: a tenth of the nodes]
    #[arg(long)]
    pub(crate) joins: Option<usize>,
    /// churn: number of nodes that die, alternately killed and powered off [default: a fiftieth of
    /// the nodes]
    #[arg(long)]
    pub(crate) deaths: Option<usize>,
    /// burst: number of records that are created at once; busy-records: idle records per owner
    #[arg(long, default_value_t = 1000)]
    pub(crate) records: usize,
    /// Print a JSON object instead of a table
    #[arg(long)]
    pub(crate) json: bool,
    /// Write an SVG file with the time until all nodes agree and the traffic, for 10 to --nodes
    /// nodes
    #[arg(long, value_name = "FILE.svg")]
    pub(crate) picture: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq, ValueEnum)]
pub(crate) enum Timers {
    Lan,
    Wan,
    Local,
    Fast,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq, ValueEnum)]
pub(crate) enum StallKind {
    Process,
    Traffic,
}

/// An extension of memberlist's protocol.
#[derive(Clone, Copy, Debug, Eq, PartialEq, ValueEnum)]
pub(crate) enum Extension {
    /// Several failed probes by different members shorten the timeout of a suspicion
    ProbeFailures,
    /// Members that receive a suspicion probe the suspect themselves
    Verifiers,
    /// Refused connections are evidence of a failure
    Refusals,
    /// TCP connections to three members, which break when their process ends
    Monitor,
    /// A node that receives nothing declares no members dead
    Isolation,
    /// Member lists are compared with each ping, and synchronized if they differ
    AntiEntropy,
    /// A joining node synchronizes with two more members
    JoinSync,
    /// Dead members are contacted again from time to time
    Reconnect,
    /// All of them: only memberlist's protocol remains
    All,
}

impl Args {
    pub(crate) fn plan(&self) -> Plan {
        let profile = match self.profile {
            Timers::Lan => Profile::Lan,
            Timers::Wan => Profile::Wan,
            Timers::Local => Profile::Local,
            Timers::Fast => Profile::Fast,
        };

        let mut plan = Plan::new(self.scenario, self.nodes, profile);
        plan.loss = self.loss;
        plan.slow = self.slow.min(self.nodes);
        plan.stall_time = Duration::from_millis(self.stall_ms);
        plan.stall = match self.stall {
            StallKind::Process => Stall::Process,
            StallKind::Traffic => Stall::Traffic,
        };
        plan.in_step = !self.out_of_step;
        plan.joins = self.joins.unwrap_or(plan.joins);
        plan.deaths = self.deaths.unwrap_or(plan.deaths);
        plan.records = self.records;

        let config = &mut plan.config;
        for extension in &self.without {
            match extension {
                Extension::ProbeFailures => {
                    config.tuning_mut().probe_failure_timeout = Duration::ZERO
                }
                Extension::Verifiers => config.tuning_mut().suspicion_verifiers = 0,
                Extension::Refusals => config.tuning_mut().refusal_timeout = Duration::ZERO,
                Extension::Monitor => config.monitored_members = 0,
                Extension::Isolation => config.tuning_mut().detect_isolation = false,
                Extension::AntiEntropy => config.tuning_mut().anti_entropy = false,
                Extension::JoinSync => config.tuning_mut().join_sync_peers = 0,
                Extension::Reconnect => config.tuning_mut().reconnect_interval = Duration::ZERO,
                Extension::All => {
                    *config = config.clone().without_extensions();
                    config.tuning_mut().reconnect_interval = Duration::ZERO;
                }
            }
        }

        plan
    }
}

fn parse_share(text: &str) -> Result<f64, String> {
    match text.parse() {
        Ok(share) if (0.0..=0.99).contains(&share) => Ok(share),
        _ => Err("not a share from 0 to 0.99".to_owned()),
    }
}

const HELP: &str = "\
Scenarios:
  join-storm   all nodes join the first one at the same time
  newcomer     one node joins an existing cluster
  crash        one process is killed, its host refuses connections
  blackhole    one host is turned off
  slow-nodes   some nodes stall most of the time for 120 s: which nodes are declared dead?
  burst        one node creates many records at once
  busy-records some records change all the time: what do idle ones add to the traffic?
  partition    the cluster is split into halves for 60 s
  churn        nodes join and die during 40 of 60 s
  idle         nothing happens: how much traffic is there?

Examples:
  gossip-tools sim --scenario join-storm --nodes 100 --seeds 1000
  gossip-tools sim --scenario blackhole --nodes 100 --seeds 50
  gossip-tools sim --scenario blackhole --nodes 100 --seeds 50 --without all      only memberlist's protocol
  gossip-tools sim --scenario slow-nodes --nodes 128 --slow 32 --stall-ms 16384
  gossip-tools sim --scenario churn --nodes 1000                                  also shows the real time it takes
  gossip-tools sim --picture convergence.svg --nodes 5000";
