//! The options of `swarm-bench dataplane` that select its layouts, tests and rounds.

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::Args;

use crate::error::BenchError;
use crate::layout::{Layout, Software};
use crate::measure::Test;
use crate::seconds::parse_seconds;
use crate::testbed::Underlay;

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
