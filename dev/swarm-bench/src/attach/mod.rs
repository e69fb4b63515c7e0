//! `swarm-bench attach`: an embedded node and our CNI plugin, beside the reference plugins.
//!
//! ```text
//!   a whole job, through the library, the reference plugins or `ip` (jobs, sides)
//!
//!   ADD, DEL ─▶ overlay ─▶ daemon of a worker ─▶ manager        ┐ called as a runtime calls them,
//!   ADD, DEL ─▶ bridge ──▶ host-local, iptables                 ┘ on a host each (testbed, plugin)
//!
//!   a container on the manager resolves the name of a new container, and connects to it (names)
//! ```

mod jobs;
mod names;
mod plugin;
mod sides;
mod testbed;

use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use swarm_client::out;
use swarm_client::system_error::Context as _;

use self::plugin::{Container, Operation, Plugin};
use self::testbed::{Testbed, find_reference_plugins};
use crate::daemon::other_executable;
use crate::error::BenchError;
use crate::rows::{RATIO, Row, Summary};
use crate::swarms::{SwarmReport, run_with_swarms};

/// Measures what a job's network costs in an embedded node, and how fast the CNI plugin is; needs root
///
/// A job creates an encrypted network, attaches a workload, connects to a server, detaches and removes
/// the network. Another host does the same with the CNI plugins `bridge` and `host-local`, and with `ip`.
/// The hosts are network namespaces of this computer. Needs nft and iptables.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
Rows of jobs:
  job/SHAPE/cpu            CPU time of the nodes for one job
  job/SHAPE/first_packet   from the start of the job until it is connected
  …/vs_bridge, …/vs_ip     divided by the result of the reference plugins, or of ip, in the same round
  …/vs_alone               divided by that of a node without other workloads

Rows of the shape plugin:
  add/…, del/…        time of a call of the plugin, with the start of its process
  …/first             the only container of the host, which also creates and removes the network there
  …/alone             one call at a time, beside one other container
  …/at_once           --at-once calls at the same time
  …/present           one call at a time, beside --present containers
  …/bridge            the same with the reference plugins
  …/vs_bridge         divided by their time in the same round
  attach/by_name      from the start of ADD until a container on another node has resolved the name and connected
  attach/memory       memory of the worker's daemon that each of the --present containers has added

Examples:
  swarm-bench attach                                  takes about 15 minutes
  swarm-bench attach --only alone,burst --cni-plugins /opt/cni/bin --json
  swarm-bench attach --rounds 1 --calls 2 --at-once 5 --present 10")]
pub(crate) struct AttachArgs {
    /// Measures only these shapes
    #[arg(long, value_enum, value_delimiter = ',', value_name = "SHAPE,…")]
    only: Vec<Shape>,
    /// Number of rounds
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// Number of single jobs or calls of each kind in a round; the round's result is their median
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..=1000))]
    calls: u16,
    /// Number of jobs or calls at the same time; 0 omits this measurement
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u16).range(0..=500))]
    at_once: u16,
    /// Number of other workloads on a busy host; 0 omits this measurement
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u16).range(0..=1000))]
    present: u16,
    /// Number of other networks in the shape `networks`
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=1000))]
    networks: u16,
    /// Number of other workloads in the shape `full`
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u16).range(1..=1000))]
    full: u16,
    /// Directory with `bridge` and `host-local` [default: /opt/cni/bin, /usr/lib/cni,
    /// /usr/libexec/cni, or that of dev/scripts/runtimes]
    #[arg(long, value_name = "DIR")]
    cni_plugins: Option<PathBuf>,
}

/// A situation that is measured.
#[derive(Clone, Copy, Debug, Eq, PartialEq, clap::ValueEnum)]
enum Shape {
    /// One job at a time on an empty host
    Alone,
    /// --at-once jobs at the same time
    Burst,
    /// Beside --present workloads in one network
    Workloads,
    /// Beside --networks networks with a workload each
    Networks,
    /// Beside --full workloads in one network
    Full,
    /// Our jobs are VMs behind TAP devices
    Tap,
    /// Our jobs run on a worker
    Worker,
    /// ADD and DEL of our CNI plugin, through a daemon
    Plugin,
}

/// The results of all rounds, in the order of their first measurement.
#[derive(Default)]
struct Results {
    series: Vec<Series>,
}

struct Series {
    name: String,
    unit: &'static str,
    values: Vec<f64>,
}

/// The times of one plugin's calls in one round, in milliseconds.
#[derive(Default)]
struct Times {
    add: Vec<f64>,
    del: Vec<f64>,
}

impl Shape {
    fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

impl AttachArgs {
    /// Runs the benchmark and prints the report.
    ///
    /// # Errors
    ///
    /// The reference plugins are absent, the swarm did not start, or a call failed.
    pub(crate) fn run(self, dir: &Path, json: bool) -> Result<(), BenchError> {
        let reference = find_reference_plugins(self.cni_plugins.as_deref())?;
        let shapes = self.shapes()?;
        let results = run_with_swarms(dir, self.measure(&shapes, dir, &reference))?;

        let parameters = vec![
            ("rounds", self.rounds.into()),
            ("calls", self.calls.into()),
            ("at_once", self.at_once.into()),
            ("present", self.present.into()),
            ("networks", self.networks.into()),
            ("full", self.full.into()),
            ("cni_plugins", reference.display().to_string().into()),
        ];
        let report = SwarmReport {
            benchmark: "attach",
            parameters,
            rows: results.into_rows(),
        };
        out::line(report.render(json));
        Ok(())
    }

    fn shapes(&self) -> Result<Vec<Shape>, BenchError> {
        // Jobs go through the library that is linked into this program.
        if other_executable().is_some() {
            if self.only.iter().any(|shape| *shape != Shape::Plugin) {
                return Err(BenchError::NoDaemon);
            }
            return Ok(vec![Shape::Plugin]);
        }

        let mut shapes = <Shape as clap::ValueEnum>::value_variants().to_vec();
        shapes.retain(|shape| {
            let is_empty = (*shape == Shape::Burst && self.at_once == 0)
                || (*shape == Shape::Workloads && self.present == 0);
            !is_empty && (self.only.is_empty() || self.only.contains(shape))
        });
        Ok(shapes)
    }

    async fn measure(
        &self,
        shapes: &[Shape],
        dir: &Path,
        reference: &Path,
    ) -> Result<Results, BenchError> {
        // This process holds every workload's namespace, and an embedded node does not raise the limit itself.
        let raised = getrlimit(Resource::RLIMIT_NOFILE)
            .and_then(|(_, hard)| setrlimit(Resource::RLIMIT_NOFILE, hard, hard));
        raised
            .map_err(std::io::Error::from)
            .context("raise the limit on open files")?;

        let mut results = Results::default();
        for &shape in shapes {
            if shape == Shape::Plugin {
                self.measure_plugin(dir, reference, &mut results).await?;
            } else {
                jobs::measure(self, shape, dir, reference, &mut results).await?;
            }
        }
        Ok(results)
    }

    async fn measure_plugin(
        &self,
        dir: &Path,
        reference: &Path,
        results: &mut Results,
    ) -> Result<(), BenchError> {
        let testbed = Testbed::start(&dir.join("empty"), reference).await?;
        for round in 1..=self.rounds {
            out::stderr_line(format_args!("empty hosts: round {round}"));
            self.measure_empty_hosts(&testbed, round, results)?;
        }
        drop(testbed);

        if self.present > 0 {
            for round in 1..=self.rounds {
                out::stderr_line(format_args!("full hosts: round {round}"));

                // A daemon that has had containers before would reuse their memory.
                let testbed =
                    Testbed::start(&dir.join(format!("present{round}")), reference).await?;
                self.measure_full_hosts(&testbed, results)?;
            }
        }

        Ok(())
    }

    fn measure_empty_hosts(
        &self,
        testbed: &Testbed,
        round: u32,
        results: &mut Results,
    ) -> Result<(), BenchError> {
        self.measure_single_calls(testbed, "first", results)?;

        let ours = testbed.add_container(&testbed.overlay)?;
        let theirs = testbed.add_container(&testbed.bridge)?;
        self.measure_single_calls(testbed, "alone", results)?;

        let times = names::measure(testbed, self.calls)?;
        results.record("attach/by_name", "ms", median(times));

        if self.at_once > 0 {
            let overlay;
            let bridge;
            if round.is_multiple_of(2) {
                overlay = self.concurrent_calls(testbed, &testbed.overlay)?;
                bridge = self.concurrent_calls(testbed, &testbed.bridge)?;
            } else {
                bridge = self.concurrent_calls(testbed, &testbed.bridge)?;
                overlay = self.concurrent_calls(testbed, &testbed.overlay)?;
            }
            results.compare("at_once", overlay, bridge);
        }

        testbed.overlay.call(Operation::Del, &ours)?;
        testbed.bridge.call(Operation::Del, &theirs)?;
        Ok(())
    }

    fn measure_full_hosts(
        &self,
        testbed: &Testbed,
        results: &mut Results,
    ) -> Result<(), BenchError> {
        // The first container also pays for the network, and for code that is loaded.
        let mut containers = vec![testbed.add_container(&testbed.overlay)?];
        let memory_before = testbed.worker.memory();
        for _ in 0..self.present {
            containers.push(testbed.add_container(&testbed.overlay)?);
        }
        let added = testbed.worker.memory() - memory_before;
        let per_container = added / 1000.0 / f64::from(self.present);
        results.record("attach/memory", "KB", per_container);

        for _ in 0..=self.present {
            containers.push(testbed.add_container(&testbed.bridge)?);
        }
        self.measure_single_calls(testbed, "present", results)
    }

    /// Adds and deletes one container at a time, with both plugins in turn.
    fn measure_single_calls(
        &self,
        testbed: &Testbed,
        situation: &str,
        results: &mut Results,
    ) -> Result<(), BenchError> {
        let mut overlay = Times::default();
        let mut bridge = Times::default();
        for _ in 0..self.calls {
            for (plugin, times) in [
                (&testbed.overlay, &mut overlay),
                (&testbed.bridge, &mut bridge),
            ] {
                let container = testbed.create_container()?;
                thread::sleep(PAUSE);
                times.add.push(plugin.time(Operation::Add, &container)?);
                thread::sleep(PAUSE);
                times.del.push(plugin.time(Operation::Del, &container)?);
            }
        }

        results.compare(situation, overlay, bridge);
        Ok(())
    }

    /// Adds many containers at the same time, and then deletes them at the same time.
    fn concurrent_calls(&self, testbed: &Testbed, plugin: &Plugin) -> Result<Times, BenchError> {
        let containers: Vec<Container> = (0..self.at_once)
            .map(|_| testbed.create_container())
            .collect::<Result<_, _>>()?;

        thread::sleep(LONG_PAUSE);
        let add = plugin.time_all(Operation::Add, &containers)?;
        thread::sleep(LONG_PAUSE);
        let del = plugin.time_all(Operation::Del, &containers)?;
        Ok(Times { add, del })
    }
}

impl Results {
    /// Records the medians of both plugins, and their ratios.
    fn compare(&mut self, situation: &str, overlay: Times, bridge: Times) {
        for (operation, ours, theirs) in [
            ("add", median(overlay.add), median(bridge.add)),
            ("del", median(overlay.del), median(bridge.del)),
        ] {
            let name = format!("{operation}/{situation}");
            self.record(&name, "ms", ours);
            self.record(&format!("{name}/bridge"), "ms", theirs);
            self.record(&format!("{name}/vs_bridge"), RATIO, ours / theirs);
        }
    }

    fn record(&mut self, name: &str, unit: &'static str, value: f64) {
        match self.series.iter_mut().find(|series| series.name == name) {
            Some(series) => series.values.push(value),
            None => self.series.push(Series {
                name: name.to_owned(),
                unit,
                values: vec![value],
            }),
        }
    }

    fn into_rows(self) -> Vec<Row> {
        self.series
            .into_iter()
            .filter_map(|series| Row::new(series.name, series.values, series.unit))
            .collect()
    }
}

fn median(values: Vec<f64>) -> f64 {
    Summary::new(values).map_or(f64::NAN, |summary| summary.median)
}

/// Time before a call in which daemons and the kernel finish the work of the previous one.
const PAUSE: Duration = Duration::from_millis(100);
/// The same after many calls.
const LONG_PAUSE: Duration = Duration::from_secs(1);
