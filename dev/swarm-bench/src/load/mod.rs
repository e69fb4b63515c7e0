//! `swarm-bench bench-load`: the client and the server of each test, as processes in the containers.
//!
//! ```text
//!   client                   server             measured
//!   source ── TCP bytes ───▶ sink               bytes per second at the sink
//!   flood ─── UDP 64 B ────▶ count              datagrams per second at the server
//!   ping ──── 1 byte ──────▶ echo ── 1 byte ──▶ time of each round trip
//!   request ─ 100 bytes ───▶ answer ─ 200 B ──▶ answers per second
//! ```
//!
//! A server prints `ready` when it listens. The process that measures prints one line of JSON.

mod bulk;
mod datagrams;
mod requests;
mod round_trips;

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::num::NonZeroU32;
use std::os::fd::AsFd;
use std::time::Duration;

use clap::{Args, Subcommand};
use nix::sched::{CpuSet, sched_setaffinity};
use nix::sys::socket::{setsockopt, sockopt::TcpCongestion};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};
use swarm_client::out;
use swarm_client::system_error::Context as _;

use crate::error::BenchError;

/// Runs the client or the server of a test (internal)
#[derive(Clone, Debug, Args)]
pub(crate) struct LoadArgs {
    #[command(subcommand)]
    role: Role,
}

#[derive(Clone, Debug, Subcommand)]
enum Role {
    /// Receives bytes over TCP
    Sink {
        at: SocketAddr,
        #[arg(long, default_value_t = 1)]
        streams: u16,
    },
    /// Sends bytes over TCP as fast as possible
    Source {
        to: SocketAddr,
        #[arg(long)]
        seconds: f64,
        #[arg(long, default_value_t = 1)]
        streams: u16,
    },
    /// Counts received datagrams
    Count {
        at: SocketAddr,
        #[arg(long)]
        seconds: f64,
    },
    /// Sends datagrams as fast as possible
    Flood {
        to: SocketAddr,
        #[arg(long)]
        seconds: f64,
    },
    /// Sends received bytes back
    Echo {
        at: SocketAddr,
        /// Runs on this CPU only
        #[arg(long)]
        cpu: Option<usize>,
    },
    /// Measures round trips of one byte
    Ping {
        to: SocketAddr,
        #[arg(long)]
        seconds: f64,
        /// Runs on this CPU only
        #[arg(long)]
        cpu: Option<usize>,
    },
    /// Answers requests
    Answer { at: SocketAddr },
    /// Sends requests as fast as they are answered
    Request {
        to: SocketAddr,
        #[arg(long)]
        seconds: f64,
        /// Number of requests at a time
        #[arg(long, default_value_t = 32)]
        connections: u16,
        /// Opens a connection for each request
        #[arg(long)]
        reconnect: bool,
        /// Limits the average number of requests per second
        #[arg(long)]
        rate: Option<NonZeroU32>,
        /// Source addresses, one for each request at a time
        #[arg(long)]
        from: Vec<IpAddr>,
    },
}

/// What a server or a client received.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Serialize)]
pub(crate) struct Received {
    /// Number of bytes, datagrams or answers.
    pub(crate) count: u64,
    /// Time from the first to the last one.
    pub(crate) seconds: f64,
}

/// Statistics of round trips.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Serialize)]
pub(crate) struct RoundTrips {
    /// Number of round trips.
    pub(crate) count: usize,
    /// Median in microseconds.
    pub(crate) p50_us: f64,
    /// 99th percentile in microseconds.
    pub(crate) p99_us: f64,
}

/// Selects the congestion control of a TCP socket; accepted connections have that of their
/// listener.
///
/// The default of some computers, BBR, sends by a timer. This slows down a data plane in user space
/// more than the kernel's, and differs from what most computers do. Every user may select Reno.
fn use_reno(socket: &impl AsFd) -> io::Result<()> {
    Ok(setsockopt(socket, TcpCongestion, &"reno".into())?)
}

impl Received {
    /// Bytes, datagrams or answers per second.
    pub(crate) fn rate(self) -> f64 {
        #[expect(clippy::cast_precision_loss, reason = "15 digits are enough")]
        let count = self.count as f64;
        if self.seconds > 0.0 {
            count / self.seconds
        } else {
            0.0
        }
    }
}

impl LoadArgs {
    /// Runs the client or the server to its end.
    ///
    /// # Errors
    ///
    /// A socket operation failed.
    pub(crate) fn run(self) -> Result<(), BenchError> {
        let result = match self.role {
            Role::Sink { at, streams } => {
                bulk::receive(at, streams).map(|result| print_json(&result))
            }
            Role::Source {
                to,
                seconds,
                streams,
            } => bulk::send(to, duration(seconds), streams),
            Role::Count { at, seconds } => {
                datagrams::count(at, duration(seconds)).map(|result| print_json(&result))
            }
            Role::Flood { to, seconds } => datagrams::flood(to, duration(seconds)),
            Role::Echo { at, cpu } => pin_to_cpu(cpu).and_then(|()| round_trips::echo(at)),
            Role::Ping { to, seconds, cpu } => pin_to_cpu(cpu)
                .and_then(|()| round_trips::ping(to, duration(seconds)))
                .map(|result| print_json(&result)),
            Role::Answer { at } => requests::answer(at),
            Role::Request {
                to,
                seconds,
                connections,
                reconnect,
                rate,
                from,
            } => requests::send(to, duration(seconds), connections, reconnect, rate, &from)
                .map(|result| print_json(&result)),
        };
        Ok(result.context("generate traffic")?)
    }
}

/// Returns the socket address that the tests use.
pub(crate) fn server_address(ip: Ipv4Addr) -> SocketAddr {
    (ip, PORT).into()
}

/// Lets this process run on one CPU only, if `cpu` names one.
fn pin_to_cpu(cpu: Option<usize>) -> io::Result<()> {
    let Some(cpu) = cpu else { return Ok(()) };
    let mut set = CpuSet::new();
    set.set(cpu)?;
    Ok(sched_setaffinity(Pid::from_raw(0), &set)?)
}

fn print_ready() {
    out::line(READY);
}

fn print_json(result: &impl Serialize) {
    out::line(serde_json::to_string(result).unwrap_or_default());
}

/// At most an hour.
fn duration(seconds: f64) -> Duration {
    Duration::try_from_secs_f64(seconds)
        .unwrap_or_default()
        .min(Duration::from_secs(3600))
}

/// Line that a server prints when it listens.
pub(crate) const READY: &str = "ready";

const PORT: u16 = 5201;

/// Timeout for the first connection. Some tunnels complete a handshake first.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
