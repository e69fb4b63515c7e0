//! `swarm-bin info` and `swarm-bin version`

use serde_json::json;
use swarm_api::{SwarmInfoView, SystemInfo, SystemVersion};

use super::{ClientError, OutputArgs, print_warnings};
use crate::api::{Client, with_own_commands};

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
        self.output
            .print(&client.get_as("/info").await?, format_info);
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
        let answer = client.get_as::<SystemVersion>("/version").await;
        let versions = json!({
            "Client": {"Version": env!("CARGO_PKG_VERSION")},
            "Server": answer.as_ref().ok(),
        });
        self.output
            .print(&versions, |_| format_versions(answer.as_ref().ok()));

        answer?;
        Ok(())
    }
}

fn format_versions(server: Option<&SystemVersion>) -> String {
    let client = format!("Client:\n Version:      {}", env!("CARGO_PKG_VERSION"));
    let Some(server) = server else {
        return client;
    };

    format!(
        "{client}\n\nServer:\n Version:      {}\n API version:  {} (minimum version {})\n OS/Arch:      {}/{}",
        server.version, server.api_version, server.min_api_version, server.os, server.arch,
    )
}

fn format_info(info: &SystemInfo) -> String {
    let swarm = &info.swarm;
    let mut lines = vec![
        format!("Name: {}", info.name),
        format!("Server Version: {}", info.server_version),
        format!("Operating System: {}", info.operating_system),
        format!("Kernel Version: {}", info.kernel_version),
        format!("CPUs: {}", info.cpus),
        format!("Data Directory: {}", info.swarm_data_dir),
        format!("Container Engine: {}", describe_engine(info)),
        format!("Swarm: {}", swarm.local_node_state),
    ];
    if !swarm.error.is_empty() {
        lines.push(format!(" Error: {}", with_own_commands(&swarm.error)));
    }
    if !swarm.node_id.is_empty() {
        lines.extend(membership_lines(swarm));
    }

    print_warnings(&info.warnings);
    lines.join("\n")
}

/// Describes the container engine, given the response to `GET /info`.
pub fn describe_engine(info: &SystemInfo) -> String {
    let Some(engine) = &info.container_engine else {
        return "none; to run registry images, install Docker or Podman and restart the daemon"
            .to_owned();
    };

    let socket = &engine.socket;
    if !engine.error.is_empty() {
        return format!("not available at {socket}");
    }
    format!("{} {} at {socket}", engine.name, engine.version)
}

/// The lines of `info` for a node that is in a swarm.
fn membership_lines(swarm: &SwarmInfoView) -> Vec<String> {
    let is_manager = swarm.control_available;
    let mut lines = vec![
        format!(" NodeID: {}", swarm.node_id),
        format!(" Is Manager: {is_manager}"),
    ];
    if is_manager {
        let cluster = swarm.cluster.as_ref().map_or("", |cluster| &cluster.id);
        lines.push(format!(" ClusterID: {cluster}"));
        lines.push(format!(" Managers: {}", swarm.managers));
        lines.push(format!(" Nodes: {}", swarm.nodes));
    }

    lines.push(format!(" Node Address: {}", swarm.node_addr));
    lines.push(" Manager Addresses:".to_owned());
    for manager in &swarm.remote_managers {
        lines.push(format!("  {}", manager.addr));
    }
    lines
}
