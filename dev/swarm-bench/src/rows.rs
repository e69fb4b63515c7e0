//! Rows of a report: the summary of several rounds under a stable name, compared with its goal.

use serde_json::{Value, json};
use swarm_client::table::Table;

use crate::goals::{Goal, GoalResult};

/// A measured quantity.
#[derive(Clone, Debug)]
pub(crate) struct Row {
    pub(crate) name: String,
    pub(crate) summary: Summary,
    pub(crate) unit: &'static str,
}

/// Median, quartiles, minimum and maximum of some values.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Summary {
    pub(crate) median: f64,
    pub(crate) quartiles: [f64; 2],
    pub(crate) min: f64,
    pub(crate) max: f64,
}

/// The unit of quotients.
pub(crate) const RATIO: &str = "ratio";

impl Row {
    /// `None` if there are no values.
    pub(crate) fn new(
        name: impl Into<String>,
        values: Vec<f64>,
        unit: &'static str,
    ) -> Option<Self> {
        Some(Self {
            name: name.into(),
            summary: Summary::new(values)?,
            unit,
        })
    }

    /// The row as an object, with its goal if it has one.
    pub(crate) fn json(&self) -> Value {
        let Summary {
            median,
            quartiles,
            min,
            max,
        } = self.summary;
        let mut value = json!({
            "what": self.name,
            "median": rounded(median),
            "quartiles": quartiles.map(rounded),
            "min": rounded(min),
            "max": rounded(max),
            "unit": self.unit,
        });
        if let (Some(goal), Some(fields)) = (Goal::for_row(&self.name), value.as_object_mut()) {
            fields.insert("must".to_owned(), goal.must.into());
            fields.insert("aim".to_owned(), goal.aim.into());
            fields.insert(
                "met".to_owned(),
                (goal.evaluate(median) != GoalResult::Missed).into(),
            );
        }
        value
    }
}

impl Summary {
    /// `None` if there are no values.
    pub(crate) fn new(mut values: Vec<f64>) -> Option<Self> {
        values.sort_by(f64::total_cmp);
        let min = *values.first()?;
        let max = *values.last()?;
        let upper = *values.get(values.len() / 2)?;
        let lower = *values.get((values.len() - 1) / 2)?;
        let quarter = values.len() / 4;
        Some(Self {
            median: f64::midpoint(lower, upper),
            quartiles: [*values.get(quarter)?, *values.iter().nth_back(quarter)?],
            min,
            max,
        })
    }
}

/// Takes our result and Docker's for each round. A round in which Docker has consumed nothing has no ratio.
pub(crate) fn side_by_side(name: &str, unit: &'static str, pairs: Vec<(f64, f64)>) -> Vec<Row> {
    let ratios = pairs
        .iter()
        .map(|(ours, dockers)| ours / dockers)
        .filter(|ratio| ratio.is_finite())
        .collect();
    let (ours, dockers) = pairs.into_iter().unzip();

    let mut rows = Vec::from_iter(Row::new(name, ours, unit));
    rows.extend(Row::new(format!("{name}/docker"), dockers, unit));
    rows.extend(Row::new(format!("{name}/vs_docker"), ratios, RATIO));
    rows
}

/// A table of the rows that have a goal.
pub(crate) fn goal_table(rows: impl Iterator<Item = Row>) -> String {
    let rows: Vec<Row> = rows.collect();
    let mut table = Table::new(["GOAL", "MEDIAN", "MIN TO MAX", "MUST", "AIM", ""]);
    for goal in Goal::ALL {
        let Some(Row {
            name,
            summary,
            unit,
        }) = rows.iter().find(|row| row.name == goal.row)
        else {
            continue;
        };
        let sign = if goal.is_minimum() { ">=" } else { "<=" };
        let unit = if *unit == RATIO {
            String::new()
        } else {
            format!(" {unit}")
        };
        table.row([
            name.clone(),
            format!("{}{unit}", format_number(summary.median)),
            format!(
                "{} to {}",
                format_number(summary.min),
                format_number(summary.max)
            ),
            format!("{sign} {}", goal.must),
            format!("{sign} {}", goal.aim),
            goal.evaluate(summary.median).symbol().to_owned(),
        ]);
    }
    table.render()
}

pub(crate) fn cpu_cores() -> usize {
    std::thread::available_parallelism().map_or(0, usize::from)
}

/// How this program was compiled. Only `optimised`, as with `--release`, gives comparable results.
pub(crate) fn build_kind() -> &'static str {
    if cfg!(debug_assertions) {
        "debug"
    } else {
        "optimised"
    }
}

pub(crate) fn kernel_release() -> String {
    std::fs::read_to_string("/proc/sys/kernel/osrelease")
        .unwrap_or_default()
        .trim()
        .to_owned()
}

/// Formats a number with three significant digits.
pub(crate) fn format_number(value: f64) -> String {
    match value.abs() {
        size if size >= 99.95 => format!("{value:.0}"),
        size if size >= 9.995 => format!("{value:.1}"),
        _ => format!("{value:.2}"),
    }
}

/// Rounds to four decimal places.
fn rounded(value: f64) -> f64 {
    (value * 1e4).round() / 1e4
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_three_significant_digits() {
        for (value, text) in [
            (0.123, "0.12"),
            (9.999, "10.0"),
            (21.84, "21.8"),
            (99.97, "100"),
            (1234.5, "1234"),
        ] {
            assert_eq!(format_number(value), text);
        }
    }

    #[test]
    fn the_median_of_an_even_number_of_values_is_their_midpoint() {
        let summary = Summary {
            median: 2.5,
            quartiles: [2.0, 3.0],
            min: 1.0,
            max: 4.0,
        };
        assert_eq!(Summary::new(vec![4.0, 1.0, 2.0, 3.0]), Some(summary));
        assert_eq!(Summary::new(Vec::new()), None);
    }
}
