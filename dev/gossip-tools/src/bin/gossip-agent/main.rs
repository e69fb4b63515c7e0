//! A member of a memberlist or serf cluster: prints events as JSON and reads commands.
#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "prints to the terminal"
)]

mod commands;
mod options;
mod report;

use std::error::Error;
use std::process::ExitCode;

use overlay_gossip::tokio::Agent;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::signal::unix::{SignalKind, signal};

use crate::options::Options;
use crate::report::print_event;

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let options = match Options::parse(std::env::args().skip(1)) {
        Ok(Some(options)) => options,
        Ok(None) => {
            println!("{}", options::HELP);
            return ExitCode::SUCCESS;
        }
        Err(error) => {
            eprintln!("gossip-agent: {error} (see --help)");
            return ExitCode::from(2);
        }
    };

    if let Err(error) = run(options).await {
        eprintln!("gossip-agent: {error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

async fn run(options: Options) -> Result<(), Box<dyn Error>> {
    let config = options.config();
    let bind = options.bind;
    let started = match options.serf() {
        Some(serf) => Agent::bind_serf(config, serf, bind).await,
        None => Agent::bind(config, bind).await,
    };
    let (agent, mut events) = started.map_err(|error| format!("{bind}: {error}"))?;
    eprintln!(
        "gossip-agent: {} listens on {} (UDP and TCP)",
        agent.name(),
        agent.local_addr()
    );
    agent.join(options.join);

    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    let mut has_input = true;
    loop {
        tokio::select! {
            Some(event) = events.recv() => print_event(&event),
            line = lines.next_line(), if has_input => match line {
                Ok(Some(line)) if line.trim() == "leave" => break,
                Ok(Some(line)) => {
                    if let Err(error) = commands::run(&agent, &line).await {
                        eprintln!("gossip-agent: {error}");
                    }
                }
                // The agent continues without commands.
                Ok(None) | Err(_) => has_input = false,
            },
            _ = terminate.recv() => break,
            _ = interrupt.recv() => break,
        }
    }

    agent.leave().await;
    while let Ok(event) = events.try_recv() {
        print_event(&event);
    }
    agent.shutdown().await;

    // The thread that reads standard input would block the end of `main`.
    std::process::exit(0);
}
