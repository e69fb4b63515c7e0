//! Simulates clusters and measures how long it takes until all nodes agree, and their traffic.

mod args;
mod picture;
mod table;

use std::error::Error;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use gossip_tools::sim::World;
use gossip_tools::sim::scenario::{Outcome, Plan};

pub(crate) use self::args::Args;
use self::table::Table;

pub(crate) fn run(args: &Args) -> Result<ExitCode, Box<dyn Error>> {
    if let Some(file) = &args.picture {
        picture::draw(file, args)?;
        return Ok(ExitCode::SUCCESS);
    }

    let plan = args.plan();
    let mut table = Table::new(format!("{}/n{}", plan.scenario, plan.nodes), args.seeds);
    let mut violations = Vec::new();
    for seed in args.seed..args.seed + args.seeds {
        let (outcome, wall) = run_seed(&plan, seed, &format!("seed {seed}"));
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
        Ok(ExitCode::SUCCESS)
    } else {
        Err("the nodes violated rules of the protocol".into())
    }
}

/// Runs one simulation. Prints the progress to standard error if it takes long.
fn run_seed(plan: &Plan, seed: u64, title: &str) -> (Outcome, Duration) {
    let start = Instant::now();
    let mut next_report = start + Duration::from_secs(3);
    let mut has_reported = false;
    let outcome = plan.run(seed, &mut |world: &World| {
        if Instant::now() >= next_report {
            next_report = Instant::now() + Duration::from_secs(1);
            has_reported = true;
            let simulated = world.elapsed().as_secs();
            let real = start.elapsed().as_secs();
            let datagrams = world.traffic.datagrams;
            eprint!("\r{title}: {simulated} s simulated in {real} s, {datagrams} datagrams   ");
        }
    });
    if has_reported {
        eprintln!();
    }
    (outcome, start.elapsed())
}
