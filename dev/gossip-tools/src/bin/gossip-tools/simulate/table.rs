//! The metrics of several runs, as a table and as JSON.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use gossip_tools::sim::scenario::Outcome;

/// Metrics in the order of their first appearance.
#[derive(Debug)]
pub(crate) struct Table {
    title: String,
    runs: u64,
    names: Vec<&'static str>,
    rows: BTreeMap<&'static str, Row>,
}

#[derive(Debug)]
struct Row {
    unit: &'static str,
    /// Sorted values of all runs.
    values: Vec<f64>,
}

impl Row {
    fn value(&self, index: usize) -> f64 {
        self.values.get(index).copied().unwrap_or(f64::NAN)
    }

    fn median(&self) -> f64 {
        self.value(self.values.len() / 2)
    }

    fn min(&self) -> f64 {
        self.value(0)
    }

    fn max(&self) -> f64 {
        self.value(self.values.len() - 1)
    }
}

impl Table {
    pub(crate) fn new(title: String, runs: u64) -> Self {
        Self {
            title,
            runs,
            names: Vec::new(),
            rows: BTreeMap::new(),
        }
    }

    pub(crate) fn add(&mut self, outcome: &Outcome, wall_time: Duration) {
        for metric in &outcome.metrics {
            self.add_value(metric.name, metric.unit, metric.value);
        }
        self.add_value("wall_time", "s", wall_time.as_secs_f64());
    }

    fn add_value(&mut self, name: &'static str, unit: &'static str, value: f64) {
        if !self.rows.contains_key(name) {
            self.names.push(name);
        }
        let row = self.rows.entry(name).or_insert_with(|| Row {
            unit,
            values: Vec::new(),
        });
        row.values.push(value);
        row.values.sort_by(f64::total_cmp);
    }

    fn rows(&self) -> impl Iterator<Item = (&'static str, &Row)> {
        self.names
            .iter()
            .filter_map(|name| Some((*name, self.rows.get(name)?)))
    }

    pub(crate) fn json(&self) -> serde_json::Value {
        let rows: Vec<_> = self
            .rows()
            .map(|(name, row)| {
                let name = format!("{}/{name}", self.title);
                serde_json::json!({
                    "what": name, "median": row.median(), "min": row.min(), "max": row.max(), "unit": row.unit
                })
            })
            .collect();
        serde_json::json!({"benchmark": "gossip-sim", "rounds": self.runs, "rows": rows})
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{} ({} runs)", self.title, self.runs)?;
        writeln!(f, "  {:<28}{:>12}{:>12}{:>12}", "", "median", "min", "max")?;
        for (name, row) in self.rows() {
            let median = row.median();
            let min = row.min();
            let max = row.max();
            writeln!(
                f,
                "  {name:<28}{median:>12.3}{min:>12.3}{max:>12.3}  {}",
                row.unit
            )?;
        }
        Ok(())
    }
}
