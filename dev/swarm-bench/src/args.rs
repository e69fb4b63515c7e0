//! The command line.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Parser, Subcommand, ValueEnum};
use swarm_client::out;
use swarm_client::table::Table;

use crate::attach::AttachArgs;
use crate::churn::ChurnArgs;
use crate::compare::CompareArgs;
use crate::containers::ContainersArgs;
use crate::error::BenchError;
use crate::faults::FaultsArgs;
use crate::launch::launch;
use crate::layout::Layout;
use crate::load::LoadArgs;
use crate::managers::ManagersArgs;
use crate::measure::Test;
use crate::mesh::MeshArgs;
use crate::nodes::NodesArgs;
use crate::policy_change::PolicyChangeArgs;
use crate::process::{ETHTOOL, IPERF3};
use crate::restart::RestartArgs;
use crate::store::{NodeArgs, StoreArgs};
use crate::supervisor::DataplaneRun;
use crate::testbed::Underlay;

/// Measures data planes, the routing mesh, the managers, their faults, large swarms, the CNI plugin, and containers
#[derive(Debug, Parser)]
pub(crate) struct Cli {
    /// Prints one JSON object
    #[arg(long, global = true)]
    json: bool,
    /// Measures this swarm-bin executable instead of the built-in daemon; not for `dataplane` and `store`
    #[arg(long, global = true, value_name = "FILE")]
    swarm_bin: Option<PathBuf>,
    /// Directory of the sandbox. Only the supervisor has it.
    #[arg(long, global = true, hide = true)]
    dir: Option<PathBuf>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Dataplane(DataplaneArgs),
    Mesh(MeshArgs),
    Managers(ManagersArgs),
    Store(StoreArgs),
    Nodes(NodesArgs),
    Churn(ChurnArgs),
    PolicyChange(PolicyChangeArgs),
    Faults(FaultsArgs),
    Restart(RestartArgs),
    Attach(AttachArgs),
    Containers(ContainersArgs),
    Compare(CompareArgs),
    #[command(hide = true)]
    BenchLoad(LoadArgs),
    #[command(hide = true)]
    StoreNode(NodeArgs),
}

/// Measures throughput and latency between containers on two nodes; needs root
///
/// Each layout gets two nodes with an underlay of MTU 1500 between them and a container on each,
/// built from network namespaces. Every round measures all layouts, so that changes of the
/// computer's speed affect all of them. Ratios are computed within a round; the report shows the
/// median of the rounds. The configuration of the computer is not changed.
#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Rows:
  tcp_bulk     TCP, one stream, Gbit/s            tcp_bulk4    the same with four streams (--all)
  pps64        UDP with 64 bytes: thousands of    tcp_rr_p50   median round-trip time of one byte over TCP
               received datagrams per second      tcp_rr_p99   99th percentile of the same
  /vs_docker   divided by Docker's result of the same round and underlay
  tcp_bulk_per_cpu   Gbit per second of CPU time of the whole computer; it varies less than the rate
Client, server and both nodes share the CPU cores, so the throughput shows the CPU time per byte.

Examples:
  swarm-bench dataplane                                      all tests, about five minutes
  swarm-bench dataplane --list                               lists the layouts and missing programs
  swarm-bench dataplane --only docker,kernel_plane --rounds 9
  swarm-bench dataplane --only docker,user_plane --tests tcp_rr --seconds 0.3 --rounds 1
  swarm-bench dataplane --json > dataplane.json")]
pub(crate) struct DataplaneArgs {
    #[command(flatten)]
    plan: Plan,
    /// Lists the layouts and missing programs; does not need root
    #[arg(long)]
    list: bool,
}

/// Which tests to run, and how.
#[derive(Clone, Debug, Args)]
pub(crate) struct Plan {
    /// Number of rounds
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(crate) rounds: u32,
    /// Duration of each test
    #[arg(long, default_value_t = 1.0, value_parser = parse_seconds)]
    pub(crate) seconds: f64,
    /// Measures only these layouts
    #[arg(long, value_delimiter = ',', value_name = "LAYOUT,…")]
    pub(crate) only: Vec<String>,
    /// Runs only these tests: tcp_bulk, tcp_bulk4, pps64, tcp_rr, tcp_connect
    #[arg(
        long,
        value_delimiter = ',',
        value_name = "TEST,…",
        hide_possible_values = true
    )]
    pub(crate) tests: Vec<Test>,
    /// Includes optional layouts and tests
    #[arg(long)]
    pub(crate) all: bool,
    /// Program that generates the TCP streams; auto: iperf3 if it is installed and --seconds is a
    /// whole number
    #[arg(long, value_enum, default_value_t)]
    pub(crate) load: Load,
    /// How the link between the nodes treats long packets
    #[arg(long, value_enum, default_value_t)]
    pub(crate) underlay: Underlay,
}

/// Program that generates the TCP streams.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, ValueEnum)]
pub(crate) enum Load {
    #[default]
    Auto,
    Own,
    Iperf3,
}

impl Cli {
    /// Runs the command and returns the exit code of the process.
    ///
    /// # Errors
    ///
    /// The benchmark did not start, or failed.
    pub(crate) fn run(self) -> Result<ExitCode, BenchError> {
        let json = self.json;
        let swarm_bin = self.swarm_bin.as_deref();
        match (self.command, self.dir.as_deref()) {
            (Command::BenchLoad(args), _) => args.run()?,
            (Command::StoreNode(args), _) => args.run()?,
            (Command::Store(_), None) if swarm_bin.is_some() => return Err(BenchError::NoDaemon),
            (Command::Compare(args), _) => args.run(json)?,
            (Command::Dataplane(args), None) => return args.launch(swarm_bin),
            (_, None) => return launch(swarm_bin),
            (Command::Dataplane(args), Some(dir)) => {
                return DataplaneRun {
                    plan: args.plan,
                    dir,
                }
                .run(json);
            }
            (Command::Mesh(args), Some(dir)) => args.run(dir, json)?,
            (Command::Managers(args), Some(dir)) => args.run(dir, json)?,
            (Command::Store(args), Some(dir)) => args.run(dir, json)?,
            (Command::Nodes(args), Some(dir)) => args.run(dir, json)?,
            (Command::Churn(args), Some(dir)) => args.run(dir, json)?,
            (Command::PolicyChange(args), Some(dir)) => args.run(dir, json)?,
            (Command::Faults(args), Some(dir)) => args.run(dir, json)?,
            (Command::Restart(args), Some(dir)) => args.run(dir, json)?,
            (Command::Attach(args), Some(dir)) => args.run(dir, json)?,
            (Command::Containers(args), Some(dir)) => args.run(dir, json)?,
        }
        Ok(ExitCode::SUCCESS)
    }
}

impl DataplaneArgs {
    /// Starts the supervisor, or lists the layouts.
    fn launch(self, swarm_bin: Option<&Path>) -> Result<ExitCode, BenchError> {
        if swarm_bin.is_some() {
            return Err(BenchError::NoDaemon);
        }

        let layouts = self.plan.layouts()?;
        if self.list {
            out::line(layout_list(&layouts));
            return Ok(ExitCode::SUCCESS);
        }

        self.plan.iperf3()?;
        if self.plan.underlay == Underlay::Segmenting {
            ETHTOOL.find()?;
        }
        launch(None)
    }
}

impl Plan {
    /// Returns the selected layouts in their usual order.
    ///
    /// # Errors
    ///
    /// A name in `--only` is unknown.
    pub(crate) fn layouts(&self) -> Result<Vec<&'static Layout>, BenchError> {
        let names: BTreeSet<&str> = self.only.iter().map(String::as_str).collect();
        if let Some(name) = names
            .iter()
            .find(|name| Layout::ALL.iter().all(|layout| layout.name != **name))
        {
            return Err(BenchError::UnknownLayout {
                name: (*name).to_owned(),
            });
        }
        let layouts = Layout::ALL.iter().filter(|layout| {
            if names.is_empty() {
                self.all || !layout.is_optional
            } else {
                names.contains(layout.name)
            }
        });
        Ok(layouts.collect())
    }

    /// Returns the selected tests.
    pub(crate) fn tests(&self) -> Vec<Test> {
        let tests = Test::value_variants().iter().copied().filter(|test| {
            if self.tests.is_empty() {
                self.all || !test.is_optional()
            } else {
                self.tests.contains(test)
            }
        });
        tests.collect()
    }

    /// Whether iperf3 generates the TCP streams.
    ///
    /// # Errors
    ///
    /// The command line demands iperf3, but it is not installed or not suitable.
    pub(crate) fn iperf3(&self) -> Result<bool, BenchError> {
        let is_whole = self.seconds.fract() == 0.0;
        match self.load {
            Load::Own => Ok(false),
            Load::Auto => Ok(is_whole && IPERF3.find().is_ok()),
            Load::Iperf3 if is_whole => IPERF3.find().map(|_| true),
            Load::Iperf3 => Err(BenchError::program(
                "iperf3",
                "--seconds must be a whole number",
            )),
        }
    }

    /// Returns the number of tests and the expected duration as text.
    ///
    /// # Errors
    ///
    /// A name in `--only` is unknown.
    pub(crate) fn summary(&self) -> Result<String, BenchError> {
        let layouts = self.layouts()?.len();
        let tests = self.tests().len();
        let rounds = self.rounds;
        let runs = u32::try_from(layouts * tests)
            .unwrap_or(u32::MAX)
            .saturating_mul(rounds);

        // 0.15 s to start and end processes, 10 s to build the testbeds.
        let seconds = f64::from(runs) * (self.seconds + 0.15) + 10.0;
        let duration = if seconds < 100.0 {
            format!("{seconds:.0} s")
        } else {
            format!("{:.0} min", seconds / 60.0)
        };
        Ok(format!(
            "{layouts} layouts, {tests} tests of {} s, {rounds} rounds: about {duration}",
            self.seconds
        ))
    }
}

fn layout_list(layouts: &[&Layout]) -> String {
    let mut table = Table::new(["LAYOUT", "DESCRIPTION", ""]);
    for layout in layouts {
        let absent = layout
            .install_command()
            .map(|remedy| format!("absent: {remedy}"));
        table.row([
            layout.name.into(),
            layout.description.into(),
            absent.unwrap_or_default(),
        ]);
    }
    table.render()
}

pub(crate) fn parse_seconds(text: &str) -> Result<f64, String> {
    let seconds: f64 = text.parse().map_err(|_| "not a number".to_owned())?;
    if (0.05..=600.0).contains(&seconds) {
        Ok(seconds)
    } else {
        Err("0.05 to 600".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[derive(Debug, Parser)]
    struct CommandLine {
        #[command(flatten)]
        plan: Plan,
    }

    fn plan(line: &str) -> Plan {
        CommandLine::parse_from(std::iter::once("x").chain(line.split_ascii_whitespace())).plan
    }

    #[test]
    fn documented_command_lines_parse() {
        Cli::command().debug_assert();
        for line in [
            "dataplane --only docker,raw --tests pps64 --rounds 9 --seconds 0.3 --json",
            "mesh --services 100 --changes 5 --rounds 9 --swarm-bin /opt/old/swarm-bin",
            "faults --count 1000 --json",
            "attach --rounds 1 --calls 2 --at-once 5 --present 10 --cni-plugins /opt/cni/bin",
            "managers --objects 1000,100000 --clients 64 --etcd /opt/etcd/bin/etcd",
        ] {
            let words = std::iter::once("swarm-bench").chain(line.split(' '));
            assert!(Cli::try_parse_from(words).is_ok(), "{line}");
        }
    }

    #[test]
    fn values_out_of_range_are_refused() {
        for line in ["--rounds 0", "--seconds 0"] {
            let words = std::iter::once("x").chain(line.split_ascii_whitespace());
            assert!(CommandLine::try_parse_from(words).is_err(), "{line}");
        }
    }

    #[test]
    fn layouts_keep_their_order_and_optional_ones_need_a_switch() {
        let layouts = plan("--only docker,raw").layouts().unwrap();
        assert_eq!(
            layouts.iter().map(|layout| layout.name).collect::<Vec<_>>(),
            ["raw", "docker"]
        );
        assert!(plan("--all").layouts().unwrap().len() >= plan("").layouts().unwrap().len());
        assert!(plan("--only nobody").layouts().is_err());
        assert!(!plan("").tests().contains(&Test::TcpBulk4));
        assert!(plan("--all").tests().contains(&Test::TcpBulk4));
    }
}
