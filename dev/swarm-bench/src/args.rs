//! The command line.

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
use crate::mesh::MeshArgs;
use crate::nodes::NodesArgs;
use crate::plan::Plan;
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

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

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
}
