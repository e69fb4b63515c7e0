//! Measures clusters of real processes: Debian's `serf` and `gossip-agent`, alternately, in their
//! own namespaces.
//!
//! ```text
//!   bench ── unshare ──▶ bench --inside ────────────┬── agent n0   127.0.1.1:7946
//!       stdin stays open: when it ends, all end     ├── agent n1   127.0.1.2:7946
//!                                                   └── ...        commands by pipe or RPC, events on stdout
//! ```

mod args;
mod cluster;
mod events;
mod namespaces;
mod process;
mod report;
mod rounds;
mod rpc;
mod usage;

use std::error::Error;
use std::process::ExitCode;

use tokio::io::AsyncReadExt;

pub(crate) use self::args::Args;

pub(crate) fn run(args: &Args) -> Result<ExitCode, Box<dyn Error>> {
    if args.inside {
        measure(args)
    } else {
        namespaces::run_inside()
    }
}

/// Runs all rounds. This is the first process of its namespace, so all others end with it.
fn measure(args: &Args) -> Result<ExitCode, Box<dyn Error>> {
    namespaces::enable_loopback()?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let report = runtime.block_on(async {
        tokio::select! {
            report = rounds::run(args) => report,
            () = end_of_input() => Err("interrupted".into()),
        }
    });
    // A thread still reads standard input.
    runtime.shutdown_background();
    let report = report?;
    if args.json {
        println!("{}", report.json())
    } else {
        print!("{report}")
    }
    Ok(if report.failures.is_empty() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

/// Returns when the parent process has ended.
async fn end_of_input() {
    let mut buffer = [0; 64];
    let mut stdin = tokio::io::stdin();
    while stdin.read(&mut buffer).await.is_ok_and(|len| len > 0) {}
}
