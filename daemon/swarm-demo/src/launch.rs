//! `swarm-bin demo`: starts the supervisor, and with it all processes of the demo.

use std::path::PathBuf;
use std::process::{Command, ExitCode};

use serde_json::json;
use swarm_client::out;
use swarm_client::system_error::Context as _;
use swarm_node::runtime::EngineChoice;
use swarm_node::unstable::shell;

use crate::demo_dir::{self, DIRECTORY_PREFIX};
use crate::engine::{DemoEngine, Guard};
use crate::error::DemoError;
use crate::forwarder::PORTS_FILE;
use crate::processes::Processes;
use crate::sandbox::{Sandbox, Supervisor};
use crate::scenario::DEFAULT_TIMEOUT;
use crate::supervisor::RunningDemo;
use crate::topology::MAX_NODES;

/// Runs a complete swarm on this machine, without root, and cleans up afterwards
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
The demo starts each node in its own namespaces, with an interface eth1 numbered from 192.168.99.100. It forms a swarm,
runs a web service on port 8080 and sends requests through every node. Then it powers off a node to show the recovery.

With --keep, the swarm stays up and you can watch it and inject faults from a web page. Published ports are forwarded to
localhost. Images such as nginx run in your Docker or Podman, provided that you have access to its socket.

Examples:
  swarm-bin demo                    runs all steps; the exit code is 0 if every step succeeded
  swarm-bin demo --nodes 5 --json   prints the measurements as one JSON object to standard output
  swarm-bin demo --keep             leaves the swarm running and prints the URL of its web page
  swarm-bin demo --keep --bare      starts three nodes without a swarm: try `docker swarm init --advertise-addr eth1`")]
pub struct DemoArgs {
    /// Number of nodes; the first one is the manager
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(2..=i64::from(MAX_NODES)))]
    nodes: u8,
    /// Number of requests through each node
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u16).range(2..))]
    requests: u16,
    /// Skips the power failure and leaves the swarm running in the background
    #[arg(long)]
    keep: bool,
    /// With --keep: starts only the nodes and their daemons, without a swarm
    #[arg(long, requires = "keep")]
    bare: bool,
    /// With --keep: the container engine to use; a Docker or Podman socket, `auto` or `none`
    #[arg(long, requires = "keep", value_name = "SOCKET", default_value = "auto")]
    engine: EngineChoice,
    /// Prints detailed measurements as JSON, or with --keep, how to reach the nodes
    #[arg(long)]
    json: bool,
    /// Overall timeout; raising it also extends the timeout of each step
    #[arg(long, default_value_t = DEFAULT_TIMEOUT, value_name = "SECONDS")]
    timeout: u64,
}

impl DemoArgs {
    /// Runs the demo, or starts it in the background.
    ///
    /// # Errors
    ///
    /// The demo did not start, or its supervisor was killed.
    pub fn run(self) -> Result<ExitCode, DemoError> {
        let mut command = Command::new("/proc/self/exe");
        command.arg("demo-supervisor").args(self.supervisor_args());

        // The scenario only runs the built-in image, so an engine is useful only with `--keep`.
        let choice = if self.keep {
            &self.engine
        } else {
            &EngineChoice::None
        };
        let engine = DemoEngine::find(choice)?;

        let mut guard = None;
        if let Some(socket) = engine.socket() {
            command.arg("--engine").arg(socket);
            guard = Some(Guard::start().context("start the guard")?);
        }

        let sandbox = Sandbox::create(DIRECTORY_PREFIX)?;
        let Some(Supervisor {
            mut process,
            output,
        }) = sandbox.run(command)?
        else {
            return Ok(ExitCode::FAILURE);
        };

        // A supervisor that keeps running has printed a description of its nodes.
        if self.keep
            && let Ok(demo) = serde_json::from_str(&output)
        {
            demo_dir::write_process_id(sandbox.dir(), process.id())?;
            if let Some(guard) = guard {
                guard.watch(sandbox.dir()).context("start the guard")?;
            }

            self.print_running_demo(&sandbox, process.id(), demo, &engine);
            sandbox.keep();
            return Ok(ExitCode::SUCCESS);
        }

        // The supervisor has exited. If the demo failed, it has already printed why.
        match process.wait().context("wait for the supervisor")?.code() {
            Some(0) if !self.keep => {
                if self.json {
                    out::line(output);
                }
                Ok(ExitCode::SUCCESS)
            }
            Some(_) => Ok(ExitCode::FAILURE),
            None => Err(DemoError::SupervisorKilled),
        }
    }

    fn supervisor_args(&self) -> Vec<String> {
        let mut args = vec![
            format!("--nodes={}", self.nodes),
            format!("--requests={}", self.requests),
            format!("--timeout={}", self.timeout),
        ];
        if self.keep {
            args.push("--keep".to_owned());
        }
        if self.bare {
            args.push("--bare".to_owned());
        }
        args
    }

    /// Prints instructions for a running demo. The supervisor reports PIDs from its own namespace, so they have to
    /// be translated before the user can pass them to `nsenter`.
    fn print_running_demo(
        &self,
        sandbox: &Sandbox,
        supervisor_pid: u32,
        demo: RunningDemo,
        engine: &DemoEngine,
    ) {
        let program = std::env::current_exe().unwrap_or_else(|_| PathBuf::from("swarm-bin"));
        let (program, dir) = (program.display(), sandbox.dir().display());
        let stop_command = shell!("{program} demo-stop {dir}", program, dir).to_string();

        let processes = Processes::read();
        let mut demo = with_outer_pids(demo, &stop_command, |pid| {
            processes.outer_pid(supervisor_pid, pid)
        });
        demo.engine = engine.json();
        demo.ports_file = sandbox.dir().join(PORTS_FILE).display().to_string();

        if self.json {
            out::line(json!(demo));
            return;
        }

        // Without a swarm there is no service on which to watch a power cut.
        let kill_command = (!self.bare).then(|| format!("{program} demo-kill"));
        out::line(instructions(
            &demo,
            engine,
            sandbox.in_user_namespace(),
            kill_command.as_deref(),
        ));
    }
}

/// Translates the PIDs in the supervisor's description into our PID namespace, and adds the stop command.
fn with_outer_pids(
    mut demo: RunningDemo,
    stop_command: &str,
    outer_pid: impl Fn(u32) -> Option<u32>,
) -> RunningDemo {
    for node in &mut demo.nodes {
        node.pid = node.pid.and_then(&outer_pid);
        node.daemon_pid = node.daemon_pid.and_then(&outer_pid);
    }
    demo.client.pid = demo.client.pid.and_then(&outer_pid);
    stop_command.clone_into(&mut demo.stop);
    demo
}

/// Returns the text that explains how to use a running demo.
fn instructions(
    demo: &RunningDemo,
    engine: &DemoEngine,
    in_user_namespace: bool,
    kill_command: Option<&str>,
) -> String {
    let nsenter = if in_user_namespace {
        "nsenter --preserve-credentials -U"
    } else {
        "nsenter"
    };

    let nodes = &demo.nodes;

    let mut lines = vec!["\nThe demo is now running in the background.".to_owned()];
    lines.push("\nPoint docker or swarm-bin at one of its nodes:".to_owned());
    for node in nodes {
        lines.push(shell!("  export DOCKER_HOST={host}", host = node.docker_host).into());
    }

    lines.push("\nOpen a shell on a node, or on the client outside the swarm:".to_owned());
    let shells = nodes.iter().map(|node| (node.name.as_str(), node.pid));
    for (name, pid) in shells.chain([("client", demo.client.pid)]) {
        let pid = pid.unwrap_or(0);
        lines.push(format!("  {nsenter} -t {pid} -n -m -u -p    # {name}"));
    }

    lines.push(format!("\n{}", engine.explain()));
    lines.push(format!(
        "Published ports are forwarded to localhost, as listed in {}",
        shell!("{file}", file = demo.ports_file)
    ));

    if let Some(kill_command) = kill_command {
        lines.push(format!(
            "\nThe service is at {} and stays up when you power off a node:\n  {kill_command}",
            demo.url
        ));
    }
    lines.push(format!("\nWhen you are done:\n  {}", demo.stop));

    // The web page is the best place to start, so it comes last, where it cannot scroll off the screen.
    lines.push(format!(
        "\nWatch the swarm, and try to break it, in your browser:\n\n  {}\n",
        demo.web_url
    ));
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use serde_json::from_value;

    use super::*;

    #[test]
    fn instructions_contain_the_callers_process_ids() {
        let demo = json!({
            "nodes": [{"name": "master", "docker_host": "unix:///t/master/docker.sock", "pid": 7, "daemon_pid": 9}],
            "client": {"pid": 8},
        });
        let demo = from_value(demo).unwrap();
        let demo = with_outer_pids(demo, "swarm-bin demo-stop /t", |pid| Some(pid + 500));
        let printed = json!(demo);
        assert_eq!(printed["nodes"][0]["pid"], 507);
        assert_eq!(printed["nodes"][0]["daemon_pid"], 509);
        assert_eq!(
            (&printed["client"]["pid"], &printed["stop"]),
            (&json!(508), &json!("swarm-bin demo-stop /t"))
        );
        let text = instructions(&demo, &DemoEngine::Absent(String::new()), true, None);
        assert!(
            text.contains("export DOCKER_HOST=unix:///t/master/docker.sock"),
            "{text}"
        );
        assert!(
            text.contains("nsenter --preserve-credentials -U -t 507 -n -m -u -p"),
            "{text}"
        );
    }
}
