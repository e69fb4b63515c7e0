//! The common parts of the benchmarks that start whole swarms.

use std::path::Path;

use serde_json::{Value, json};
use swarm_client::system_error::Context as _;
use swarm_client::table::Table;
use swarm_demo::sandbox;

use crate::daemon::other_executable;
use crate::error::BenchError;
use crate::process::exit_when_stdin_is_closed;
use crate::rows::{Row, build_kind, cpu_cores, format_number, goal_table, kernel_release};

/// The results of a benchmark.
pub(crate) struct SwarmReport {
    pub(crate) benchmark: &'static str,
    /// Name and value of everything that can be chosen on the command line.
    pub(crate) parameters: Vec<(&'static str, Value)>,
    pub(crate) rows: Vec<Row>,
}

/// Runs a benchmark in namespaces of its own. `dir` is removed when standard input is closed, and
/// the process ends.
///
/// # Errors
///
/// Those of the benchmark; the namespaces cannot be prepared.
pub(crate) fn run_with_swarms<T>(
    dir: &Path,
    benchmark: impl Future<Output = Result<T, BenchError>>,
) -> Result<T, BenchError> {
    sandbox::enter()?;
    exit_when_stdin_is_closed(dir.to_owned());
    // Blocking calls of this thread must not stop requests to the daemons.
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build();
    runtime
        .context("start the asynchronous runtime")?
        .block_on(benchmark)
}

impl SwarmReport {
    /// The report as one JSON object or as text.
    pub(crate) fn render(mut self, as_json: bool) -> String {
        if let Some(path) = other_executable() {
            self.parameters
                .push(("swarm_bin", path.display().to_string().into()));
        }

        if as_json {
            self.json().to_string()
        } else {
            self.text()
        }
    }

    fn json(&self) -> Value {
        let mut report = json!({
            "benchmark": self.benchmark,
            "build": build_kind(),
            "cores": cpu_cores(),
            "kernel": kernel_release(),
            "rows": self.rows.iter().map(Row::json).collect::<Vec<_>>(),
        });
        if let Some(fields) = report.as_object_mut() {
            fields.extend(
                self.parameters
                    .iter()
                    .map(|(name, value)| ((*name).to_owned(), value.clone())),
            );
        }
        report
    }

    fn text(&self) -> String {
        let mut table = Table::new(["MEASUREMENT", "MEDIAN", "MIN TO MAX", "UNIT"]);
        for Row {
            name,
            summary,
            unit,
        } in &self.rows
        {
            let range = format!(
                "{} to {}",
                format_number(summary.min),
                format_number(summary.max)
            );
            table.row([
                name.clone(),
                format_number(summary.median),
                range,
                (*unit).to_owned(),
            ]);
        }
        let parameters = self
            .parameters
            .iter()
            .map(|(name, value)| format!("{name}: {value}; "));
        let parameters: String = parameters.collect();
        let cores = cpu_cores();
        let kernel = kernel_release();
        let rows = table.render();
        let goals = goal_table(self.rows.iter().cloned());
        format!(
            "\n{parameters}{} build, {cores} cores, Linux {kernel}\n\n{rows}\n\n{goals}",
            build_kind()
        )
    }
}
