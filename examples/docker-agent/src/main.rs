//! An agent that runs Docker containers in a network that spans hosts. It is meant to be copied.
//!
//! ```text
//!   plan.json ──▶ agent ──▶ engine (bollard): NAME-pause holds the namespace, NAME runs in it
//!                   └─────▶ swarm_node::Node: attaches that namespace
//! ```
#![allow(
    clippy::print_stdout,
    clippy::disallowed_methods,
    reason = "a program with its own output and clock"
)]

mod agent;
mod engine;
mod plan;

use std::{env, error::Error, io, path::Path, process::ExitCode, time::Duration};

use swarm_node::{ClusterOptions, Node, Role, Ticket};
use tokio::{
    signal::unix::{SignalKind, signal},
    time::sleep,
};

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

const DATA_DIR: &str = "/var/lib/docker-agent";
const USAGE: &str = "\
docker-agent ADDRESS PLAN           creates a cluster, and prints the ticket for other hosts
docker-agent ADDRESS PLAN TICKET    joins that cluster

ADDRESS is this host's IP address. PLAN is a JSON file with its containers, which you can edit at any time.";

#[tokio::main]
async fn main() -> ExitCode {
    tracing_subscriber::fmt().with_writer(io::stderr).init();

    let args: Vec<String> = env::args().skip(1).collect();
    let result = match args.as_slice() {
        [address, plan] => run(address, plan.as_ref(), None).await,
        [address, plan, ticket] => run(address, plan.as_ref(), Some(ticket)).await,
        _ => Err(USAGE.into()),
    };

    if let Err(error) = result {
        eprintln!("{error:#}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

/// Runs until a signal arrives. The containers keep running, and the next agent takes them over.
async fn run(address: &str, plan: &Path, ticket: Option<&str>) -> Result<()> {
    let ticket: Option<Ticket> = ticket.map(str::parse).transpose()?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let node = Node::builder(DATA_DIR)
        .advertise(address.parse()?)
        .start()
        .await?;

    let work = async {
        enter_cluster(&node, ticket.as_ref()).await?;
        agent::run(&node, plan).await
    };
    let result = tokio::select! {
        result = work => result,
        _ = terminate.recv() => Ok(()),
        _ = interrupt.recv() => Ok(()),
    };

    node.shutdown().await;
    result
}

/// After a restart the node is already a member, and these calls change nothing.
async fn enter_cluster(node: &Node, ticket: Option<&Ticket>) -> Result<()> {
    let Some(ticket) = ticket else {
        node.init(ClusterOptions::default()).await?;
        println!("{}", node.cluster().ticket(Role::Worker).await?);
        return Ok(());
    };

    loop {
        match node.join(ticket).await {
            Err(error) if error.is_retryable() => tracing::warn!("cannot join yet: {error:#}"),
            result => return Ok(result?),
        }
        sleep(Duration::from_secs(1)).await;
    }
}
