//! `swarm-bin info` and `swarm-bin version`

use serde_json::{Value, json};

use super::{ClientError, OutputArgs};
use crate::api::{Client, items, number, text};
use crate::out;

/// Shows the daemon's settings and its role in the swarm
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct InfoArgs {
    #[command(flatten)]
    output: OutputArgs,
}

/// Shows the versions of this program and of the daemon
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
    /// The daemon does not answer, or the command failed.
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
    /// The daemon does not answer, or the command failed.
    pub async fn run(self, client: Client) -> Result<(), ClientError> {
        let client_version = env!("CARGO_PKG_VERSION");
        let answer = client.get("/version").await;
        let server = answer.as_ref().unwrap_or(&Value::Null);
        self.output.print(&json!({"Client": {"Version": client_version}, "Server": server}), |versions| {
            let mut lines = vec![format!("Client:\n Version:      {client_version}")];
            if versions.get("Server").is_some_and(|server| !server.is_null()) {
                lines.push(format!(
                    "\nServer:\n Version:      {}\n API version:  {} (minimum version {})\n OS/Arch:      {}/{}",
                    text(server, "/Version"),
                    text(server, "/ApiVersion"),
                    text(server, "/MinAPIVersion"),
                    text(server, "/Os"),
                    text(server, "/Arch"),
                ));
            }
            lines.join("\n")
        });
        answer.map(drop).map_err(ClientError::from)
    }
}

fn format_info(info: &Value) -> String {
    let swarm = info.get("Swarm").cloned().unwrap_or_default();
    let mut lines = vec![
        format!("Name: {}", text(info, "/Name")),
        format!("Server Version: {}", text(info, "/ServerVersion")),
        format!("Operating System: {}", text(info, "/OperatingSystem")),
        format!("Kernel Version: {}", text(info, "/KernelVersion")),
        format!("CPUs: {}", number(info, "/NCPU")),
        format!("Data Directory: {}", text(info, "/DockerRootDir")),
        format!("Swarm: {}", text(&swarm, "/LocalNodeState")),
    ];
    if !text(&swarm, "/Error").is_empty() {
        lines.push(format!(" Error: {}", text(&swarm, "/Error")));
    }
    if !text(&swarm, "/NodeID").is_empty() {
        let is_manager = swarm
            .get("ControlAvailable")
            .and_then(Value::as_bool)
            .unwrap_or_default();
        lines.push(format!(
            " NodeID: {}\n Is Manager: {is_manager}",
            text(&swarm, "/NodeID")
        ));
        if is_manager {
            lines.push(format!(" ClusterID: {}", text(&swarm, "/Cluster/ID")));
            lines.push(format!(
                " Managers: {}\n Nodes: {}",
                number(&swarm, "/Managers"),
                number(&swarm, "/Nodes")
            ));
        }
        lines.push(format!(
            " Node Address: {}\n Manager Addresses:",
            text(&swarm, "/NodeAddr")
        ));
        lines.extend(
            items(&swarm, "/RemoteManagers")
                .iter()
                .map(|peer| format!("  {}", text(peer, "/Addr"))),
        );
    }
    for warning in items(info, "/Warnings") {
        out::stderr_line(format_args!(
            "WARNING: {}",
            warning.as_str().unwrap_or_default()
        ));
    }
    lines.join("\n")
}
