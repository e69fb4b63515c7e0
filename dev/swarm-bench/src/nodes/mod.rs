//! `swarm-bench nodes`: how the costs of real daemons grow with the swarm.

mod busy_host;
pub(crate) mod services;

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use overlay_lab::Lab;
use swarm_client::{clock, out};
use swarm_demo::{DemoError, wait_until};
use tokio::time::sleep;

use self::services::{create_network, run_service, wait_for_tasks};
use crate::error::BenchError;
use crate::json::{items, text};
use crate::managers::host::{ManagerHost, START_TIMEOUT};
use crate::rows::{RATIO, Row};
use crate::swarms::{SwarmReport, run_with_swarms};

/// Measures joins, idle load and the start of tasks in a swarm of many real daemons; needs root
///
/// One manager and its workers run in network namespaces and share this computer's CPU cores. So the
/// times show the total work, not the latency that real machines would have.
#[derive(Clone, Copy, Debug, clap::Args)]
#[command(after_help = "\
Rows:
  join/all                    until the last worker has joined; they join one at a time
  join/cpu/quarter, …/full    CPU time of all daemons per join, when the swarm has a quarter of its size, and all of it
  idle/small/…, idle/large/…  CPU and traffic of each of the first workers, among a tenth of the nodes and among all
  tasks/running               from `service create` until all tasks run, with a published port
  nodes/declared_down         how often the leader has declared a healthy node down
  restart/all                 from `kill -9` of all daemons until each has a session again (--faults)
  partition/all               from the end of a partition that cut off the manager, until all is well (--faults)
  service/cpu/…               CPU time of one daemon for a service that comes and goes, without and with --flows

Examples:
  swarm-bench nodes
  swarm-bench nodes --at-once --faults --flows 0
  swarm-bench nodes --nodes 200 --tasks 0 --idle 60 --flows 0
  swarm-bench nodes --nodes 40 --swarm-bin ./older-swarm-bin")]
pub(crate) struct NodesArgs {
    /// Number of nodes
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u8).range(4..=250))]
    nodes: u8,

    /// Seconds for which an idle swarm is observed, after as many to settle
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..))]
    idle: u16,

    /// Tasks to start per node; with 0, the swarm only forms and idles
    #[arg(long, default_value_t = 2)]
    tasks: u8,

    /// Lets all workers join at the same time
    #[arg(long)]
    at_once: bool,

    /// Also restarts all daemons at once, and cuts the manager off from all workers
    #[arg(long)]
    faults: bool,

    /// Thousands of conntrack entries on the busy host; 0 skips that measurement
    #[arg(long, default_value_t = 150, value_parser = clap::value_parser!(u16).range(..=1000))]
    flows: u16,
}

impl NodesArgs {
    /// Runs the benchmark and prints the report.
    ///
    /// # Errors
    ///
    /// A daemon did not start or join, or the tasks did not run.
    pub(crate) fn run(self, dir: &Path, json: bool) -> Result<(), BenchError> {
        let report = SwarmReport {
            benchmark: "nodes",
            parameters: vec![("nodes", self.nodes.into()), ("idle", self.idle.into())],
            rows: run_with_swarms(dir, self.measure(dir))?,
        };
        out::line(report.render(json));
        Ok(())
    }

    async fn measure(self, dir: &Path) -> Result<Vec<Row>, BenchError> {
        let mut lab = Lab::new().map_err(DemoError::from)?;
        let mut swarm = self.start_daemons(&mut lab, dir).await?;

        let mut rows = if self.at_once {
            swarm.join_at_once().await?
        } else {
            self.join_in_turn(&mut swarm).await?
        };
        swarm.wait_until_ready().await?;
        if self.tasks > 0 {
            rows.push(swarm.start_tasks().await?);
        }
        if self.faults {
            rows.push(swarm.restart_all().await?);
        }

        // From here on, the leader is right to declare nodes down.
        let down = count_in_log(&swarm.manager, "node is down");
        rows.push(Row::new("nodes/declared_down", vec![down as f64], "nodes"));
        if self.faults {
            rows.push(swarm.cut_off_manager(&mut lab).await?);
        }

        drop(swarm);
        if self.flows > 0 {
            let node = ManagerHost::start(&mut lab, dir, self.nodes + 1).await?;
            rows.extend(busy_host::measure(&node, self.flows).await?);
        }
        Ok(rows.into_iter().flatten().collect())
    }

    async fn start_daemons(self, lab: &mut Lab, dir: &Path) -> Result<Swarm, BenchError> {
        let manager = ManagerHost::start(lab, dir, 1).await?;
        manager.init_swarm().await?;

        let mut workers = Vec::new();
        for number in 2..=self.nodes {
            workers.push(ManagerHost::start(lab, dir, number).await?);
        }
        Ok(Swarm {
            manager,
            waiting: workers,
            workers: Vec::new(),
            join_time: Duration::ZERO,
            replicas: usize::from(self.tasks) * usize::from(self.nodes),
        })
    }

    async fn join_in_turn(self, swarm: &mut Swarm) -> Result<Vec<Option<Row>>, BenchError> {
        // Each cost per join is the average of the last tenth before that size.
        let size = usize::from(self.nodes);
        let tenth = (size / 10).max(2);
        let quarter = (size / 4).max(tenth + 1);
        let idle_time = Duration::from_secs(self.idle.into());

        swarm.grow_to(tenth).await?;
        let small = swarm.measure_idle(idle_time).await;
        swarm.grow_to(quarter - tenth).await?;
        let early = swarm.grow_to(quarter).await?;
        swarm.grow_to(size - tenth).await?;
        let late = swarm.grow_to(size).await?;
        let large = swarm.measure_idle(idle_time).await;

        let traffic = large.traffic.iter().zip(&small.traffic);
        let traffic = traffic.map(|(large, small)| large / small).collect();
        Ok(vec![
            Row::new("join/all", vec![swarm.join_time.as_secs_f64()], "s"),
            Row::new("join/cpu/quarter", vec![early * 1e3], "ms"),
            Row::new("join/cpu/full", vec![late * 1e3], "ms"),
            Row::new("join/cpu/vs_quarter", vec![late / early], RATIO),
            Row::new("idle/small/cpu", small.cpu, "%"),
            Row::new("idle/small/traffic", small.traffic, "kB/s"),
            Row::new("idle/large/cpu", large.cpu, "%"),
            Row::new("idle/large/traffic", large.traffic, "kB/s"),
            Row::new("idle/large/leader_cpu", vec![large.leader_cpu], "%"),
            Row::new("idle/traffic/vs_small", traffic, RATIO),
        ])
    }
}

struct Swarm {
    manager: ManagerHost,
    workers: Vec<ManagerHost>,
    /// Their daemons run, but have not joined.
    waiting: Vec<ManagerHost>,
    join_time: Duration,
    replicas: usize,
}

/// The load of an idle swarm, in percent of a core and in kB/s. The lists have a value per worker.
struct IdleLoad {
    cpu: Vec<f64>,
    traffic: Vec<f64>,
    leader_cpu: f64,
}

impl Swarm {
    /// Lets workers join until the swarm has this size. Returns the CPU seconds per join.
    async fn grow_to(&mut self, size: usize) -> Result<f64, BenchError> {
        let count = size.saturating_sub(self.workers.len() + 1);
        let first = self.waiting.len().saturating_sub(count);
        let joining = self.waiting.split_off(first);

        let used = |swarm: &Self, joining: &[ManagerHost]| {
            swarm
                .workers
                .iter()
                .chain(joining)
                .chain([&swarm.manager])
                .map(ManagerHost::cpu_seconds)
                .sum::<f64>()
        };
        let before = used(self, &joining);

        let start = clock::now();
        for worker in &joining {
            worker.join_swarm_as(&self.manager, "Worker").await?;
        }
        self.join_time += start.elapsed();

        let per_join = (used(self, &joining) - before) / count.max(1) as f64;
        self.workers.extend(joining);
        out::stderr_line(format_args!(
            "{} nodes after {:.1?}",
            self.workers.len() + 1,
            self.join_time
        ));
        Ok(per_join)
    }

    async fn join_at_once(&mut self) -> Result<Vec<Option<Row>>, BenchError> {
        let start = clock::now();
        self.workers.append(&mut self.waiting);
        try_join_all(
            self.workers
                .iter()
                .map(|worker| worker.join_swarm_as(&self.manager, "Worker")),
        )
        .await?;
        self.wait_until_ready().await?;
        Ok(vec![seconds_since("join/at_once", start)])
    }

    /// Starts the tasks, in a network of their own and with a published port.
    async fn start_tasks(&self) -> Result<Option<Row>, BenchError> {
        let api = self.manager.client();
        create_network(&api, "app").await?;

        let start = clock::now();
        run_service(&api, "web", "app", self.replicas, Some(8080)).await?;
        Ok(seconds_since("tasks/running", start))
    }

    async fn restart_all(&mut self) -> Result<Option<Row>, BenchError> {
        let sessions = self.workers.iter().map(count_sessions).collect::<Vec<_>>();
        let start = clock::now();
        self.manager.kill_daemon();
        for worker in &mut self.workers {
            worker.kill_daemon();
        }
        self.manager.start_daemon()?;
        self.workers
            .iter_mut()
            .try_for_each(ManagerHost::start_daemon)?;

        wait_until("all workers are back", START_TIMEOUT * 5, async || {
            sleep(Duration::from_millis(500)).await;
            match self
                .workers
                .iter()
                .zip(&sessions)
                .find(|(worker, before)| count_sessions(worker) == **before)
            {
                Some((worker, _)) => Err(format!("{} has no session", worker.name)),
                None => Ok(()),
            }
        })
        .await?;
        Ok(seconds_since("restart/all", start))
    }

    async fn cut_off_manager(&self, lab: &mut Lab) -> Result<Option<Row>, BenchError> {
        lab.disconnect(&self.manager.name)
            .map_err(DemoError::from)?;
        sleep(PARTITION_TIME).await;
        lab.reconnect(&self.manager.name).map_err(DemoError::from)?;

        let start = clock::now();
        self.wait_until_ready().await?;
        if self.replicas > 0 {
            wait_for_tasks(&self.manager.client(), "web", self.replicas).await?;
        }
        Ok(seconds_since("partition/all", start))
    }

    async fn wait_until_ready(&self) -> Result<(), BenchError> {
        let api = self.manager.client();
        wait_until("all nodes are ready", START_TIMEOUT * 5, async || {
            sleep(Duration::from_millis(500)).await;
            let nodes = api.get("/nodes").await.map_err(|error| error.to_string())?;
            let states = items(&nodes, "")
                .iter()
                .map(|node| text(node, "/Status/State"));
            match states.filter(|state| *state != "ready").count() {
                0 => Ok(()),
                count => Err(format!("{count} are not")),
            }
        })
        .await?;
        Ok(())
    }

    async fn measure_idle(&self, time: Duration) -> IdleLoad {
        sleep(time).await;

        let observed = || self.workers.iter().take(OBSERVED_WORKERS);
        let cpu: Vec<f64> = observed().map(ManagerHost::cpu_seconds).collect();
        let traffic: Vec<f64> = observed().map(ManagerHost::traffic).collect();
        let leader_cpu = self.manager.cpu_seconds();
        sleep(time).await;

        let percent = |seconds: f64| 100.0 * seconds / time.as_secs_f64();
        let rate = |bytes: f64| bytes / 1e3 / time.as_secs_f64();
        let (cpu, traffic) = (observed().zip(cpu), observed().zip(traffic));
        IdleLoad {
            cpu: cpu
                .map(|(node, before)| percent(node.cpu_seconds() - before))
                .collect(),
            traffic: traffic
                .map(|(node, before)| rate(node.traffic() - before))
                .collect(),
            leader_cpu: percent(self.manager.cpu_seconds() - leader_cpu),
        }
    }
}

fn seconds_since(row: &str, start: Instant) -> Option<Row> {
    Row::new(row, vec![start.elapsed().as_secs_f64()], "s")
}

fn count_sessions(worker: &ManagerHost) -> usize {
    count_in_log(worker, "session with the leader started")
}

fn count_in_log(node: &ManagerHost, message: &str) -> usize {
    let log = fs::read_to_string(node.dir.join("log")).unwrap_or_default();
    log.matches(message).count()
}

/// Long enough for the leader to give up all workers.
const PARTITION_TIME: Duration = Duration::from_secs(30);
/// As many as a swarm of ten nodes has.
const OBSERVED_WORKERS: usize = 9;
