//! Simulates and measures clusters of `overlay-gossip`, and decodes their packets.
#![forbid(unsafe_code)]
#![allow(
    clippy::print_stdout,
    clippy::disallowed_methods,
    reason = "prints to the terminal and measures real time"
)]

mod bench;
mod decode;
mod simulate;

use std::process::ExitCode;

use clap::Parser;

/// Simulates and measures clusters of overlay-gossip, and decodes their packets.
#[derive(Debug, Parser)]
enum Command {
    Sim(simulate::Args),
    Bench(bench::Args),
    Decode(decode::Args),
}

fn main() -> ExitCode {
    let result = match Command::parse() {
        Command::Sim(args) => simulate::run(&args),
        Command::Bench(args) => bench::run(&args),
        Command::Decode(args) => Ok(decode::run(&args)),
    };

    result.unwrap_or_else(|error| {
        eprintln!("gossip-tools: {error}");
        ExitCode::FAILURE
    })
}
