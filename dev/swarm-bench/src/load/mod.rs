//! `swarm-bench bench-load`: a server and a client as processes, for `swarm-bench mesh`.
//!
//! A server prints `ready` when it listens. The client prints one line of JSON.

mod requests;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU32;
use std::os::fd::AsFd;
use std::time::Duration;

use clap::{Args, Subcommand};
use nix::sys::socket::{setsockopt, sockopt::TcpCongestion};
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

/// What a client received.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Serialize)]
pub(crate) struct Received {
    /// Number of answers.
    pub(crate) count: u64,
    /// Time from the first to the last one.
    pub(crate) seconds: f64,
}

/// Selects the congestion control of a TCP socket; accepted connections have that of their
/// listener.
///
/// The default of some computers, BBR, sends by a timer. This slows down a data plane in user space
/// more than the kernel's, and differs from what most computers do. Every user may select Reno.
pub(crate) fn use_reno(socket: &impl AsFd) -> io::Result<()> {
    Ok(setsockopt(socket, TcpCongestion, &"reno".into())?)
}

impl Received {
    /// Answers per second.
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

pub(crate) fn parse_result<T: serde::de::DeserializeOwned>(output: &str) -> Result<T, BenchError> {
    serde_json::from_str(output.trim()).map_err(|error| BenchError::program("bench-load", error))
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
const READY: &str = "ready";

/// Timeout for the first connection. Some tunnels complete a handshake first.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
