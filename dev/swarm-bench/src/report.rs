//! The report: computes rows from the samples and formats them as text or JSON.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use swarm_client::table::Table;

use crate::daemon::other_executable;
use crate::layout::{Balancer, Layout};
use crate::measure::Test;
use crate::rows::{
    RATIO, Row, Summary, build_kind, cpu_cores, format_number, goal_table, kernel_release,
};

/// All results.
#[derive(Clone, Debug, Default)]
pub(crate) struct Report {
    rounds: u32,
    seconds: f64,
    balancer: &'static str,
    /// By layout and test; then by round.
    samples: BTreeMap<(&'static str, Test), BTreeMap<u32, f64>>,
    omissions: Vec<Omission>,
}

/// A layout without results.
#[derive(Clone, Debug)]
struct Omission {
    kind: OmissionKind,
    layout: &'static str,
    reason: String,
}

/// Why a layout has no results.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum OmissionKind {
    /// A required program is not installed.
    Absent,
    Failed,
}

impl Report {
    /// An empty report.
    pub(crate) fn new(rounds: u32, seconds: f64) -> Self {
        Self {
            rounds,
            seconds,
            balancer: Balancer::available().name(),
            ..Self::default()
        }
    }

    /// Adds a measured value.
    pub(crate) fn add_sample(&mut self, layout: &'static str, test: Test, round: u32, value: f64) {
        self.samples
            .entry((layout, test))
            .or_default()
            .insert(round, value);
    }

    /// Adds the reason why a layout has no results, or no further ones.
    pub(crate) fn omit(&mut self, kind: OmissionKind, layout: &'static str, reason: String) {
        self.omissions.push(Omission {
            kind,
            layout,
            reason,
        });
    }

    /// Whether a layout failed whose programs are installed.
    pub(crate) fn has_failures(&self) -> bool {
        self.omissions
            .iter()
            .any(|omission| omission.kind == OmissionKind::Failed)
    }

    /// The report as JSON.
    pub(crate) fn json(&self) -> Value {
        json!({
            "benchmark": "dataplane",
            "rounds": self.rounds,
            "seconds": self.seconds,
            "docker_balancer": self.balancer,
            "swarm_bin": other_executable(),
            "build": build_kind(),
            "cores": cpu_cores(),
            "kernel": kernel_release(),
            "rows": self.rows().map(|row| row.json()).collect::<Vec<_>>(),
            "absent": self.omissions_as_json(OmissionKind::Absent),
            "failed": self.omissions_as_json(OmissionKind::Failed),
        })
    }

    fn omissions_as_json(&self, kind: OmissionKind) -> Value {
        let omissions = self
            .omissions
            .iter()
            .filter(|omission| omission.kind == kind);
        omissions
            .map(|omission| json!({"what": omission.layout, "why": omission.reason}))
            .collect()
    }

    /// The report as text.
    pub(crate) fn text(&self) -> String {
        let mut parts = vec![format!(
            "\n{} rounds of {} s, {} build, Linux {}, Docker's virtual IPs by {}\n\
             work per CPU second: median (quartiles) of the rounds",
            self.rounds,
            self.seconds,
            build_kind(),
            kernel_release(),
            self.balancer,
        )];
        parts.push(self.layout_table());
        parts.push(goal_table(self.rows()));
        for Omission {
            kind,
            layout,
            reason,
        } in &self.omissions
        {
            let kind = if *kind == OmissionKind::Absent {
                "absent"
            } else {
                "failed"
            };
            parts.push(format!("{kind}: {layout}: {reason}"));
        }
        parts.join("\n\n")
    }

    /// One line per layout, followed by one for each of its baselines.
    fn layout_table(&self) -> String {
        let mut table = Table::new([
            "LAYOUT",
            "TCP, Gbit",
            "UDP 64 B, k",
            "ROUND TRIPS, k",
            "CONNECTIONS, k",
        ]);
        for layout in Layout::ALL {
            let results = Test::RATES.map(|test| self.summary(layout.name, test));
            let mut lines = vec![(layout.name.to_owned(), results)];
            for baseline in layout.baselines {
                let ratios = Test::RATES
                    .map(|test| Summary::new(self.quotients(layout.name, baseline.layout, test)));
                lines.push((format!("  ÷ {}", baseline.layout), ratios));
            }

            for (title, summaries) in lines {
                if summaries.iter().any(Option::is_some) {
                    let [bulk, datagrams, round_trips, connections] = summaries.map(cell);
                    table.row([title, bulk, datagrams, round_trips, connections]);
                }
            }
        }
        table.render()
    }

    /// The results of a layout divided by those of a baseline, for each round that has both.
    fn quotients(&self, layout: &'static str, baseline: &'static str, test: Test) -> Vec<f64> {
        let divisors = self.samples.get(&(baseline, test));
        self.samples
            .get(&(layout, test))
            .into_iter()
            .flatten()
            .filter_map(|(round, value)| Some(value / divisors?.get(round)?))
            .collect()
    }

    fn rows(&self) -> impl Iterator<Item = Row> {
        self.ratios().into_iter().chain(self.layout_rows())
    }

    /// The results of each layout divided by those of its baselines in the same round.
    fn ratios(&self) -> Vec<Row> {
        let mut rows = Vec::new();
        for layout in Layout::ALL {
            for baseline in layout.baselines {
                for test in Test::ALL {
                    let ratios = self.quotients(layout.name, baseline.layout, test);
                    let name = format!("{}/{}/{}", layout.name, test.name(), baseline.label);
                    rows.extend(Row::new(name, ratios, RATIO));
                }
            }
        }
        rows
    }

    /// The results of each layout.
    fn layout_rows(&self) -> Vec<Row> {
        let mut rows = Vec::new();
        for layout in Layout::ALL {
            for test in Test::ALL {
                let name = format!("{}/{}", layout.name, test.name());
                let summary = self.summary(layout.name, test);
                rows.extend(summary.map(|summary| Row {
                    name,
                    summary,
                    unit: test.unit(),
                }));
            }
        }
        rows
    }

    fn summary(&self, layout: &'static str, test: Test) -> Option<Summary> {
        Summary::new(
            self.samples
                .get(&(layout, test))?
                .values()
                .copied()
                .collect(),
        )
    }
}

fn cell(summary: Option<Summary>) -> String {
    let Some(summary) = summary else {
        return "-".to_owned();
    };
    let [lower, upper] = summary.quartiles.map(format_number);
    format!("{} ({lower}–{upper})", format_number(summary.median))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratios_are_computed_within_a_round() {
        let mut report = Report::new(3, 1.0);
        // The computer is half as fast in the second round, and wireguard_go fails before the third.
        for (round, bare, wireguard_go) in
            [(1, 20.0, Some(1.0)), (2, 10.0, Some(0.5)), (3, 20.0, None)]
        {
            report.add_sample("bare_vxlan", Test::TcpBulk, round, bare);
            if let Some(value) = wireguard_go {
                report.add_sample("wireguard_go", Test::TcpBulk, round, value);
            }
        }
        report.omit(
            OmissionKind::Absent,
            "docker",
            "apt install docker".to_owned(),
        );
        let json = report.json();
        let ratio = row(&json, "wireguard_go/tcp_bulk/vs_bare_vxlan");
        assert_eq!(
            (&ratio["median"], &ratio["min"], &ratio["max"]),
            (&json!(0.05), &json!(0.05), &json!(0.05))
        );
        assert_eq!(row(&json, "bare_vxlan/tcp_bulk")["unit"], "Gbit/CPU s");
        assert_eq!(json["absent"][0]["why"], "apt install docker");
        assert!(!report.has_failures());
        let text = report.text();
        assert!(
            text.contains("20.0 (10.0–20.0)")
                && text.contains("absent: docker: apt install docker"),
            "{text}"
        );
    }

    #[test]
    fn all_baselines_exist() {
        let names: Vec<_> = Layout::ALL.iter().map(|layout| layout.name).collect();
        for baseline in Layout::ALL.iter().flat_map(|layout| layout.baselines) {
            assert!(names.contains(&baseline.layout), "{}", baseline.layout);
        }
    }

    fn row<'a>(report: &'a Value, name: &str) -> &'a Value {
        report["rows"]
            .as_array()
            .unwrap()
            .iter()
            .find(|row| row["what"] == name)
            .unwrap_or_else(|| panic!("{name} in {report}"))
    }
}
