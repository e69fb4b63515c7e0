//! Benchmarks of the data planes, the routing mesh, the managers, the CNI plugin and containers.
//!
//! ```text
//!  launch        the process that the user started; all others end with it
//!    └─ supervisor    the same command line with `--dir`, as the first process of new namespaces
//! ```
//!
//! `dataplane` compares our data planes with Docker's and third-party ones:
//!
//! ```text
//!  testbed   two nodes and two containers per layout, in their own namespaces (layout, testbed)
//!     container ─ eth0 ─┐ node ─ eth1 ═ underlay, MTU 1500 ═ eth1 ─ node ┌─ eth0 ─ container
//!       client          └─ data plane under test ═══════════════════════─┘          server
//!  rounds    each runs every test in every testbed, for a moment (measure, traffic, neighbours)
//!  report    work per CPU second; ratios are computed within a round (report, rows, goals)
//! ```
//!
//! Ten benchmarks start whole swarms: `mesh` measures published ports, `managers` the managers,
//! `nodes` how costs grow with the swarm, `churn` whether anything grows with time,
//! `faults` what faults of managers cost, `restart` what a replaced daemon costs,
//! `attach` a job's network, `idle` what an idle node costs, `containers` services with
//! images, and `commands` everyday commands. This program contains their daemon (daemon).
//! `store` embeds nodes instead.
#![forbid(unsafe_code)]

#[cfg(test)]
#[macro_use]
extern crate test_harness;

mod args;
mod attach;
mod churn;
mod commands;
mod compare;
mod containers;
mod daemon;
mod error;
mod faults;
mod goals;
mod idle;
mod json;
mod launch;
mod layout;
mod load;
mod managers;
mod measure;
mod mesh;
mod neighbours;
mod nodes;
mod plan;
mod policy_change;
mod process;
mod report;
mod restart;
mod rows;
mod seconds;
mod store;
mod supervisor;
mod swarms;
mod testbed;
mod traffic;

use std::process::ExitCode;

use clap::Parser as _;
use swarm_client::out;
use swarm_demo::signals;

#[cfg(test)]
use test_harness::main;

#[cfg(not(test))]
use run_benchmark as main;

#[cfg_attr(test, expect(dead_code, reason = "the tests have their own `main`"))]
fn run_benchmark() -> ExitCode {
    if daemon::is_requested::<args::Cli>() {
        return daemon::run();
    }

    signals::unblock_all();
    args::Cli::parse().run().unwrap_or_else(|error| {
        out::stderr_line(format_args!("swarm-bench: {error}"));
        ExitCode::FAILURE
    })
}
