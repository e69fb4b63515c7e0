//! The arguments.

use clap::{Parser, ValueEnum};

/// Measures clusters of real processes: the time until all know each other, the resources of an
/// idle cluster, and the time until a failure is detected. Different kinds of clusters run
/// alternately (A B C, C B A, ...) on the same host.
#[derive(Debug, Parser)]
#[command(after_help = HELP)]
pub(crate) struct Args {
    /// Number of agents in a cluster
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(2..=300))]
    pub(crate) nodes: u16,
    /// Number of clusters of each kind
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub(crate) rounds: u16,
    /// Number of agents to kill in each cluster, one after the other
    #[arg(long, default_value_t = 3)]
    pub(crate) kills: u16,
    /// Kinds of clusters
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "serf,fast,compat"
    )]
    pub(crate) peers: Vec<ClusterKind>,
    /// Seconds between the joins and the measurement of the idle cluster
    #[arg(long, default_value_t = 20)]
    pub(crate) settle: u16,
    /// Seconds for the measurement of the idle cluster; 0: none
    #[arg(long, default_value_t = 60)]
    pub(crate) idle: u16,
    /// Print a JSON object instead of a table
    #[arg(long)]
    pub(crate) json: bool,
    #[arg(long, hide = true)]
    pub(crate) inside: bool,
}

/// The agents of a cluster.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd, ValueEnum)]
pub(crate) enum ClusterKind {
    /// `serf agent`
    Serf,
    /// `gossip-agent --serf`: memberlist's timers for a LAN, with all extensions
    Fast,
    /// `gossip-agent --serf --compat`: the same timers, without extensions
    Compat,
    /// `gossip-agent --serf --profile fast`: shorter timers, with all extensions
    Quick,
    /// `serf agent` and `gossip-agent --serf` alternately in one cluster
    Mixed,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum AgentKind {
    /// Debian's `serf`.
    Serf,
    /// `gossip-agent` with these options.
    Ours(&'static [&'static str]),
}

impl Args {
    pub(crate) fn nodes(&self) -> usize {
        usize::from(self.nodes)
    }
}

impl ClusterKind {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Serf => "serf",
            Self::Fast => "fast",
            Self::Compat => "compat",
            Self::Quick => "quick",
            Self::Mixed => "mixed",
        }
    }

    pub(crate) fn agent(self, number: usize) -> AgentKind {
        match self {
            Self::Serf => AgentKind::Serf,
            Self::Fast => AgentKind::Ours(&[]),
            Self::Compat => AgentKind::Ours(&["--compat"]),
            Self::Quick => AgentKind::Ours(&["--profile", "fast"]),
            Self::Mixed if number.is_multiple_of(2) => AgentKind::Serf,
            Self::Mixed => AgentKind::Ours(&[]),
        }
    }

    pub(crate) fn needs_serf(self) -> bool {
        matches!(self, Self::Serf | Self::Mixed)
    }
}

const HELP: &str = "\
Steps for each cluster:
  storm    all agents join the first one at the same time; ends when all know each other (at most 300 s)
  idle     after --settle seconds: processor time, memory and traffic during --idle seconds
  kill     --kills times, 3 to 5 s apart (0 to 2 s with --settle 0): kill -9 of a random agent; ends when all others have
           declared it dead (at most 60 s)
  event    one agent sends a user event; ends when all have received it (at most 160 s)
  leave    one agent leaves; ends when all others know

Needs `unshare` (util-linux), `ip` (iproute2), namespaces (root, or unprivileged user namespaces), `gossip-agent` in the same
directory, and for some clusters `serf`. Missing programs are reported, and their clusters left out. Nothing outside of the
namespaces is changed.

Examples:
  cargo build --release -p gossip-tools
  gossip-tools bench                                       five rounds, about half an hour
  gossip-tools bench --rounds 10 --idle 0 --settle 5 --kills 1 --peers fast
  gossip-tools bench --nodes 40 --rounds 2 --peers serf,mixed,fast --idle 20";
