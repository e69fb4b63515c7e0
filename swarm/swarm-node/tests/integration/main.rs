//! Whole clusters in network namespaces: real daemons, packets and crashes. Requires root or user
//! namespaces.
//!
//! `cargo test -p swarm-node --test cluster
//! NAME` runs the scenarios whose name contains `NAME`, `-- --list` lists them. A failed scenario
//! prints the log events of all nodes. Those with `--ignored` are measurements that take minutes.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::print_stdout,
    clippy::disallowed_methods
)]
#![allow(
    clippy::disallowed_types,
    clippy::wildcard_enum_match_arm,
    missing_docs,
    unreachable_pub,
    reason = "tests"
)]

mod addresses;
mod certificates;
mod client;
mod cluster;
mod connections;
mod data_planes;
mod failures;
mod firewalls;
mod hosts;
mod ipv6;
mod recovery;
mod scenarios;
mod services;
mod specs;
mod timeline;

use libtest_mimic::{Arguments, Trial};
use overlay_linux::userns::{self, Namespaces};

fn main() {
    swarm_node::runtime::run_helper_process();
    let mut args = Arguments::from_args();
    args.test_threads = Some(1); // in this thread, which has the namespaces
    if !args.list {
        if !nix::unistd::geteuid().is_root()
            && let Err(error) = userns::enter_as_root()
        {
            println!("skipped: cluster tests: {error}");
            return;
        }
        userns::unshare(Namespaces::MOUNT).unwrap();
    }
    let scenarios = scenarios::ALL.iter().map(|scenario| (scenario, false));
    let scenarios = scenarios.chain(scenarios::LONG.iter().map(|scenario| (scenario, true)));
    let trials = scenarios.map(|((name, scenario), is_long)| {
        let trial = Trial::test(*name, || {
            scenario();
            Ok(())
        });
        trial.with_ignored_flag(is_long)
    });
    libtest_mimic::run(&args, trials.collect()).exit();
}
