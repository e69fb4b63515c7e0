//! The report: computes rows from the samples and formats them as text or JSON.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use swarm_client::table::Table;

use crate::layout::Layout;
use crate::measure::{Metric, format_number};
use crate::rows::{RATIO, Row, Summary, build_kind, cpu_cores, goal_table, kernel_release};

/// All results.
#[derive(Clone, Debug, Default)]
pub(crate) struct Report {
    rounds: u32,
    seconds: f64,
    load: &'static str,
    /// By layout and metric; then by round.
    samples: BTreeMap<(&'static str, Metric), BTreeMap<u32, f64>>,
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
    pub(crate) fn new(rounds: u32, seconds: f64, iperf3: bool) -> Self {
        let load = if iperf3 { "iperf3" } else { "own" };
        Self {
            rounds,
            seconds,
            load,
            ..Self::default()
        }
    }

    /// Adds a measured value.
    pub(crate) fn add_sample(
        &mut self,
        layout: &'static str,
        metric: Metric,
        round: u32,
        value: f64,
    ) {
        self.samples
            .entry((layout, metric))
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
        let rows = self.ratios().into_iter().chain(self.layout_rows());
        json!({
            "benchmark": "dataplane",
            "rounds": self.rounds,
            "seconds": self.seconds,
            "load": self.load,
            "build": build_kind(),
            "cores": cpu_cores(),
            "kernel": kernel_release(),
            "rows": rows.map(|row| row.json()).collect::<Vec<_>>(),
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
            "\n{} rounds of {} s, TCP streams by {}, {} cores, Linux {}\n\
             median (minimum–maximum) of the rounds; ×: divided by Docker's result on the same underlay in the same round",
            self.rounds,
            self.seconds,
            if self.load == "own" {
                "this program"
            } else {
                self.load
            },
            cpu_cores(),
            kernel_release(),
        )];
        parts.push(self.layout_table());
        parts.push(goal_table(self.ratios().into_iter()));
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

    /// One row per layout.
    fn layout_table(&self) -> String {
        let headers = [
            "TCP, Gbit/s",
            "4 STREAMS",
            "UDP 64 B, kpps",
            "TCP RR P50, us",
            "P99, us",
            "ONE CPU",
            "TCP, Gbit/CPU s",
            "CONNECTIONS, k/s",
        ];
        let [a, b, c, d, e, f, g, h] = headers;
        let mut table = Table::new(["LAYOUT", a, b, c, d, e, f, g, h]);
        let ratios = self.ratios();
        for layout in Layout::ALL {
            let cells = Metric::ALL.map(|metric| {
                let Some(Summary { median, min, max }) = self.summary(layout.name, metric) else {
                    return "-".to_owned();
                };
                let median = format_number(median);
                let min = format_number(min);
                let max = format_number(max);

                let ratio_name = format!("{}/{}/vs_docker", layout.name, metric.name());
                match ratios.iter().find(|ratio| ratio.name == ratio_name) {
                    Some(ratio) => {
                        format!(
                            "{median} ({min}–{max}) {}×",
                            format_number(ratio.summary.median)
                        )
                    }
                    None => format!("{median} ({min}–{max})"),
                }
            });
            if cells.iter().any(|cell| cell != "-") {
                let [a, b, c, d, e, f, g, h] = cells;
                table.row([layout.name.to_owned(), a, b, c, d, e, f, g, h]);
            }
        }
        table.render()
    }

    /// The results of each layout divided by those of its baselines in the same round.
    fn ratios(&self) -> Vec<Row> {
        let mut rows = Vec::new();
        for layout in Layout::ALL {
            for baseline in layout.baselines {
                for metric in Metric::ALL
                    .into_iter()
                    .filter(|metric| metric.is_headline())
                {
                    let samples = self.samples.get(&(layout.name, metric));
                    let baseline_samples = self.samples.get(&(baseline.layout, metric));
                    let (Some(samples), Some(baseline_samples)) = (samples, baseline_samples)
                    else {
                        continue;
                    };
                    let ratios = samples.iter().filter_map(|(round, value)| {
                        let ratio = value / baseline_samples.get(round)?;
                        ratio.is_finite().then_some(ratio)
                    });
                    let name = format!("{}/{}/{}", layout.name, metric.name(), baseline.label);
                    rows.extend(Row::new(name, ratios.collect(), RATIO));
                }
            }
        }
        rows
    }

    /// The results of each layout.
    fn layout_rows(&self) -> Vec<Row> {
        let mut rows = Vec::new();
        for layout in Layout::ALL {
            for metric in Metric::ALL {
                let name = format!("{}/{}", layout.name, metric.name());
                let summary = self.summary(layout.name, metric);
                rows.extend(summary.map(|summary| Row {
                    name,
                    summary,
                    unit: metric.unit(),
                }));
            }
        }
        rows
    }

    fn summary(&self, layout: &'static str, metric: Metric) -> Option<Summary> {
        Summary::new(
            self.samples
                .get(&(layout, metric))?
                .values()
                .copied()
                .collect(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratios_are_computed_within_a_round() {
        let mut report = Report::new(3, 1.0, false);
        // The computer is half as fast in the second round, and nebula fails before the third.
        for (round, docker, nebula) in [(1, 20.0, Some(1.0)), (2, 10.0, Some(0.5)), (3, 20.0, None)]
        {
            report.add_sample("docker", Metric::TcpBulk, round, docker);
            if let Some(value) = nebula {
                report.add_sample("nebula", Metric::TcpBulk, round, value);
            }
        }
        report.omit(OmissionKind::Absent, "tinc", "apt install tinc".to_owned());
        let json = report.json();
        let ratio = row(&json, "nebula/tcp_bulk/vs_docker");
        assert_eq!(
            (&ratio["median"], &ratio["min"], &ratio["max"]),
            (&json!(0.05), &json!(0.05), &json!(0.05))
        );
        assert_eq!(row(&json, "docker/tcp_bulk")["unit"], "Gbit/s");
        assert_eq!(json["absent"][0]["why"], "apt install tinc");
        assert!(!report.has_failures());
        let text = report.text();
        assert!(
            text.contains("20.0 (10.0–20.0)") && text.contains("absent: tinc: apt install tinc"),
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
