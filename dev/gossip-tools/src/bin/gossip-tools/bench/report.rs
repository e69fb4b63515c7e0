//! The results of all rounds with their goals, as a table and as JSON.

use std::collections::BTreeMap;
use std::fmt;

use serde_json::{Value, json};

use super::args::ClusterKind;

/// The measured values, in the order of the table.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Metric {
    StormP50,
    StormP99,
    StormLast,
    StormBytes,
    StormProcessor,
    IdleRss,
    IdlePss,
    IdleProcessor,
    IdleBytes,
    IdlePackets,
    IdleSuspicions,
    KillFirst,
    KillLast,
    EventLast,
    LeaveLast,
    FalseDeaths,
    Load,
}

/// Limits for the median and the maximum.
#[derive(Clone, Copy, Debug)]
struct Limits {
    median: Option<f64>,
    max: Option<f64>,
}

#[derive(Clone, Copy, Debug)]
struct Goal {
    required: Limits,
    desired: Limits,
}

#[derive(Clone, Copy, Debug)]
struct Summary {
    median: f64,
    min: f64,
    max: f64,
}

#[derive(Debug)]
pub(crate) struct Report {
    nodes: usize,
    rounds: u16,
    /// The values of all rounds, sorted.
    values: BTreeMap<Metric, BTreeMap<ClusterKind, Vec<f64>>>,
    /// Clusters whose programs are not installed.
    pub(crate) skipped: Vec<&'static str>,
    /// Steps that did not end in time.
    pub(crate) failures: Vec<String>,
}

impl Metric {
    /// Its name in JSON, its description in the table, and its unit.
    fn texts(self) -> (&'static str, &'static str, &'static str) {
        match self {
            Self::StormP50 => (
                "storm_p50",
                "all join at once: half of all pairs know each other",
                "s",
            ),
            Self::StormP99 => ("storm_p99", "all join at once: 99 % of all pairs", "s"),
            Self::StormLast => ("storm_last", "all join at once: the last pair", "s"),
            Self::StormBytes => (
                "storm_kilobytes",
                "all join at once: received per node",
                "kB",
            ),
            Self::StormProcessor => (
                "storm_processor",
                "all join at once: processor time per node",
                "ms",
            ),
            Self::IdleRss => ("idle_rss", "idle: resident memory", "MiB"),
            Self::IdlePss => ("idle_pss", "idle: memory, shared pages divided", "MiB"),
            Self::IdleProcessor => ("idle_processor", "idle: share of a core", "%"),
            Self::IdleBytes => ("idle_bytes", "idle: received per node, with headers", "B/s"),
            Self::IdlePackets => ("idle_packets", "idle: received per node", "packets/s"),
            Self::IdleSuspicions => (
                "idle_suspicions",
                "idle: false suspicions at all observers",
                "",
            ),
            Self::KillFirst => ("kill_first", "killed: the first observer knows", "s"),
            Self::KillLast => ("kill_last", "killed: the last observer knows", "s"),
            Self::EventLast => ("event_last", "user event: the last agent receives it", "s"),
            Self::LeaveLast => ("leave_last", "leave: the last observer knows", "s"),
            Self::FalseDeaths => ("false_deaths", "false deaths at all observers", ""),
            Self::Load => ("load", "load average of the host", ""),
        }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "most metrics have no goal")]
    fn goal(self) -> Option<Goal> {
        let (required, desired) = match self {
            Self::StormLast => (Limits::max(3.0), Limits::max(1.5)),
            Self::IdleRss => (Limits::median(6.0), Limits::median(3.0)),
            Self::IdleProcessor => (Limits::median(0.1), Limits::median(0.03)),
            Self::IdleBytes => (Limits::median(250.0), Limits::median(120.0)),
            Self::KillLast => (Limits::both(3.0, 5.0), Limits::both(1.0, 2.0)),
            Self::FalseDeaths => (Limits::max(0.0), Limits::max(0.0)),
            _ => return None,
        };
        Some(Goal { required, desired })
    }

    /// A mixed cluster has only one goal, because most of its results depend on serf, too.
    fn goal_for(self, cluster: ClusterKind) -> Option<Goal> {
        if cluster == ClusterKind::Mixed && self != Self::FalseDeaths {
            return None;
        }
        self.goal()
    }

    /// Whether the goal is reached.
    fn verdict(self, cluster: ClusterKind, summary: Summary) -> Option<&'static str> {
        let goal = self.goal_for(cluster)?;
        if !goal.required.contain(summary) {
            Some("missed")
        } else if goal.desired.contain(summary) {
            Some("aim met")
        } else {
            Some("met")
        }
    }
}

impl Limits {
    fn max(limit: f64) -> Self {
        Self {
            median: None,
            max: Some(limit),
        }
    }

    fn median(limit: f64) -> Self {
        Self {
            median: Some(limit),
            max: None,
        }
    }

    fn both(median: f64, max: f64) -> Self {
        Self {
            median: Some(median),
            max: Some(max),
        }
    }

    fn contain(self, summary: Summary) -> bool {
        self.median.is_none_or(|limit| summary.median <= limit)
            && self.max.is_none_or(|limit| summary.max <= limit)
    }
}

impl Summary {
    /// `values` are sorted.
    fn new(values: &[f64]) -> Self {
        Self {
            median: values.get(values.len() / 2).copied().unwrap_or(f64::NAN),
            min: values.first().copied().unwrap_or(f64::NAN),
            max: values.last().copied().unwrap_or(f64::NAN),
        }
    }
}

impl Report {
    pub(crate) fn new(nodes: usize, rounds: u16) -> Self {
        Self {
            nodes,
            rounds,
            values: BTreeMap::new(),
            skipped: Vec::new(),
            failures: Vec::new(),
        }
    }

    pub(crate) fn add(&mut self, cluster: ClusterKind, metric: Metric, value: f64) {
        let values = self
            .values
            .entry(metric)
            .or_default()
            .entry(cluster)
            .or_default();
        values.push(value);
        values.sort_by(f64::total_cmp);
    }

    pub(crate) fn json(&self) -> Value {
        let mut rows = Vec::new();
        for (metric, clusters) in &self.values {
            let (name, _, unit) = metric.texts();
            for (cluster, values) in clusters {
                let summary = Summary::new(values);
                let verdict = metric.verdict(*cluster, summary);
                let goal = metric.goal_for(*cluster).map(|goal| goal.to_string());
                rows.push(json!({
                    "what": format!("{}/n{}/{name}", cluster.name(), self.nodes),
                    "median": summary.median, "min": summary.min, "max": summary.max,
                    "samples": values.len(), "unit": unit, "goal": goal, "met": verdict }));
            }
        }

        json!({
            "benchmark": "gossip-real", "rounds": self.rounds, "rows": rows, "absent": self.skipped,
            "failures": self.failures })
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{} agents, {} rounds", self.nodes, self.rounds)?;
        writeln!(f, "  {:<10}{:>10}{:>10}{:>10}", "", "median", "min", "max")?;

        for (metric, clusters) in &self.values {
            let (_, description, unit) = metric.texts();
            f.write_str(description)?;
            if !unit.is_empty() {
                write!(f, ", {unit}")?;
            }
            if let Some(goal) = metric.goal() {
                write!(f, "   [{goal}]")?;
            }
            writeln!(f)?;

            for (cluster, values) in clusters {
                let summary = Summary::new(values);
                let Summary { median, min, max } = summary;
                let digits = if median.abs() < 10.0 { 3 } else { 1 };
                let verdict = metric.verdict(*cluster, summary).unwrap_or_default();
                let name = cluster.name();
                let row = format!(
                    "  {name:<10}{median:>10.digits$}{min:>10.digits$}{max:>10.digits$}   {verdict}"
                );
                writeln!(f, "{}", row.trim_end())?;
            }
        }

        for name in &self.skipped {
            writeln!(f, "left out: {name}")?;
        }
        for failure in &self.failures {
            writeln!(f, "failed: {failure}")?;
        }
        Ok(())
    }
}

impl fmt::Display for Goal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "must: {}; aim: {}", self.required, self.desired)
    }
}

impl fmt::Display for Limits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.median, self.max) {
            (Some(median), Some(max)) => write!(f, "median ≤ {median}, max ≤ {max}"),
            (Some(median), None) => write!(f, "median ≤ {median}"),
            (None, Some(max)) => write!(f, "max ≤ {max}"),
            (None, None) => Ok(()),
        }
    }
}
