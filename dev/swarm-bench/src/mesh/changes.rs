//! The time until the kernels of all nodes have applied a change, and its costs.
//!
//! A change is the end of a task's program: its node publishes that, and all nodes remove the task
//! from their rules. The task is not replaced, so the last transaction of nf_tables within
//! [`WINDOW`] belongs to this change.

use std::os::fd::AsFd as _;
use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{Signal, kill};
use nix::time::ClockId;
use nix::unistd::Pid;
use overlay_linux::netns::NetNs;
use overlay_linux::notifications::Notifications;
use swarm_client::system_error::Context as _;
use swarm_client::{clock, out};
use swarm_demo::{Cluster, Processes};

use crate::error::BenchError;
use crate::rows::{Row, format_number};

/// Measures `changes` in a swarm whose services run. With `in_tasks`, the namespaces of the tasks
/// are observed, too.
///
/// # Errors
///
/// A node has no task left, or cannot be observed.
pub(super) fn measure(
    cluster: &Cluster,
    changes: u16,
    in_tasks: bool,
) -> Result<Vec<Row>, BenchError> {
    let nodes = cluster.nodes.iter().map(|node| {
        let daemon = node
            .daemon(&Processes::read())
            .map_or(0, |daemon| daemon.pid);
        let cpu = ClockId::pid_cpu_clock_id(pid(daemon)).map_err(std::io::Error::from);
        let mut notifications =
            vec![Notifications::open_in(node.netns()).context("watch nf_tables")?];
        if in_tasks {
            for task in tasks(node.pid()) {
                let netns = NetNs::open(format!("/proc/{task}/ns/net"))
                    .context("open the namespace of a task")?;
                notifications.push(Notifications::open_in(&netns).context("watch nf_tables")?);
            }
        }
        Ok(Node {
            notifications,
            cpu: cpu.context("read the CPU time of a daemon")?,
        })
    });
    let nodes = nodes.collect::<Result<Vec<Node>, BenchError>>()?;

    wait_until_idle(&nodes)?;
    let mut idle = Vec::new();
    for _ in 0..IDLE_WINDOWS {
        idle.push(observe(&nodes, clock::now())?.cpu_ms);
    }
    idle.sort_by(f64::total_cmp);
    let idle = idle.get(idle.len() / 2).copied().unwrap_or_default();

    let mut times = Vec::new();
    let mut costs = Vec::new();
    for number in 0..changes {
        let node = usize::from(number) % cluster.nodes.len();
        let Some(task) = cluster
            .nodes
            .get(node)
            .and_then(|node| tasks(node.pid()).into_iter().next())
        else {
            return Err(BenchError::Testbed {
                report: "a node has no task; use more --services".to_owned(),
            });
        };

        let killed = clock::now();
        kill(task, Signal::SIGKILL)
            .map_err(std::io::Error::from)
            .context("end a task's program")?;
        let Observation { applied, cpu_ms } = observe(&nodes, killed)?;
        // The slowest node counts.
        let applied = applied
            .into_iter()
            .map(|time| time.unwrap_or(WINDOW))
            .max()
            .unwrap_or(WINDOW);
        times.push(applied.as_secs_f64() * 1e3);
        costs.push((cpu_ms - idle).max(0.0));

        let number = number + 1;
        let time = format_number(applied.as_secs_f64() * 1e3);
        let cost = format_number(cpu_ms - idle);
        out::stderr_line(format_args!(
            "change {number} of {changes}   {time} ms   CPU {cost} ms per daemon"
        ));
    }

    let rows = [
        Row::new("change/all_nodes", times, "ms"),
        Row::new("change/daemon_cpu", costs, "ms"),
        Row::new(
            "idle/daemon_cpu",
            vec![idle / WINDOW.as_secs_f64()],
            "ms per second",
        ),
    ];
    Ok(rows.into_iter().flatten().collect())
}

/// A node whose kernel and daemon are observed.
#[derive(Debug)]
struct Node {
    /// Of its own namespace, and of those of tasks.
    notifications: Vec<Notifications>,
    /// The CPU time of its daemon.
    cpu: ClockId,
}

/// What happened within [`WINDOW`].
#[derive(Clone, Debug)]
struct Observation {
    /// Time of the last transaction on each node.
    applied: Vec<Option<Duration>>,
    /// Average CPU time of a daemon in milliseconds.
    cpu_ms: f64,
}

/// Observes the nodes for [`WINDOW`] after `begin`.
fn observe(nodes: &[Node], begin: Instant) -> Result<Observation, BenchError> {
    let before = cpu_time(nodes)?;
    let mut applied = vec![None; nodes.len()];
    while begin.elapsed() < WINDOW {
        let rest = PollTimeout::try_from(WINDOW.saturating_sub(begin.elapsed()))
            .unwrap_or(PollTimeout::ZERO);
        let sockets = nodes
            .iter()
            .enumerate()
            .flat_map(|(index, node)| node.notifications.iter().map(move |socket| (index, socket)));
        let mut fds: Vec<_> = sockets
            .clone()
            .map(|(_, socket)| PollFd::new(socket.as_fd(), PollFlags::POLLIN))
            .collect();

        poll(&mut fds, rest)
            .map_err(std::io::Error::from)
            .context("watch nf_tables")?;
        for ((index, socket), _) in sockets.zip(&fds).filter(|(_, fd)| fd.any().unwrap_or(true)) {
            if let Some(applied) = applied.get_mut(index)
                && socket.drain().context("watch nf_tables")?.nftables
            {
                *applied = Some(begin.elapsed());
            }
        }
        sleep(POLL_PAUSE);
    }

    #[expect(clippy::cast_precision_loss, reason = "there are few nodes")]
    let cpu_ms = (cpu_time(nodes)? - before).as_secs_f64() * 1e3 / nodes.len() as f64;
    Ok(Observation { applied, cpu_ms })
}

/// Waits until no node has changed its rules for [`WINDOW`].
fn wait_until_idle(nodes: &[Node]) -> Result<(), BenchError> {
    while observe(nodes, clock::now())?
        .applied
        .iter()
        .any(Option::is_some)
    {}
    Ok(())
}

/// The CPU time of all daemons.
fn cpu_time(nodes: &[Node]) -> Result<Duration, BenchError> {
    let times = nodes.iter().map(|node| node.cpu.now().map(Duration::from));
    Ok(times
        .sum::<nix::Result<Duration>>()
        .map_err(std::io::Error::from)
        .context("read the CPU time")?)
}

/// The programs of the tasks on the node whose first process has this ID.
fn tasks(first_process: u32) -> Vec<Pid> {
    let processes = Processes::read();
    let tree = processes.tree(first_process);
    tree.into_iter()
        .filter(|process| process.subcommand == "bench-load")
        .map(|process| pid(process.pid))
        .collect()
}

pub(super) fn pid(process: u32) -> Pid {
    Pid::from_raw(i32::try_from(process).unwrap_or_default())
}

/// Time for which the nodes are observed after each change: that between the periodic checks of a
/// daemon, which are its idle load.
const WINDOW: Duration = Duration::from_secs(5);
/// Limits the CPU time that the observation takes from the daemons.
const POLL_PAUSE: Duration = Duration::from_millis(1);
const IDLE_WINDOWS: usize = 3;
