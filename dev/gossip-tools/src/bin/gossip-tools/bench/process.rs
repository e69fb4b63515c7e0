//! An agent as a process: starting it, sending commands, reading its events.

use std::io;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::sync::mpsc::UnboundedSender;
use tokio::time::{Instant, timeout};

use super::args::AgentKind;
use super::events::{Event, Report};
use super::rpc::RpcClient;

/// A running agent. It is killed when this is dropped.
#[derive(Debug)]
pub(crate) struct Process {
    child: Child,
    control: Control,
    /// Process ID.
    pub(crate) id: u32,
}

/// The channel for commands.
#[derive(Debug)]
enum Control {
    Rpc(RpcClient),
    Stdin(ChildStdin),
}

impl Process {
    /// Starts an agent that knows no others.
    pub(crate) async fn start(
        kind: AgentKind,
        number: usize,
        reports: UnboundedSender<Report>,
    ) -> io::Result<Self> {
        let ip = address(number);
        let mut command;
        match kind {
            AgentKind::Serf => {
                command = Command::new("serf");
                command
                    .args([
                        "agent",
                        &format!("-node=n{number}"),
                        &format!("-bind={ip}:{PORT}"),
                    ])
                    .args([&format!("-rpc-addr={ip}:7373"), "-log-level=info"])
                    .stdin(Stdio::null());
            }
            AgentKind::Ours(options) => {
                command = Command::new(agent_program()?);
                command
                    .args([
                        "--bind",
                        &format!("{ip}:{PORT}"),
                        "--name",
                        &format!("n{number}"),
                        "--serf",
                    ])
                    .args(options)
                    .stdin(Stdio::piped());
            }
        }

        let mut child = command
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .spawn()?;
        let id = child.id().unwrap_or_default();
        if let Some(stdout) = child.stdout.take() {
            tokio::spawn(read_events(stdout, kind, number, reports.clone()));
        }

        let control = match child.stdin.take() {
            Some(mut stdin) => {
                // The reply means that the agent is ready.
                send(&mut stdin, "members").await?;
                Control::Stdin(stdin)
            }
            None => {
                let client = RpcClient::connect(ip).await?;
                let _ = reports.send(Report {
                    observer: number,
                    event: Event::Ready,
                    at: Instant::now(),
                });
                Control::Rpc(client)
            }
        };

        Ok(Self { child, control, id })
    }

    /// Joins the agent with this number.
    pub(crate) async fn join(&mut self, number: usize) -> io::Result<()> {
        let peer = format!("{}:{PORT}", address(number));
        match &mut self.control {
            Control::Rpc(client) => client.join(&peer).await,
            Control::Stdin(stdin) => send(stdin, &format!("join {peer}")).await,
        }
    }

    pub(crate) async fn send_event(&mut self) -> io::Result<()> {
        match &mut self.control {
            Control::Rpc(client) => client.event("deploy", "now").await,
            Control::Stdin(stdin) => send(stdin, "event deploy now").await,
        }
    }

    pub(crate) async fn leave(&mut self) -> io::Result<()> {
        match &mut self.control {
            Control::Rpc(client) => client.leave().await,
            Control::Stdin(stdin) => send(stdin, "leave").await,
        }
    }

    /// As `kill -9`.
    pub(crate) fn kill(&mut self) -> io::Result<()> {
        self.child.start_kill()
    }

    /// Kills the process and waits for its end.
    pub(crate) async fn end(mut self) {
        let _ = timeout(TIMEOUT, self.child.kill()).await;
    }
}

async fn send(stdin: &mut ChildStdin, command: &str) -> io::Result<()> {
    timeout(TIMEOUT, stdin.write_all(format!("{command}\n").as_bytes())).await?
}

/// `gossip-agent`, in the directory of this program.
pub(crate) fn agent_program() -> io::Result<PathBuf> {
    let program = std::env::current_exe()?.with_file_name("gossip-agent");
    if program.exists() {
        return Ok(program);
    }
    let error = format!(
        "{} not found: run `cargo build -p gossip-tools` with the same profile",
        program.display()
    );
    Err(io::Error::new(io::ErrorKind::NotFound, error))
}

/// Reads the output of an agent until it ends.
async fn read_events(
    stdout: ChildStdout,
    kind: AgentKind,
    observer: usize,
    reports: UnboundedSender<Report>,
) {
    let mut lines = BufReader::new(stdout).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        let at = Instant::now();
        let event = match kind {
            AgentKind::Serf => parse_serf_log(&line),
            AgentKind::Ours(_) => parse_json_event(&line),
        };
        if let Some(event) = event {
            let _ = reports.send(Report {
                observer,
                event,
                at,
            });
        }
    }
}

fn parse_serf_log(line: &str) -> Option<Event> {
    let (_, message) = line.split_once("] ")?;
    if message.starts_with("agent: Received event: user-event: ") {
        return Some(Event::User);
    }
    if let Some(rest) = message.strip_prefix("serf: EventMemberJoin: ") {
        parse_name(rest).map(Event::Up)
    } else if let Some(rest) = message.strip_prefix("serf: EventMemberFailed: ") {
        parse_name(rest).map(Event::Failed)
    } else if let Some(rest) = message.strip_prefix("serf: EventMemberLeave: ") {
        parse_name(rest).map(Event::Left)
    } else {
        parse_name(message.strip_prefix("memberlist: Suspect ")?).map(Event::Suspect)
    }
}

fn parse_json_event(line: &str) -> Option<Event> {
    let event: Value = serde_json::from_str(line).ok()?;
    let subject = event
        .get("name")
        .and_then(Value::as_str)
        .and_then(parse_name);
    match event.get("event")?.as_str()? {
        "members" => Some(Event::Ready),
        "member-join" => subject.map(Event::Up),
        "member-failed" => subject.map(Event::Failed),
        "member-leave" => subject.map(Event::Left),
        "suspect" => subject.map(Event::Suspect),
        "user" => Some(Event::User),
        _ => None,
    }
}

/// The number of the agent whose name is the first word.
fn parse_name(text: &str) -> Option<usize> {
    let name = text.split_whitespace().next()?;
    name.strip_prefix('n')?.parse().ok()
}

fn address(number: usize) -> Ipv4Addr {
    let subnet = u8::try_from(1 + number / 200).unwrap_or(u8::MAX);
    let host = u8::try_from(1 + number % 200).unwrap_or(u8::MAX);
    Ipv4Addr::new(127, 0, subnet, host)
}

const PORT: u16 = 7946;
const TIMEOUT: Duration = Duration::from_secs(5);
