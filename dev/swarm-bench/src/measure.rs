//! The tests of `swarm-bench dataplane`: how much work a path does per second of CPU time.
//!
//! Unlike a rate by the wall clock, this hardly depends on what else the computer is doing. The tests that
//! need two networks are in [`neighbours`].

use std::time::Duration;
use std::{io, thread};

use clap::ValueEnum;
use nix::errno::Errno;
use nix::sched::{CpuSet, sched_getaffinity, sched_getcpu, sched_setaffinity};
use nix::time::ClockId;
use nix::unistd::Pid;
use socket2::Type;
use swarm_client::clock;
use swarm_client::system_error::Context as _;

use crate::error::BenchError;
use crate::load::CONNECT_TIMEOUT;
use crate::neighbours;
use crate::testbed::Testbed;
use crate::traffic::{Server, Step};

/// A kind of traffic.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd, ValueEnum)]
#[value(rename_all = "snake_case")]
pub(crate) enum Test {
    TcpBulk,
    Pps64,
    TcpRr,
    TcpConnect,
    FloodPerRoundTrip,
    BusiestThread,
}

/// Runs the tests. All rates are measured on the same CPU.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TestRunner {
    cpu_time: Duration,
    cpu: CpuSet,
    all_cpus: CpuSet,
}

impl Test {
    /// In the order in which they run.
    pub(crate) const ALL: [Self; 6] = [
        Self::TcpBulk,
        Self::Pps64,
        Self::TcpRr,
        Self::TcpConnect,
        Self::FloodPerRoundTrip,
        Self::BusiestThread,
    ];

    /// Those that measure work per CPU second, in the order of the report's columns.
    pub(crate) const RATES: [Self; 4] = [Self::TcpBulk, Self::Pps64, Self::TcpRr, Self::TcpConnect];

    /// Name in the report's rows.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::TcpBulk => "tcp_bulk",
            Self::Pps64 => "pps64",
            Self::TcpRr => "tcp_rr",
            Self::TcpConnect => "tcp_connect",
            Self::FloodPerRoundTrip => "flood_per_round_trip",
            Self::BusiestThread => "busiest_thread",
        }
    }

    pub(crate) const fn unit(self) -> &'static str {
        match self {
            Self::TcpBulk => "Gbit/CPU s",
            Self::Pps64 | Self::TcpRr | Self::TcpConnect => "k/CPU s",
            Self::FloodPerRoundTrip => "MB",
            Self::BusiestThread => "%",
        }
    }

    /// Whether the testbed has what the test needs.
    pub(crate) fn applies_to(self, testbed: &Testbed) -> bool {
        Self::RATES.contains(&self) || testbed.neighbour.is_some()
    }
}

impl TestRunner {
    /// Each rate will be measured for this much CPU time.
    pub(crate) fn new(seconds: f64) -> io::Result<Self> {
        let mut cpu = CpuSet::new();
        cpu.set(sched_getcpu()?)?;
        Ok(Self {
            cpu_time: Duration::from_secs_f64(seconds),
            cpu,
            all_cpus: sched_getaffinity(Pid::from_raw(0))?,
        })
    }

    /// Runs a test, and returns the result in its unit.
    ///
    /// # Errors
    ///
    /// The traffic did not arrive.
    pub(crate) fn run(&self, test: Test, testbed: &Testbed) -> Result<f64, BenchError> {
        let rate = testbed
            .client
            .run(|| self.run_on_this_thread(test, testbed));
        rate.flatten()
            .map_err(|error| BenchError::program(test.name(), error))
    }

    fn run_on_this_thread(&self, test: Test, testbed: &Testbed) -> io::Result<f64> {
        // For a rate, wake-ups across CPUs are expensive, and their number would depend on the scheduler's choices.
        let is_rate = Test::RATES.contains(&test);
        let cpus = if is_rate { &self.cpu } else { &self.all_cpus };
        sched_setaffinity(Pid::from_raw(0), cpus)?;
        for &pid in &testbed.forwarders {
            pin_threads(pid, cpus)?;
        }

        let server = |kind| Server::bind(testbed, kind, CONNECT_TIMEOUT);
        let neighbour = testbed
            .neighbour
            .as_deref()
            .ok_or(io::ErrorKind::Unsupported);
        let duration = self.cpu_time * WALL_CLOCK_FACTOR;
        Ok(match test {
            Test::TcpBulk => self.rate(server(Type::STREAM)?.stream()?, testbed)? * 8e-9,
            Test::Pps64 => self.rate(server(Type::DGRAM)?.datagrams()?, testbed)? / 1e3,
            Test::TcpRr => self.rate(server(Type::STREAM)?.round_trips()?, testbed)? / 1e3,
            Test::TcpConnect => self.rate(server(Type::STREAM)?.connections(), testbed)? / 1e3,
            Test::FloodPerRoundTrip => {
                neighbours::flood_per_round_trip(testbed, neighbour?, duration)?
            }
            Test::BusiestThread => neighbours::busiest_thread(testbed, neighbour?, duration)?,
        })
    }

    /// The work per CPU second of this thread and the testbed's forwarders.
    fn rate(&self, mut step: Step, testbed: &Testbed) -> io::Result<f64> {
        let mut clocks = vec![ClockId::CLOCK_THREAD_CPUTIME_ID];
        for &pid in &testbed.forwarders {
            clocks.push(ClockId::pid_cpu_clock_id(Pid::from_raw(pid.cast_signed()))?);
        }

        // The first part warms up the caches and opens the congestion window.
        repeat(&mut step, &clocks, self.cpu_time / 4)?;
        repeat(&mut step, &clocks, self.cpu_time)
    }
}

/// Waits until the client reaches the server, which may take a handshake or some gossip.
///
/// # Errors
///
/// It does not.
pub(crate) fn wait_until_connected(testbed: &Testbed) -> Result<(), BenchError> {
    let deadline = clock::now() + 4 * CONNECT_TIMEOUT;
    loop {
        let attempt = testbed.client.run(|| {
            let server = Server::bind(testbed, Type::STREAM, Duration::from_millis(500))?;
            server.connections()()
        });
        match attempt.flatten() {
            Err(_) if clock::now() < deadline => thread::sleep(Duration::from_millis(50)),
            result => return Ok(result.map(drop).context("reach the server")?),
        }
    }
}

fn pin_threads(pid: u32, cpus: &CpuSet) -> io::Result<()> {
    for thread in neighbours::threads(pid)? {
        match sched_setaffinity(thread, cpus) {
            Ok(()) | Err(Errno::ESRCH) => {}
            Err(errno) => return Err(errno.into()),
        }
    }
    Ok(())
}

/// Repeats a step until the clocks have advanced by `duration` together. Returns the work per second.
fn repeat(step: &mut Step, clocks: &[ClockId], duration: Duration) -> io::Result<f64> {
    // A path that loses packets mostly waits, and would need hours to use up its CPU time.
    let deadline = clock::now() + 100 * duration + 2 * CONNECT_TIMEOUT;
    let start = cpu_time(clocks)?;

    let mut work = 0;
    while clock::now() < deadline {
        work += step()?;
        let used = cpu_time(clocks)? - start;
        if used >= duration && work > 0 {
            return Ok(work as f64 / used.as_secs_f64());
        }
    }
    Err(io::ErrorKind::TimedOut.into())
}

fn cpu_time(clocks: &[ClockId]) -> io::Result<Duration> {
    clocks
        .iter()
        .map(|clock| Ok(Duration::from(clock.now()?)))
        .sum()
}

/// The tests of two networks run this many times as long, because they have to span many time slices.
const WALL_CLOCK_FACTOR: u32 = 20;
