//! The user's commands. Each is sent to the local host as JSON, over a Unix socket.

use std::os::unix::{fs::DirBuilderExt, net};
use std::{fs, net::Shutdown, path::Path, time::Duration};

use swarm_node::{Node, Role};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::timeout;

use crate::state::{JOBS, Job, LEADER, NETWORKS, State, reports};
use crate::{Result, USAGE};

const SOCKET: &str = "control/socket";

/// Sends a command to the orchestrator that runs in `dir`, and returns its output.
pub(crate) fn ask(dir: &Path, args: &[&str]) -> Result<String> {
    let stream = net::UnixStream::connect(dir.join(SOCKET))
        .map_err(|error| format!("no orchestrator runs in this directory: {error}"))?;
    serde_json::to_writer(&stream, args)?;
    stream.shutdown(Shutdown::Write)?;

    let reply: std::result::Result<String, String> = serde_json::from_reader(stream)?;
    Ok(reply?)
}

pub(crate) async fn serve(node: &Node) -> Result<()> {
    // Whoever can connect can run programs on all hosts, so the socket is in a private directory.
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create("control")?;
    let _ = fs::remove_file(SOCKET);
    let listener = UnixListener::bind(SOCKET)?;

    loop {
        let (stream, _) = listener.accept().await?;
        tokio::spawn(answer(node.clone(), stream));
    }
}

async fn answer(node: Node, mut stream: UnixStream) -> Result<()> {
    let mut request = Vec::new();
    stream.read_to_end(&mut request).await?;
    let args: Vec<String> = serde_json::from_slice(&request)?;
    let args: Vec<&str> = args.iter().map(String::as_str).collect();

    let reply = execute(&node, &args)
        .await
        .map_err(|error| format!("{error:#}"));
    Ok(stream.write_all(&serde_json::to_vec(&reply)?).await?)
}

async fn execute(node: &Node, args: &[&str]) -> Result<String> {
    match args {
        ["ticket", "manager"] => Ok(node.cluster().ticket(Role::Manager).await?.to_string()),
        ["ticket", "worker"] => Ok(node.cluster().ticket(Role::Worker).await?.to_string()),
        ["submit", name, network, command @ ..] => submit(node, name, network, command).await,
        ["remove", name] => {
            node.store().delete(format!("{JOBS}{name}")).await?;
            Ok(format!("removed {name}"))
        }
        ["jobs"] => list_jobs(node).await,
        ["hosts"] => list_hosts(node),
        ["leader"] => {
            let leader = node.store().get(LEADER).await?.ok_or("no leader yet")?;
            Ok(String::from_utf8(leader.value)?)
        }
        _ => Err(USAGE.into()),
    }
}

async fn submit(node: &Node, name: &str, network: &str, command: &[&str]) -> Result<String> {
    // The name is also used for files and devices.
    let is_valid = name
        .split('-')
        .all(|word| !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_alphanumeric()));
    if !is_valid || name.len() > 15 {
        return Err(
            "a name has up to 15 letters and digits, with optional hyphens between them".into(),
        );
    }
    if !NETWORKS.contains(&network) || command.is_empty() {
        return Err(USAGE.into());
    }

    let job = serde_json::to_vec(&Job {
        network: network.to_owned(),
        command: command.iter().map(ToString::to_string).collect(),
    })?;
    node.store().put(format!("{JOBS}{name}"), job).await?;
    Ok(format!("submitted {name}"))
}

async fn list_jobs(node: &Node) -> Result<String> {
    let mut state = State::new(node);
    timeout(Duration::from_secs(10), state.refresh())
        .await
        .map_err(|_| "this host cannot reach a leader")??;
    let peers = node.cluster().peers()?;

    let mut lines = Vec::new();
    for (job, _) in state.list(JOBS) {
        let Some(host) = peers
            .iter()
            .find(|peer| state.host_of(job) == Some(peer.id))
        else {
            lines.push(format!("{job} is waiting for a host"));
            continue;
        };

        // A compromised worker could put escape sequences for the user's terminal into its report.
        let report = state.get(&reports(host.id), job).unwrap_or("no report");
        let report = report.replace(char::is_control, " ");
        lines.push(format!("{job} on {}: {report}", host.hostname));
    }
    Ok(lines.join("\n"))
}

fn list_hosts(node: &Node) -> Result<String> {
    let mut lines = Vec::new();
    for peer in node.cluster().peers()? {
        let health = if peer.is_up { "up" } else { "down" };
        lines.push(format!("{}: {:?}, {health}", peer.hostname, peer.role));
    }
    Ok(lines.join("\n"))
}
