//! `swarm-bin map`

use serde_json::json;
use swarm_node::unstable::diagnosis::{ConnectionMap, MapEntry, MapPeer};
use swarm_state::spec::AccessRule;

use super::{ClientError, OutputArgs, ago::ago, scope::Scope};
use crate::api::Client;
use crate::table::Table;
use crate::{clock, out};

/// Shows which services talk to each other, and suggests access policies
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
Run it on a manager. The nodes count connections all the time, by service and port. They forget an
entry 25 hours after its last connection, and all entries when their daemon restarts.

  ALLOWED   connections that a policy has allowed, or for which there was none
  AUDITED   connections that have passed only because their list is audited, with the label
            policy-mode=audit or one such as audit-allow-from
  DENIED    attempts that a policy has refused

LAST SEEN is when the last of them was counted, up to a minute after it was made.

Examples:
  swarm-bin map                # look at the whole swarm
  swarm-bin map db             # only the connections from and to one service
  swarm-bin map --stack shop   # the connections within, into and out of a stack
  swarm-bin map --labels db    # the labels for a stack file, under deploy.labels
  swarm-bin map --json")]
pub struct MapArgs {
    #[command(flatten)]
    output: OutputArgs,
    /// Prints the labels that allow exactly the connections that have passed
    #[arg(long)]
    labels: bool,
    #[command(flatten)]
    scope: Scope,
}

impl MapArgs {
    /// Asks all nodes, and prints the map.
    ///
    /// # Errors
    ///
    /// The daemon does not answer or is not a manager, or a service or stack does not exist.
    pub async fn run(self, client: Client) -> Result<(), ClientError> {
        let mut map: ConnectionMap = client.get_as("/diagnosis/map").await?;
        let names = map
            .services
            .iter()
            .map(|service| (&service.name, &service.stack));
        if let Some(selected) = self.scope.select(names)? {
            map.services
                .retain(|service| selected.contains(&service.name));
            map.connections.retain(|entry| {
                [&entry.client, &entry.server]
                    .iter()
                    .any(|peer| matches!(peer, MapPeer::Service(name) if selected.contains(name)))
            });
        }

        let incomplete = &map.incomplete_nodes;
        if !incomplete.is_empty() {
            out::warning(format!(
                "connections on these nodes may be missing: {}",
                incomplete.join(", ")
            ));
        }

        self.output
            .print(&map, if self.labels { labels } else { table });
        Ok(())
    }
}

fn table(map: &ConnectionMap) -> String {
    let mut table = Table::new([
        "CLIENT",
        "SERVER",
        "PORT",
        "ALLOWED",
        "AUDITED",
        "DENIED",
        "LABEL",
        "LAST SEEN",
    ]);
    for entry in &map.connections {
        table.row([
            peer(entry, &entry.client),
            peer(entry, &entry.server),
            entry.port.clone(),
            entry.allowed.to_string(),
            entry.audited.to_string(),
            entry.denied.to_string(),
            entry.rule.label().to_owned(),
            ago(entry.last_seen, clock::unix_seconds()),
        ]);
    }
    table.render()
}

fn peer(entry: &MapEntry, peer: &MapPeer) -> String {
    match peer {
        MapPeer::Service(name) => name.clone(),
        MapPeer::Attachment(name) => format!("{name} (attachment)"),
        MapPeer::Address(net) if net.prefix_len() == 0 => "(many addresses)".to_owned(),
        MapPeer::Address(net) if entry.is_routed => format!("{} (routed)", net.addr()),
        MapPeer::Address(net) => net.addr().to_string(),
    }
}

/// YAML that can be copied into a stack file.
fn labels(map: &ConnectionMap) -> String {
    let mut lines = Vec::new();
    for service in &map.services {
        let name = &service.name;
        lines.push(format!("{name}:"));

        for (key, value) in &service.suggested_labels {
            lines.push(format!("  {key}: {}", json!(value)));
        }

        for entry in map
            .connections
            .iter()
            .filter(|entry| is_unnamed_client(entry, name))
        {
            let client = peer(entry, &entry.client);
            let port = &entry.port;
            lines.push(format!(
                "  # {client} has used {port} too, but only services can be allowed"
            ));
        }
        lines.extend(
            map.connections
                .iter()
                .filter_map(|entry| caveat(entry, name)),
        );
    }
    lines.join("\n")
}

/// Explains why the suggestion for a service is wider than its traffic.
fn caveat(entry: &MapEntry, service: &str) -> Option<String> {
    let (owner, other) = match entry.rule {
        AccessRule::AllowTo => (&entry.client, peer(entry, &entry.server)),
        AccessRule::AllowFrom | AccessRule::PublishFrom => {
            (&entry.server, peer(entry, &entry.client))
        }
    };
    if !is_named(owner, service) || other == service || entry.allowed.max(entry.audited) == 0 {
        return None;
    }

    let port = &entry.port;
    if entry.is_routed {
        return Some(format!("  # any allow-to would cut off {other} on {port}"));
    }
    (!port.contains('/')).then(|| {
        format!(
            "  # {port} was used with {other}; note that an entry without a port allows all ports"
        )
    })
}

fn is_named(peer: &MapPeer, wanted: &str) -> bool {
    matches!(peer, MapPeer::Service(name) | MapPeer::Attachment(name) if name == wanted)
}

fn is_unnamed_client(entry: &MapEntry, server: &str) -> bool {
    is_named(&entry.server, server)
        && entry.rule == AccessRule::AllowFrom
        && !matches!(entry.client, MapPeer::Service(_))
        && !is_named(&entry.client, "swarm.host")
        && entry.allowed.max(entry.audited) > 0
}
