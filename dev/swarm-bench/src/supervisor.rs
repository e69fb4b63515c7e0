//! The supervisor of `swarm-bench dataplane`: it builds the testbeds and runs the rounds.

use std::path::Path;
use std::process::ExitCode;

use overlay_linux::mount;
use swarm_client::out;
use swarm_client::system_error::Context as _;
use swarm_demo::sandbox;

use crate::error::BenchError;
use crate::layout::Layout;
use crate::measure::{TestRunner, wait_until_connected};
use crate::plan::Plan;
use crate::process::exit_when_stdin_is_closed;
use crate::report::{OmissionKind, Report};
use crate::testbed::{Testbed, TestbedConfig};

/// One run of the benchmark, in its own PID namespace. It ends when standard input is closed.
#[derive(Debug)]
pub(crate) struct DataplaneRun<'a> {
    pub(crate) plan: Plan,
    /// Directory for the files of the testbeds.
    pub(crate) dir: &'a Path,
}

/// A layout whose testbed is ready for tests.
struct ReadyLayout {
    layout: &'static Layout,
    testbed: Testbed,
}

impl DataplaneRun<'_> {
    /// Runs the benchmark. The exit code says whether all layouts worked whose programs are
    /// installed.
    ///
    /// # Errors
    ///
    /// The namespaces cannot be prepared.
    pub(crate) fn run(self, json: bool) -> Result<ExitCode, BenchError> {
        prepare_namespaces()?;
        exit_when_stdin_is_closed(self.dir.to_owned());

        let mut report = Report::new(self.plan.rounds, self.plan.seconds);
        let layouts = self.build_testbeds(&mut report)?;
        let runner = TestRunner::new(self.plan.seconds).context("choose a CPU")?;
        self.run_rounds(&runner, layouts, &mut report);

        out::line(if json {
            report.json().to_string()
        } else {
            report.text()
        });
        Ok(if report.has_failures() {
            ExitCode::FAILURE
        } else {
            ExitCode::SUCCESS
        })
    }

    /// Builds the testbeds of all layouts. The report names those that failed.
    fn build_testbeds(&self, report: &mut Report) -> Result<Vec<ReadyLayout>, BenchError> {
        let mut ready = Vec::new();
        for layout in self.plan.layouts()? {
            out::stderr_line(format_args!("starting {}", layout.name));
            let config = TestbedConfig {
                dir: self.dir.join(layout.name),
                underlay: self.plan.underlay,
                runtimes: self.plan.runtimes.clone(),
                other: self.plan.other.clone(),
            };
            let testbed = layout.build(&config).and_then(|mut testbed| {
                wait_until_connected(&testbed)?;
                testbed.check_processes().map(|()| testbed)
            });
            match testbed {
                Ok(testbed) => ready.push(ReadyLayout { layout, testbed }),
                Err(error) => self.omit(layout, &error, report),
            }
        }
        Ok(ready)
    }

    fn run_rounds(&self, runner: &TestRunner, mut layouts: Vec<ReadyLayout>, report: &mut Report) {
        let rounds = self.plan.rounds;
        for round in 1..=rounds {
            if round % 10 == 1 {
                out::stderr_line(format_args!("round {round} of {rounds}"));
            }

            // Results that are divided by each other are measured as close together as possible.
            for test in self.plan.tests() {
                layouts.retain_mut(|ReadyLayout { layout, testbed }| {
                    if !test.applies_to(testbed) {
                        return true;
                    }

                    let result = testbed
                        .check_processes()
                        .and_then(|()| runner.run(test, testbed));
                    match &result {
                        Ok(value) => report.add_sample(layout.name, test, round, *value),
                        Err(error) => self.omit(layout, error, report),
                    }
                    result.is_ok()
                });
            }

            // No layout always inherits the deferred work of the same neighbour.
            layouts.reverse();
        }
    }

    /// Removes a layout from the report and prints the reason.
    fn omit(&self, layout: &'static Layout, error: &BenchError, report: &mut Report) {
        if let BenchError::Absent { remedy, .. } = error {
            out::stderr_line(format_args!("absent: {} ({remedy})", layout.name));
            return report.omit(OmissionKind::Absent, layout.name, remedy.clone());
        }
        let log =
            std::fs::read_to_string(self.dir.join(layout.name).join("log")).unwrap_or_default();
        let tail: Vec<_> = log.lines().rev().take(LOG_TAIL_LINES).collect();
        out::stderr_line(format_args!("failed: {}: {error}", layout.name));
        for line in tail.iter().rev() {
            out::stderr_line(format_args!("  {line}"));
        }
        report.omit(OmissionKind::Failed, layout.name, error.to_string());
    }
}

/// Must be called before there are threads.
fn prepare_namespaces() -> Result<(), BenchError> {
    sandbox::enter()?;
    // Third-party programs create their control sockets there.
    mount::tmpfs(Path::new("/run"), RUN_SIZE).context("mount /run")?;
    Ok(())
}

/// Size of the file system at `/run`, in bytes.
const RUN_SIZE: u64 = 4 << 20;
/// Number of log lines that are printed if a layout fails.
const LOG_TAIL_LINES: usize = 8;
