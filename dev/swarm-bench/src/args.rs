//! The command line of the benchmark.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::process::ExitCode;

use clap::{Args, Subcommand, ValueEnum};
use swarm_client::out;
use swarm_client::table::Table;

use crate::error::BenchError;
use crate::faults::FaultsArgs;
use crate::launch;
use crate::layout::Layout;
use crate::managers::ManagersArgs;
use crate::measure::Test;
use crate::mesh::MeshArgs;
use crate::process::IPERF3;
use crate::tuning::Tuning;

/// Measures data planes, the routing mesh, the managers and their faults
#[derive(Clone, Debug, Subcommand)]
#[expect(
    missing_docs,
    reason = "clap would print it instead of the help of the arguments"
)]
pub enum BenchCommand {
    Dataplane(DataplaneArgs),
    Mesh(MeshArgs),
    Managers(ManagersArgs),
    Faults(FaultsArgs),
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
  _no_tnl      the underlay's interfaces do not segment packets inside of a tunnel, like most network cards
Client, server and both nodes share the CPU cores, so the throughput shows the CPU time per byte.

Examples:
  swarm-bin bench dataplane                                      all tests, about five minutes
  swarm-bin bench dataplane --list                               lists the layouts and missing programs
  swarm-bin bench dataplane --only docker,kernel_plane --rounds 9
  swarm-bin bench dataplane --only docker,user_plane --tests tcp_rr --seconds 0.3 --rounds 1
  swarm-bin bench dataplane --json > dataplane.json")]
pub struct DataplaneArgs {
    #[command(flatten)]
    plan: Plan,
    /// Prints one JSON object
    #[arg(long)]
    json: bool,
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
    /// Runs only these tests: tcp_bulk, tcp_bulk4, pps64, tcp_rr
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
    /// Prints the counters of the user-space data planes at the end
    #[arg(long)]
    pub(crate) stats: bool,
    #[command(flatten)]
    pub(crate) tuning: Tuning,
}

/// Program that generates the TCP streams.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, ValueEnum)]
pub(crate) enum Load {
    #[default]
    Auto,
    Own,
    Iperf3,
}

impl BenchCommand {
    /// Runs the benchmark, or lists the layouts.
    ///
    /// # Errors
    ///
    /// The benchmark did not start.
    pub fn run(self) -> Result<ExitCode, BenchError> {
        let args = match self {
            Self::Dataplane(args) => args,
            Self::Mesh(args) => return args.run(),
            Self::Managers(args) => return args.run(),
            Self::Faults(args) => return args.run(),
        };
        let layouts = args.plan.layouts()?;
        if args.list {
            out::line(layout_list(&layouts));
            return Ok(ExitCode::SUCCESS);
        }
        args.plan.iperf3()?;
        let json = args.json.then(|| "--json".into());
        launch::launch(
            "bench-run",
            args.plan.command_line().into_iter().chain(json),
        )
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
        let (layouts, tests, rounds) = (self.layouts()?.len(), self.tests().len(), self.rounds);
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

    /// Returns the arguments that describe this plan.
    pub(crate) fn command_line(&self) -> Vec<OsString> {
        let mut args: Vec<OsString> = vec![
            "--rounds".into(),
            self.rounds.to_string().into(),
            "--seconds".into(),
        ];
        args.push(self.seconds.to_string().into());
        for layout in &self.only {
            args.extend(["--only".into(), layout.into()]);
        }
        for test in &self.tests {
            args.push("--tests".into());
            args.extend(value_name(*test));
        }
        args.extend(self.all.then(|| "--all".into()));
        args.extend(self.stats.then(|| "--stats".into()));
        args.push("--load".into());
        args.extend(value_name(self.load));
        args.extend(self.tuning.command_line().into_iter().map(OsString::from));
        args
    }
}

/// Returns a value as it is written on the command line.
fn value_name(value: impl ValueEnum) -> Option<OsString> {
    value
        .to_possible_value()
        .map(|value| value.get_name().into())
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

fn parse_seconds(text: &str) -> Result<f64, String> {
    let seconds: f64 = text.parse().map_err(|_| "not a number".to_owned())?;
    if (0.05..=600.0).contains(&seconds) {
        Ok(seconds)
    } else {
        Err("0.05 to 600".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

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
    fn a_plan_round_trips_through_the_command_line() {
        let plan = plan(
            "--rounds 3 --seconds 0.25 --only raw,docker --tests tcp_rr,pps64 --all --load own --stats --busy-poll 50 --nice -5",
        );
        let args = std::iter::once("x".into()).chain(plan.command_line());
        let parsed = CommandLine::parse_from(args).plan;
        assert_eq!(format!("{plan:?}"), format!("{parsed:?}"));
        assert_eq!(parsed.tests(), [Test::Pps64, Test::TcpRr]);
    }

    #[test]
    fn values_out_of_range_are_refused() {
        for line in [
            "--nice 20",
            "--nice -21",
            "--real-time 0",
            "--real-time 100",
            "--rounds 0",
            "--seconds 0",
        ] {
            let words = std::iter::once("x").chain(line.split_ascii_whitespace());
            assert!(CommandLine::try_parse_from(words).is_err(), "{line}");
        }
        for line in ["--nice -20", "--nice 19", "--real-time 1", "--real-time 99"] {
            plan(line);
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
