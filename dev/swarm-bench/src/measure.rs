//! The tests: each one starts a server and a client in a testbed and reads their results.

use std::fs;
use std::process::Command;
use std::time::Duration;

use clap::ValueEnum;
use serde_json::Value;

use crate::error::BenchError;
use crate::load::{self, READY, Received, RoundTrips};
use crate::process::{IPERF3, PipedProcess, own_program};
use crate::testbed::Testbed;

/// A test.
#[derive(Clone, Copy, Debug, Eq, PartialEq, ValueEnum)]
#[value(rename_all = "snake_case")]
pub(crate) enum Test {
    TcpBulk,
    #[value(name = "tcp_bulk4")]
    TcpBulk4,
    Pps64,
    TcpRr,
    TcpConnect,
}

/// A measured quantity; some tests measure several.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Metric {
    TcpBulk,
    /// Gbit per second of CPU time of the whole computer.
    TcpBulkPerCpu,
    TcpBulk4,
    Pps64,
    TcpRrP50,
    TcpRrP99,
    /// With client and server on the same CPU, so that no wake-up crosses CPUs.
    TcpRrOneCpu,
    /// Connections with one request each.
    TcpConnect,
}

/// A measured value.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Sample {
    pub(crate) metric: Metric,
    pub(crate) value: f64,
}

/// Runs the tests.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TestRunner {
    /// Duration of a test.
    pub(crate) seconds: f64,
    /// Whether iperf3 generates the TCP streams.
    pub(crate) iperf3: bool,
}

impl Test {
    /// Whether it runs only with `--all` or `--tests`.
    pub(crate) const fn is_optional(self) -> bool {
        matches!(self, Self::TcpBulk4 | Self::TcpConnect)
    }
}

impl Sample {
    const fn new(metric: Metric, value: f64) -> Self {
        Self { metric, value }
    }
}

impl Metric {
    /// All metrics, in the order of the table's columns.
    pub(crate) const ALL: [Self; 8] = [
        Self::TcpBulk,
        Self::TcpBulk4,
        Self::Pps64,
        Self::TcpRrP50,
        Self::TcpRrP99,
        Self::TcpRrOneCpu,
        Self::TcpBulkPerCpu,
        Self::TcpConnect,
    ];

    /// Name in the report's rows.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::TcpBulk => "tcp_bulk",
            Self::TcpBulkPerCpu => "tcp_bulk_per_cpu",
            Self::TcpBulk4 => "tcp_bulk4",
            Self::Pps64 => "pps64",
            Self::TcpConnect => "tcp_connect",
            Self::TcpRrP50 => "tcp_rr_p50",
            Self::TcpRrP99 => "tcp_rr_p99",
            Self::TcpRrOneCpu => "tcp_rr_one_cpu_p50",
        }
    }

    pub(crate) const fn unit(self) -> &'static str {
        match self {
            Self::TcpBulk | Self::TcpBulk4 => "Gbit/s",
            Self::TcpBulkPerCpu => "Gbit/CPU s",
            Self::Pps64 => "kpps",
            Self::TcpConnect => "k/s",
            Self::TcpRrP50 | Self::TcpRrP99 | Self::TcpRrOneCpu => "us",
        }
    }

    /// Whether the report contains ratios of it.
    pub(crate) const fn is_headline(self) -> bool {
        !matches!(self, Self::TcpRrP99)
    }

    /// Returns a value with its unit.
    pub(crate) fn format(self, value: f64) -> String {
        format!("{} {}", format_number(value), self.unit())
    }
}

impl TestRunner {
    /// Waits until the client reaches the server.
    ///
    /// # Errors
    ///
    /// It does not.
    pub(crate) fn wait_until_connected(&self, testbed: &Testbed) -> Result<(), BenchError> {
        Self {
            seconds: 0.05,
            ..*self
        }
        .round_trips(testbed, &[])
        .map(drop)
    }

    /// Runs a test.
    ///
    /// # Errors
    ///
    /// The client or the server failed.
    pub(crate) fn run(&self, test: Test, testbed: &Testbed) -> Result<Vec<Sample>, BenchError> {
        match test {
            Test::TcpBulk => {
                let before = busy_seconds();
                let throughput = self.throughput(testbed, 1)?;
                let per_cpu = throughput * self.seconds / (busy_seconds() - before).max(TICK);
                Ok(vec![
                    Sample::new(Metric::TcpBulk, throughput),
                    Sample::new(Metric::TcpBulkPerCpu, per_cpu),
                ])
            }
            Test::TcpBulk4 => Ok(vec![Sample::new(
                Metric::TcpBulk4,
                self.throughput(testbed, 4)?,
            )]),
            Test::Pps64 => Ok(vec![Sample::new(Metric::Pps64, self.packet_rate(testbed)?)]),
            Test::TcpConnect => Ok(vec![Sample::new(
                Metric::TcpConnect,
                self.connection_rate(testbed)?,
            )]),
            Test::TcpRr => {
                let any_cpu = self.round_trips(testbed, &[])?;
                let one_cpu = self.round_trips(testbed, &["--cpu", "0"])?;
                Ok(vec![
                    Sample::new(Metric::TcpRrP50, any_cpu.p50_us),
                    Sample::new(Metric::TcpRrP99, any_cpu.p99_us),
                    Sample::new(Metric::TcpRrOneCpu, one_cpu.p50_us),
                ])
            }
        }
    }

    /// TCP throughput in Gbit/s.
    fn throughput(&self, testbed: &Testbed, streams: u16) -> Result<f64, BenchError> {
        if self.iperf3 {
            return self.iperf3(testbed, streams);
        }
        let streams = streams.to_string();
        let mut server = Self::start_server(testbed, &["sink", "--streams", &streams])?;
        self.run_client(testbed, &["source", "--streams", &streams])?;
        let received: Received = parse_result(&server.finish(self.timeout())?)?;
        Ok(received.rate() * 8.0 / 1e9)
    }

    fn iperf3(&self, testbed: &Testbed, streams: u16) -> Result<f64, BenchError> {
        let port = load::server_address(testbed.server_addr).port().to_string();
        let mut server = IPERF3.command()?;
        server.args(["-s", "-1", "--forceflush", "-p", &port]);
        let mut server = PipedProcess::start(&testbed.server, server, None)?;
        while !server
            .next_line(self.timeout())?
            .starts_with("Server listening")
        {}
        let mut client = IPERF3.command()?;
        let streams = streams.to_string();
        let seconds = self.seconds.to_string();
        client.args([
            "-J",
            "-C",
            "reno", // as `bench-load`
            "-c",
            &testbed.server_addr.to_string(),
            "-p",
            &port,
            "-P",
            &streams,
            "-t",
            &seconds,
        ]);
        let output = PipedProcess::start(&testbed.client, client, None)?.finish(self.timeout())?;
        let result: Value = parse_result(&output)?;
        let rate = result
            .pointer("/end/sum_received/bits_per_second")
            .and_then(Value::as_f64);
        rate.map(|bits| bits / 1e9).ok_or_else(|| {
            BenchError::program(
                "iperf3",
                result
                    .get("error")
                    .and_then(Value::as_str)
                    .unwrap_or("no result"),
            )
        })
    }

    /// Thousands of received UDP datagrams per second.
    fn packet_rate(&self, testbed: &Testbed) -> Result<f64, BenchError> {
        let seconds = self.seconds.to_string();
        let mut server = Self::start_server(testbed, &["count", "--seconds", &seconds])?;
        // The client sends slightly longer than the server counts.
        Self {
            seconds: self.seconds + 0.05,
            ..*self
        }
        .run_client(testbed, &["flood"])?;
        let received: Received = parse_result(&server.finish(self.timeout())?)?;
        Ok(received.rate() / 1e3)
    }

    /// Thousands of new TCP connections per second.
    fn connection_rate(&self, testbed: &Testbed) -> Result<f64, BenchError> {
        let _server = Self::start_server(testbed, &["answer"])?;
        let answered: Received =
            parse_result(&self.run_client(testbed, &["request", "--reconnect"])?)?;
        Ok(answered.rate() / 1e3)
    }

    /// Round-trip times; client and server get the additional arguments `args`.
    fn round_trips(&self, testbed: &Testbed, args: &[&str]) -> Result<RoundTrips, BenchError> {
        let _server = Self::start_server(testbed, &[&["echo"], args].concat())?;
        parse_result(&self.run_client(testbed, &[&["ping"], args].concat())?)
    }

    /// Starts a server and waits until it listens.
    fn start_server(testbed: &Testbed, args: &[&str]) -> Result<PipedProcess, BenchError> {
        let mut server = PipedProcess::start(&testbed.server, load_command(testbed, args), None)?;
        match server.next_line(load::CONNECT_TIMEOUT)? {
            line if line == READY => Ok(server),
            line => Err(BenchError::program("bench-load", line)),
        }
    }

    /// Runs a client and returns its output.
    fn run_client(&self, testbed: &Testbed, args: &[&str]) -> Result<String, BenchError> {
        let mut command = load_command(testbed, args);
        command.args(["--seconds", &self.seconds.to_string()]);
        PipedProcess::start(&testbed.client, command, None)?.finish(self.timeout())
    }

    fn timeout(&self) -> Duration {
        Duration::from_secs_f64(self.seconds) + 2 * load::CONNECT_TIMEOUT
    }
}

/// The time for which all CPU cores together have been busy since the computer started.
pub(crate) fn busy_seconds() -> f64 {
    let stat = fs::read_to_string("/proc/stat").unwrap_or_default();
    let total = stat.lines().next().unwrap_or_default();
    let ticks = total.split_ascii_whitespace().skip(1);

    // The fields are user, nice, system, idle, iowait, irq and softirq.
    let is_busy = [true, true, true, false, false, true, true];
    let busy = ticks.zip(is_busy).filter(|(_, is_busy)| *is_busy);
    busy.filter_map(|(ticks, _)| ticks.parse::<f64>().ok())
        .sum::<f64>()
        * TICK
}

/// The unit of `/proc/stat`, in seconds.
const TICK: f64 = 0.01;

/// Returns the `bench-load` command whose first argument is the role.
fn load_command(testbed: &Testbed, args: &[&str]) -> Command {
    let mut command = own_program();
    let (role, options) = args.split_first().unwrap_or((&"", &[]));
    command
        .args([
            "bench-load",
            role,
            &load::server_address(testbed.server_addr).to_string(),
        ])
        .args(options);
    command
}

pub(crate) fn parse_result<T: serde::de::DeserializeOwned>(output: &str) -> Result<T, BenchError> {
    serde_json::from_str(output.trim()).map_err(|error| BenchError::program("bench-load", error))
}

/// Formats a number with three significant digits.
pub(crate) fn format_number(value: f64) -> String {
    match value.abs() {
        size if size >= 99.95 => format!("{value:.0}"),
        size if size >= 9.995 => format!("{value:.1}"),
        _ => format!("{value:.2}"),
    }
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
}
