//! The command line.

use std::ffi::OsString;
use std::process::ExitCode;

use clap::error::ContextKind;
use clap::{CommandFactory as _, Parser, Subcommand};
use swarm_client::api::Client;
use swarm_client::cli::{self, ClientError};
use swarm_client::connection_args::ConnectionArgs;
use swarm_client::out;
use swarm_demo::doctor::{DoctorArgs, ProbeArgs};
use swarm_demo::signals;
use swarm_plugins::PluginsCommand;

use crate::daemon::DaemonArgs;
use crate::enter::EnterArgs;
use crate::error::CommandError;
use crate::interrupt::until_interrupted;
use crate::migrate::MigrateCommand;
use crate::raft_log::RaftLogArgs;

/// Parses the command line and runs the command. The process must still be single-threaded.
pub fn run() -> ExitCode {
    if swarm_plugins::is_plugin() {
        return swarm_plugins::run();
    }

    // Task helpers are this same binary, started with an internal command. In a helper, this call never returns.
    swarm_node::runtime::run_helper_process();
    signals::unblock_all();
    swarm_docker::use_docker_wording();

    Cli::parse_or_exit()
        .run()
        .unwrap_or_else(|error| error.report())
}

/// The definition of the command line, from which man pages and shell completions are generated.
#[must_use]
pub fn command() -> clap::Command {
    Cli::command()
}

/// Multi-host container networking that works with the Docker CLI: daemon, client and demo
#[derive(Debug, Parser)]
#[command(
    version,
    propagate_version = true,
    after_help = "\
Watch a swarm form and survive a node failure (no root needed):
  swarm-bin demo

Keep the demo running, and control it with docker or swarm-bin:
  swarm-bin demo --keep
  DOCKER_HOST=unix:///tmp/swarm-demo.x/master/docker.sock docker node ls
  swarm-bin -H unix:///tmp/swarm-demo.x/master/docker.sock node ls

Run a node on this machine:
  swarm-bin daemon --host unix:///run/swarm-bin.sock --data-dir /var/lib/swarm-bin
  swarm-bin swarm init --advertise-addr eth0

Connect Podman, Nomad or containerd containers across nodes:
  swarm-bin network create --attachable app
  swarm-bin plugins install app"
)]
pub(crate) struct Cli {
    #[command(flatten)]
    connection: ConnectionArgs,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Daemon(DaemonArgs),
    Demo(swarm_demo::DemoArgs),
    DemoKill(swarm_demo::KillArgs),
    DemoStop(swarm_demo::StopArgs),
    Doctor(DoctorArgs),
    Trace(cli::TraceArgs),
    Map(cli::MapArgs),
    Policies(cli::PoliciesArgs),
    Enter(EnterArgs),
    #[command(subcommand)]
    Swarm(cli::SwarmCommand),
    #[command(subcommand)]
    Node(cli::NodeCommand),
    #[command(subcommand)]
    Network(cli::NetworkCommand),
    #[command(subcommand)]
    Service(cli::ServiceCommand),
    #[command(subcommand)]
    Attachment(cli::AttachmentCommand),
    #[command(subcommand)]
    Plugins(PluginsCommand),
    #[command(subcommand)]
    Ipam(cli::IpamCommand),
    Backup(cli::BackupArgs),
    Restore(cli::RestoreArgs),
    #[command(subcommand)]
    Migrate(MigrateCommand),
    RaftLog(RaftLogArgs),
    Events(cli::EventsArgs),
    Info(cli::InfoArgs),
    Version(cli::VersionArgs),
    #[command(subcommand)]
    System(cli::SystemCommand),
    #[command(hide = true)]
    DemoSupervisor(swarm_demo::SupervisorArgs),
    #[command(hide = true)]
    DemoGuard(swarm_demo::GuardArgs),
    #[command(hide = true)]
    DemoNode(swarm_demo::NodeArgs),
    #[command(hide = true)]
    DemoClient(swarm_demo::ClientArgs),
    #[command(hide = true)]
    DoctorProbe(ProbeArgs),
}

impl Cli {
    /// Parses the command line, exiting after `--help` or an error. If the user typed a Docker command that we
    /// don't have, the error suggests an alternative.
    pub(crate) fn parse_or_exit() -> Self {
        let error = match Self::try_parse() {
            Ok(cli) => return cli,
            Err(error) => error,
        };

        let args: Vec<OsString> = std::env::args_os().collect();
        if let Some(advice) = advice(&error, &args) {
            out::stderr_line(advice);
            std::process::exit(error.exit_code());
        }
        error.exit()
    }

    /// Runs the command and returns the exit code of the process.
    ///
    /// # Errors
    ///
    /// The command failed.
    pub(crate) fn run(self) -> Result<ExitCode, CommandError> {
        let host = &self.connection;
        match self.command {
            Command::Daemon(args) => args.run(host)?,
            Command::Demo(args) => return Ok(args.run()?),
            Command::DemoKill(args) => args.run()?,
            Command::DemoStop(args) => args.run()?,
            Command::Doctor(args) => return Ok(args.run(host.daemon()?)),
            Command::Trace(args) => return run_trace(host, args),
            Command::Enter(args) => return Ok(args.run(host.daemon()?)?),
            Command::Migrate(command) => command.run(host)?,
            Command::RaftLog(args) => args.run()?,
            Command::DemoSupervisor(args) => return Ok(args.run()),
            Command::DemoGuard(args) => args.run()?,
            Command::DemoNode(args) => args.run()?,
            Command::DemoClient(args) => args.run()?,
            Command::DoctorProbe(args) => return Ok(args.run()),
            Command::Map(args) => run_client(host, |client| args.run(client))?,
            Command::Policies(args) => run_client(host, |client| args.run(client))?,
            Command::Swarm(command) => run_client(host, |client| command.run(client))?,
            Command::Node(command) => run_client(host, |client| command.run(client))?,
            Command::Network(command) => run_client(host, |client| command.run(client))?,
            Command::Service(command) => run_client(host, |client| command.run(client))?,
            Command::Attachment(command) => run_client(host, |client| command.run(client))?,
            Command::Plugins(command) => command.run(host)?,
            Command::Ipam(command) => run_client(host, |client| command.run(client))?,
            Command::Backup(args) => run_client(host, |client| args.run(client))?,
            Command::Restore(args) => run_client(host, |client| args.run(client))?,
            Command::Events(args) => run_client(host, |client| args.run(client))?,
            Command::Info(args) => run_client(host, |client| args.run(client))?,
            Command::System(command) => command.run(host.daemon()?)?,
            Command::Version(args) => run_client(host, |client| args.run(client))?,
        }

        Ok(ExitCode::SUCCESS)
    }
}

/// Advice for a `docker` command that this program lacks. Only for top-level commands: `node logs`
/// is not `logs`.
fn advice(error: &clap::Error, args: &[OsString]) -> Option<String> {
    let name = error.get(ContextKind::InvalidSubcommand)?.to_string();
    if args
        .iter()
        .skip(1)
        .take_while(|arg| **arg != *name)
        .any(|arg| Cli::command().find_subcommand(arg).is_some())
    {
        return None;
    }

    let advice = advice_for_unknown_command(&name)?;
    Some(format!("swarm-bin has no command `{name}`: {advice}"))
}

/// What to use instead of a command that users of `docker` or `docker compose` may expect.
fn advice_for_unknown_command(name: &str) -> Option<&'static str> {
    Some(match name {
        "up" | "start" | "run" => {
            "use `swarm-bin demo --keep` to start a local swarm, or `swarm-bin service create` to start a service"
        }
        "down" | "stop" => {
            "use `swarm-bin demo-stop` to stop a demo, or `swarm-bin service rm` to remove a service"
        }
        "ps" => "`swarm-bin service ps SERVICE` lists the tasks of a service",
        "logs" => "`swarm-bin service logs SERVICE` prints the output of a service",
        "ls" => "use `swarm-bin service ls`, `node ls` or `network ls`",
        "stack" | "config" | "secret" => {
            "use the docker command with this daemon, for example `DOCKER_HOST=unix:///run/swarm-bin.sock docker stack deploy`"
        }
        "attach" => "`swarm-bin attachment add` connects a network namespace to a network",
        "exec" | "build" | "pull" | "images" => {
            "use your container runtime; `swarm-bin plugins install` connects it to the swarm's networks"
        }
        _ => return None,
    })
}

/// Runs a trace. Ctrl-C counts as a failure, because the connection has not been shown to work.
fn run_trace(host: &ConnectionArgs, args: cli::TraceArgs) -> Result<ExitCode, CommandError> {
    let mut code = ExitCode::FAILURE;
    run_client(host, |client| async {
        code = args.run(client).await?;
        Ok(())
    })?;
    Ok(code)
}

/// Runs a client command until it ends or is interrupted with Ctrl-C.
fn run_client<F>(
    host: &ConnectionArgs,
    command: impl FnOnce(Client) -> F,
) -> Result<(), CommandError>
where
    F: Future<Output = Result<(), ClientError>>,
{
    let client = Client::verified(host.daemon()?);
    until_interrupted(command(client))?.transpose()?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn no_option_shows_two_defaults_or_an_empty_one() {
        let mut commands = vec![Cli::command()];
        while let Some(mut command) = commands.pop() {
            commands.extend(command.get_subcommands().cloned());

            // The short help describes each option in one line.
            let help = command.render_help();
            for line in help.to_string().lines() {
                let place = format!("{}: {line}", command.get_name());
                assert!(line.matches("[default:").count() <= 1, "{place}");
                assert!(!line.contains("[default: \"\"]"), "{place}");
            }
        }
    }

    #[test]
    fn commands_of_docker_that_are_missing_get_advice() {
        for (line, has_advice) in [
            ("up", true),
            ("-H unix:///a.sock ps", true),
            ("logs web", true),
            ("stack ls", true),
            ("node logs", false),
            ("service up", false),
            ("x", false),
        ] {
            let args: Vec<OsString> = ["swarm-bin"]
                .into_iter()
                .chain(line.split(' '))
                .map(Into::into)
                .collect();
            let error = Cli::try_parse_from(&args).unwrap_err();
            assert_eq!(advice(&error, &args).is_some(), has_advice, "{line}");
        }
    }

    #[test]
    fn documented_command_lines_parse() {
        for line in [
            "swarm init --advertise-addr eth1",
            "node ls",
            "swarm join-token worker",
            "swarm join --token SWMTKN-1-a-b 192.168.99.100:2377",
            "network ls",
            "network inspect ingress",
            "service create --mode replicated --replicas 2 --name helloworld -p 8080:8080 --endpoint-mode vip huyinghuan/helloworld:latest",
            "network create -d overlay helloNet",
            "network create -d overlay --subnet 172.19.0.1/24 --gateway 172.19.0.1 helloNew",
            "-H unix:///a.sock service ps helloworld --json",
            "-H unix:///a.sock ipam audit --json",
            "ipam audit --host unix:///a.sock",
            "ipam explain fd00::1",
            "backup /root/swarm.backup",
            "restore /root/swarm.backup --advertise-addr eth1",
            "demo --keep --json --nodes 5",
            "daemon --host unix:///a.sock --data-dir /a",
        ] {
            let words = std::iter::once("swarm-bin").chain(line.split(' '));
            assert!(Cli::try_parse_from(words).is_ok(), "{line}");
        }
    }
}
