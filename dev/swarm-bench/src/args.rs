//! The command line.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Parser, Subcommand};
use swarm_client::out;
use swarm_client::table::Table;

use crate::attach::AttachArgs;
use crate::churn::ChurnArgs;
use crate::commands::CommandsArgs;
use crate::compare::CompareArgs;
use crate::containers::ContainersArgs;
use crate::error::BenchError;
use crate::faults::FaultsArgs;
use crate::idle::IdleArgs;
use crate::launch::launch;
use crate::layout::{Layout, Software};
use crate::load::LoadArgs;
use crate::managers::ManagersArgs;
use crate::measure::Test;
use crate::mesh::MeshArgs;
use crate::nodes::NodesArgs;
use crate::policy_change::PolicyChangeArgs;
use crate::process::ETHTOOL;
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
    /// Measures this swarm-bin executable instead of the built-in daemon; not for `store`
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
    Idle(IdleArgs),
    Commands(CommandsArgs),
    Compare(CompareArgs),
    #[command(hide = true)]
    BenchLoad(LoadArgs),
    #[command(hide = true)]
    StoreNode(NodeArgs),
}

/// Measures the work per CPU second of each packet path, beside a real Docker swarm; needs root
///
/// Each layout gets two nodes with an underlay of MTU 1500 between them and a container on each,
/// built from network namespaces. Every round measures all layouts, so that changes of the
/// computer's speed affect all of them. Ratios are computed within a round; the report shows the
/// median of the rounds. The configuration of the computer is not changed.
#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Rows are named LAYOUT/TEST and give the work per CPU second, so higher is better:
  tcp_bulk      Gbit over one TCP stream
  pps64         thousands of UDP datagrams of 64 bytes
  tcp_rr        thousands of round trips of 64 bytes over TCP
  tcp_connect   thousands of TCP connections with one round trip each
  …/vs_docker   divided by Docker's result in the same round; likewise for other baselines

swarm_encrypted has a second network and two more rows, in which lower is better:
  flood_per_round_trip   MB that four TCP streams carry in one network during a round trip in the other
  busiest_thread         its share of a daemon's CPU time while both networks carry a TCP stream

Examples:
  swarm-bench dataplane                                      all tests, about three minutes
  swarm-bench dataplane --list                               lists the layouts and missing programs
  swarm-bench dataplane --only docker,swarm
  swarm-bench dataplane --only swarm_encrypted --tests tcp_bulk --other /opt/old/swarm-bin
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
    #[arg(long, default_value_t = 31, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(crate) rounds: u32,
    /// CPU time of each test in each round; those with two networks take 30 times as long by the clock
    #[arg(long, default_value_t = 0.025, value_parser = parse_seconds)]
    pub(crate) seconds: f64,
    /// Measures only these layouts
    #[arg(long, value_delimiter = ',', value_name = "LAYOUT,…")]
    pub(crate) only: Vec<String>,
    /// Runs only these tests: tcp_bulk, pps64, tcp_rr, tcp_connect, flood_per_round_trip, busiest_thread
    #[arg(
        long,
        value_delimiter = ',',
        value_name = "TEST,…",
        hide_possible_values = true
    )]
    pub(crate) tests: Vec<Test>,
    /// Includes optional layouts
    #[arg(long)]
    pub(crate) all: bool,
    /// Also measures the layouts `swarm…` with this build of swarm-bin, for the rows …/vs_other
    #[arg(long, value_name = "FILE", value_parser = |path: &str| std::fs::canonicalize(path))]
    pub(crate) other: Option<PathBuf>,
    /// Folder of dev/scripts/runtimes, which has Docker [default: ~/.cache/overlay-runtimes]
    #[arg(long, value_name = "DIR")]
    pub(crate) runtimes: Option<PathBuf>,
    /// How the link between the nodes treats long packets
    #[arg(long, value_enum, default_value_t)]
    pub(crate) underlay: Underlay,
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
            (Command::Idle(args), Some(dir)) => args.run(dir, json)?,
            (Command::Commands(args), Some(dir)) => args.run(dir, json)?,
        }
        Ok(ExitCode::SUCCESS)
    }
}

impl DataplaneArgs {
    /// Starts the supervisor, or lists the layouts.
    fn launch(self, swarm_bin: Option<&Path>) -> Result<ExitCode, BenchError> {
        let layouts = self.plan.layouts()?;
        if self.list {
            out::line(layout_list(&layouts, self.plan.runtimes.as_deref()));
            return Ok(ExitCode::SUCCESS);
        }

        let Plan {
            other, runtimes, ..
        } = &self.plan;
        for (option, path, software, layout) in [
            ("--swarm-bin", swarm_bin, Software::TestedDaemon, "swarm"),
            ("--other", other.as_deref(), Software::OtherDaemon, "swarm"),
            (
                "--runtimes",
                runtimes.as_deref(),
                Software::Docker,
                "docker",
            ),
        ] {
            if path.is_some() && layouts.iter().all(|layout| layout.software != software) {
                return Err(BenchError::UnusedOption { option, layout });
            }
        }

        if self.plan.underlay == Underlay::Segmenting {
            ETHTOOL.find()?;
        }
        launch(swarm_bin)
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
        Ok(Layout::ALL
            .iter()
            .filter(|layout| self.includes(layout))
            .collect())
    }

    fn includes(&self, layout: &Layout) -> bool {
        if self.only.iter().any(|name| name == layout.name) {
            return true;
        }
        if layout.software == Software::OtherDaemon {
            return self.other.is_some()
                && Layout::ALL
                    .iter()
                    .any(|ours| ours.is_compared_with(layout) && self.includes(ours));
        }
        self.only.is_empty() && (self.all || !layout.is_optional)
    }

    /// Returns the selected tests.
    pub(crate) fn tests(&self) -> Vec<Test> {
        Test::ALL
            .into_iter()
            .filter(|test| self.tests.is_empty() || self.tests.contains(test))
            .collect()
    }
}

fn layout_list(layouts: &[&Layout], runtimes: Option<&Path>) -> String {
    let mut table = Table::new(["LAYOUT", "DESCRIPTION", ""]);
    for layout in layouts {
        let absent = layout
            .install_command(runtimes)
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
    if (0.01..=600.0).contains(&seconds) {
        Ok(seconds)
    } else {
        Err("0.01 to 600".to_owned())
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
            "mesh --services 100 --changes 5 --swarm-bin /opt/old/swarm-bin",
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
    }

    #[test]
    fn another_build_is_measured_on_the_selected_paths() {
        let layouts = plan("--only raw,swarm_vip --other /bin/sh")
            .layouts()
            .unwrap();
        let names: Vec<_> = layouts.iter().map(|layout| layout.name).collect();
        assert_eq!(names, ["raw", "swarm_vip", "other_vip"]);

        let all = plan("--all").layouts().unwrap();
        assert!(
            all.iter()
                .all(|layout| layout.software != Software::OtherDaemon)
        );
    }
}
