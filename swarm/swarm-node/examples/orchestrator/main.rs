//! A small orchestrator with its own scheduler and runtime, meant to be copied. To see it survive power cuts
//! on three simulated hosts, without root: `cargo run -p swarm-node --example orchestrator`.
//!
//! ```text
//!   user ─▶ control ─▶ jobs/ ─▶ scheduler ─▶ placements/ ─▶ agent ─▶ private/outbox/ID/reports/
//!         (any manager)        (the leader)             (every host)
//! ```
//!
//! The three parts only communicate through the cluster's store. Each compares what should be with what is,
//! so none of them needs special code to recover from a crash.
#![allow(clippy::print_stdout, reason = "the output of an example")]

mod agent;
mod control;
mod demo;
mod scheduler;
mod state;
#[cfg(test)]
mod tests;

use std::{env, error::Error, process::ExitCode, time::Duration};

use swarm_node::{ClusterOptions, Node, Ticket};
use tokio::time::sleep;

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

const USAGE: &str = "\
orchestrator                                  runs a demo on three simulated hosts
orchestrator run [TICKET]                     creates or joins a cluster, with its files in this directory

In the directory of a manager:
orchestrator ticket manager|worker            prints the ticket for another host
orchestrator submit NAME app|batch COMMAND…   adds a job on one of the two networks
orchestrator remove NAME                      drains and stops a job
orchestrator jobs|hosts|leader                shows the cluster's state";

fn main() -> ExitCode {
    let args: Vec<String> = env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();

    if let Err(error) = dispatch(&args) {
        eprintln!("{error:#}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn dispatch(args: &[&str]) -> Result<()> {
    match args {
        [] => demo::run()?,
        ["greet", name] => demo::greet(name)?,
        ["run"] => run(None)?,
        ["run", ticket] => run(Some(ticket.parse()?))?,
        ["help" | "--help" | "-h"] => println!("{USAGE}"),
        request => println!("{}", control::ask(".".as_ref(), request)?),
    }
    Ok(())
}

/// Runs one host until it is removed from the cluster.
#[tokio::main]
async fn run(ticket: Option<Ticket>) -> Result<()> {
    let node = Node::builder("data").start().await?;

    // After a restart the node is already a member, and these calls succeed without a leader.
    loop {
        let entered = match &ticket {
            Some(ticket) => node.join(ticket).await,
            None => node.init(ClusterOptions::default()).await,
        };
        match entered {
            Err(error) if error.is_retryable() => eprintln!("cannot join yet: {error:#}"),
            result => break result?,
        }
        sleep(Duration::from_secs(1)).await;
    }

    tokio::try_join!(
        control::serve(&node),
        scheduler::run(&node),
        agent::run(&node)
    )?;
    Ok(())
}
