//! The reference binary: a daemon for the `docker` command, the same commands as a client, a demo
//! and a benchmark.
//!
//! ```text
//!   swarm-bin daemon                                       serves the Engine API of one node
//!   swarm-bin swarm | node | network | service | info | …  client commands, as in `docker`
//!   swarm-bin ipam                                         checks that no address is used twice, explains one address
//!   swarm-bin backup | restore                             saves the state of the swarm, and continues with it
//!   swarm-bin demo                                         runs a whole swarm in namespaces on this computer
//!   swarm-bin doctor                                       checks what this computer supports
//!   swarm-bin bench dataplane                              measures the data planes beside Docker's and others
//!   swarm-bin bench mesh                                   measures published ports, and the time of a change
//!   swarm-bin bench managers                               measures writes beside etcd's, restarts and elections
//!   swarm-bin bench faults                                 causes faults of managers under load, and looks for lost writes
//! ```
#![forbid(unsafe_code)]

mod args;
mod daemon;
mod logging;
mod raft_log;

use std::process::ExitCode;

use swarm_client::out;
use swarm_demo::signals;

fn main() -> ExitCode {
    // Does not return in a task's process, which is this program under another name. Must run
    // before there are threads.
    swarm_node::runtime::run_helper_process();
    signals::unblock_all();
    match args::Cli::parse_or_exit().run() {
        Ok(code) => code,
        Err(error) => {
            out::stderr_line(error);
            ExitCode::FAILURE
        }
    }
}
