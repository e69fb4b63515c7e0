//! `swarm-bin trace`

use std::process::ExitCode;

use swarm_node::diagnosis::{Outcome, Step, Trace, TraceRequest};

use super::{ClientError, OutputArgs, keyword};
use crate::api::{Client, with_own_commands};

/// Follows a connection with real probes, and shows where it fails
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
Run this on a manager. It resolves the name as the source would, sends many flows with small and full-size packets,
and counts them at each hop in both directions. A cause is only reported if there is evidence for it. The exit code is
0 if the probes connect, even with warnings, and 1 otherwise.

A service is probed from one task on each of up to 8 nodes, to up to 32 backends. TCP servers see a connection or two
without data; UDP servers receive datagrams of white space. Another node connects in place of an outside client.

Examples:
  swarm-bin trace web db:5432                 # between services
  swarm-bin trace web.2 tasks.db:5432         # from one task to each task
  swarm-bin trace web example.com:443         # out of the swarm
  swarm-bin trace 203.0.113.9 node01:8080     # from outside to a published port
  swarm-bin trace node02 '[fd00::1]:53/udp' --json")]
pub struct TraceArgs {
    #[command(flatten)]
    output: OutputArgs,
    /// A service, a task such as web.1, an attachment, a node, or the address of a client
    source: String,
    /// A name or an address, and a port
    #[arg(value_name = "DESTINATION:PORT[/udp]")]
    destination: String,
}

impl TraceArgs {
    /// Runs the trace and prints it. The exit code says whether the connection works.
    ///
    /// # Errors
    ///
    /// The daemon does not respond, or rejects the request.
    pub async fn run(self, client: Client) -> Result<ExitCode, ClientError> {
        let request = TraceRequest::new(self.source, self.destination);
        let mut trace: Trace = client.post_as("/diagnosis/trace", &request).await?;
        for step in &mut trace.steps {
            step.remedy = step.remedy.as_deref().map(with_own_commands);
        }
        self.output.print(&trace, describe);

        Ok(if trace.connected {
            ExitCode::SUCCESS
        } else {
            ExitCode::FAILURE
        })
    }
}

fn describe(trace: &Trace) -> String {
    let source = &trace.source;
    let destination = &trace.destination;
    let mut lines = vec![format!("From {source} to {destination}"), String::new()];

    let steps = &trace.steps;
    for step in steps {
        let outcome = match step.outcome {
            Outcome::Ok => "ok",
            Outcome::Skipped => "skipped",
            Outcome::Warning => "WARNING",
            Outcome::Failed => "FAILED",
        };
        let kind = keyword(step.kind);
        let configured = &step.configured;
        lines.push(format!("{outcome:8}{kind:9}{configured}"));
        let observed = step.observed.replace(". ", &format!(".\n{:23}", ""));
        lines.push(format!("{:17}seen: {observed}", ""));
    }

    lines.push(String::new());
    let warnings: Vec<_> = steps
        .iter()
        .filter(|step| step.outcome == Outcome::Warning)
        .collect();
    for step in &warnings {
        lines.push(format!("Warning: {}", remedy(step).replace('\n', "\n  ")));
    }

    if trace.connected && warnings.is_empty() {
        lines.push("Connected.".to_owned());
    } else if trace.connected {
        lines.push("The probes got through, but real clients may not.".to_owned());
    } else {
        let remedy = steps.last().map_or("", remedy);
        lines.push(format!("Not connected. {}", remedy.replace('\n', "\n  ")));
    }
    lines.join("\n")
}

fn remedy(step: &Step) -> &str {
    step.remedy.as_deref().unwrap_or_default()
}
