//! `swarm-bin info` and `swarm-bin version`

use serde_json::{Value, json};

use super::{ClientError, OutputArgs, print_warnings};
use crate::api::{Client, items, number, text, with_own_commands};

/// Shows the daemon's settings and its role in the swarm
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct InfoArgs {
    #[command(flatten)]
    output: OutputArgs,
}

/// Shows the client and daemon versions
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct VersionArgs {
    #[command(flatten)]
    output: OutputArgs,
}

impl InfoArgs {
    /// Runs the command and prints its result.
    ///
    /// # Errors
    ///
    /// The daemon is unreachable, or the command failed.
    pub async fn run(self, client: Client) -> Result<(), ClientError> {
        self.output.print(&client.get("/info").await?, format_info);
        Ok(())
    }
}

impl VersionArgs {
    /// Runs the command and prints its result.
    ///
    /// # Errors
    ///
    /// The daemon is unreachable, or the command failed.
    pub async fn run(self, client: Client) -> Result<(), ClientError> {
        // The client's version is printed even if the daemon does not answer.
        let answer = client.get("/version").await;
        let versions = json!({
            "Client": {"Version": env!("CARGO_PKG_VERSION")},
            "Server": answer.as_ref().ok(),
        });
        self.output.print(&versions, format_versions);

        answer?;
        Ok(())
    }
}

fn format_versions(versions: &Value) -> String {
    let client = format!(
        "Client:\n Version:      {}",
        text(versions, "/Client/Version")
    );
    let Some(server) = versions.get("Server").filter(|server| !server.is_null()) else {
        return client;
    };

    format!(
        "{client}\n\nServer:\n Version:      {}\n API version:  {} (minimum version {})\n OS/Arch:      {}/{}",
        text(server, "/Version"),
        text(server, "/ApiVersion"),
        text(server, "/MinAPIVersion"),
        text(server, "/Os"),
        text(server, "/Arch"),
    )
}

fn format_info(info: &Value) -> String {
    let swarm = info.get("Swarm").cloned().unwrap_or_default();
    let mut lines = vec![
        format!("Name: {}", text(info, "/Name")),
        format!("Server Version: {}", text(info, "/ServerVersion")),
        format!("Operating System: {}", text(info, "/OperatingSystem")),
        format!("Kernel Version: {}", text(info, "/KernelVersion")),
        format!("CPUs: {}", number(info, "/NCPU")),
        format!("Data Directory: {}", text(info, "/SwarmDataDir")),
        format!("Container Engine: {}", describe_engine(info)),
        format!("Swarm: {}", text(&swarm, "/LocalNodeState")),
    ];
    if !text(&swarm, "/Error").is_empty() {
        lines.push(format!(
            " Error: {}",
            with_own_commands(text(&swarm, "/Error"))
        ));
    }
    if !text(&swarm, "/NodeID").is_empty() {
        lines.extend(membership_lines(&swarm));
    }

    print_warnings(info);
    lines.join("\n")
}

/// Describes the container engine, given the response to `GET /info`.
pub fn describe_engine(info: &Value) -> String {
    let Some(engine) = info.get("ContainerEngine") else {
        return "none; to run registry images, install Docker or Podman and restart the daemon"
            .to_owned();
    };

    let socket = text(engine, "/Socket");
    if !text(engine, "/Error").is_empty() {
        return format!("not available at {socket}");
    }
    format!(
        "{} {} at {socket}",
        text(engine, "/Name"),
        text(engine, "/Version")
    )
}

/// The lines of `info` for a node that is in a swarm.
fn membership_lines(swarm: &Value) -> Vec<String> {
    let is_manager = swarm.get("ControlAvailable") == Some(&Value::Bool(true));
    let mut lines = vec![
        format!(" NodeID: {}", text(swarm, "/NodeID")),
        format!(" Is Manager: {is_manager}"),
    ];
    if is_manager {
        lines.push(format!(" ClusterID: {}", text(swarm, "/Cluster/ID")));
        lines.push(format!(" Managers: {}", number(swarm, "/Managers")));
        lines.push(format!(" Nodes: {}", number(swarm, "/Nodes")));
    }

    lines.push(format!(" Node Address: {}", text(swarm, "/NodeAddr")));
    lines.push(" Manager Addresses:".to_owned());
    for manager in items(swarm, "/RemoteManagers") {
        lines.push(format!("  {}", text(manager, "/Addr")));
    }
    lines
}
