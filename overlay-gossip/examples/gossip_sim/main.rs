//! Simulates clusters and measures how long it takes until all nodes agree, and their traffic.
//!
//! `cargo run --release -p overlay-gossip --example gossip-sim -- --help` lists scenarios and
//! examples.
#![allow(
    clippy::print_stdout,
    clippy::disallowed_methods,
    reason = "prints to the terminal and measures real time"
)]

mod args;
mod picture;
mod table;

use std::time::{Duration, Instant};

use clap::Parser;
use overlay_gossip::sim::World;
use overlay_gossip::sim::scenario::{Outcome, Plan};

use crate::args::Args;
use crate::table::Table;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let args = Args::parse();
    if let Some(file) = &args.picture {
        return picture::draw(file, &args);
    }
    let plan = args.plan();
    let mut table = Table::new(format!("{}/n{}", plan.scenario, plan.nodes), args.seeds);
    let mut violations = Vec::new();
    for seed in args.seed..args.seed + args.seeds {
        let (outcome, wall) = run(&plan, seed, &format!("seed {seed}"));
        table.add(&outcome, wall);
        violations.extend(
            outcome
                .violations
                .into_iter()
                .map(|violation| format!("seed {seed}: {violation}")),
        );
    }
    if args.json {
        println!("{}", table.json())
    } else {
        print!("{table}")
    }
    for violation in &violations {
        eprintln!("violated rule: {violation}");
    }
    if violations.is_empty() {
        Ok(())
    } else {
        Err("the nodes violated rules of the protocol".into())
    }
}

/// Runs one simulation. Prints the progress to standard error if it takes long.
fn run(plan: &Plan, seed: u64, title: &str) -> (Outcome, Duration) {
    let start = Instant::now();
    let mut next_report = start + Duration::from_secs(3);
    let mut has_reported = false;
    let outcome = plan.run(seed, &mut |world: &World| {
        if Instant::now() >= next_report {
            next_report = Instant::now() + Duration::from_secs(1);
            has_reported = true;
            let (simulated, real) = (world.elapsed().as_secs(), start.elapsed().as_secs());
            let datagrams = world.traffic.datagrams;
            eprint!("\r{title}: {simulated} s simulated in {real} s, {datagrams} datagrams   ");
        }
    });
    if has_reported {
        eprintln!();
    }
    (outcome, start.elapsed())
}
