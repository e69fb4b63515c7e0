//! The tests of `swarm-bench dataplane`: how much work a path does per second of CPU time.
//!
//! Unlike a rate by the wall clock, this hardly depends on what else the computer is doing.

use std::time::Duration;
use std::{fs, io, thread};

use clap::ValueEnum;
use nix::errno::Errno;
use nix::sched::{CpuSet, sched_getcpu, sched_setaffinity};
use nix::time::ClockId;
use nix::unistd::Pid;
use socket2::Type;
use swarm_client::clock;
use swarm_client::system_error::Context as _;

use crate::error::BenchError;
use crate::load::CONNECT_TIMEOUT;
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
}

/// Runs the tests, all on the same CPU.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TestRunner {
    cpu_time: Duration,
    cpu: CpuSet,
}

impl Test {
    /// In the order of the report's columns.
    pub(crate) const ALL: [Self; 4] = [Self::TcpBulk, Self::Pps64, Self::TcpRr, Self::TcpConnect];

    /// Name in the report's rows.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::TcpBulk => "tcp_bulk",
            Self::Pps64 => "pps64",
            Self::TcpRr => "tcp_rr",
            Self::TcpConnect => "tcp_connect",
        }
    }

    pub(crate) const fn unit(self) -> &'static str {
        match self {
            Self::TcpBulk => "Gbit/CPU s",
            Self::Pps64 | Self::TcpRr | Self::TcpConnect => "k/CPU s",
        }
    }

    /// Converts what a [`Step`] counts into the [`unit`](Self::unit).
    const fn scale(self) -> f64 {
        match self {
            Self::TcpBulk => 8e-9,
            Self::Pps64 | Self::TcpRr | Self::TcpConnect => 1e-3,
        }
    }

    fn start(self, testbed: &Testbed, timeout: Duration) -> io::Result<Step> {
        let kind = if self == Self::Pps64 {
            Type::DGRAM
        } else {
            Type::STREAM
        };
        let server = Server::bind(testbed, kind, timeout)?;
        match self {
            Self::TcpBulk => server.stream(),
            Self::Pps64 => server.datagrams(),
            Self::TcpRr => server.round_trips(),
            Self::TcpConnect => Ok(server.connections()),
        }
    }
}

impl TestRunner {
    /// Each test will use this much CPU time.
    pub(crate) fn new(seconds: f64) -> io::Result<Self> {
        let mut cpu = CpuSet::new();
        cpu.set(sched_getcpu()?)?;
        Ok(Self {
            cpu_time: Duration::from_secs_f64(seconds),
            cpu,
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
        sched_setaffinity(Pid::from_raw(0), &self.cpu)?;
        let mut clocks = Vec::new();
        for &pid in &testbed.forwarders {
            self.pin_threads(pid)?;
            clocks.push(ClockId::pid_cpu_clock_id(Pid::from_raw(pid.cast_signed()))?);
        }

        // If this process forwards, its clock includes this thread.
        if !testbed.forwarders.contains(&std::process::id()) {
            clocks.push(ClockId::CLOCK_THREAD_CPUTIME_ID);
        }

        // The first part warms up the caches and opens the congestion window.
        let mut step = test.start(testbed, CONNECT_TIMEOUT)?;
        rate(&mut step, &clocks, self.cpu_time / 4)?;
        Ok(rate(&mut step, &clocks, self.cpu_time)? * test.scale())
    }

    /// Wake-ups across CPUs are expensive, and their number would depend on the scheduler's choices.
    fn pin_threads(&self, pid: u32) -> io::Result<()> {
        for entry in fs::read_dir(format!("/proc/{pid}/task"))? {
            let thread = entry?
                .file_name()
                .to_string_lossy()
                .parse()
                .map_err(io::Error::other)?;
            match sched_setaffinity(Pid::from_raw(thread), &self.cpu) {
                Ok(()) | Err(Errno::ESRCH) => {}
                Err(errno) => return Err(errno.into()),
            }
        }
        Ok(())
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
            let mut step = Test::TcpConnect.start(testbed, Duration::from_millis(500))?;
            step()
        });
        match attempt.flatten() {
            Err(_) if clock::now() < deadline => thread::sleep(Duration::from_millis(50)),
            result => return Ok(result.map(drop).context("reach the server")?),
        }
    }
}

/// Repeats a step until the clocks have advanced by `duration` together. Returns the work per second.
fn rate(step: &mut Step, clocks: &[ClockId], duration: Duration) -> io::Result<f64> {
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
