//! `swarm-bin map`

use serde_json::Value;

use super::{ClientError, OutputArgs, ago::ago, scope::Scope};
use crate::api::{Client, items, number, text};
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
        let mut map = client.get("/diagnosis/map").await?;
        self.scope.limit(&mut map)?;

        let incomplete: Vec<_> = items(&map, "/incomplete_nodes")
            .iter()
            .map(|node| text(node, ""))
            .collect();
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

fn table(map: &Value) -> String {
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
    for entry in items(map, "/connections") {
        table.row([
            peer(entry, "/client"),
            peer(entry, "/server"),
            text(entry, "/port").to_owned(),
            number(entry, "/allowed").to_string(),
            number(entry, "/audited").to_string(),
            number(entry, "/denied").to_string(),
            text(entry, "/rule").to_owned(),
            ago(text(entry, "/last_seen"), clock::unix_seconds()),
        ]);
    }
    table.render()
}

fn peer(entry: &Value, pointer: &str) -> String {
    let peer = entry.pointer(pointer).unwrap_or(&Value::Null);
    match (text(peer, "/kind"), text(peer, "/name").split_once('/')) {
        ("attachment", _) => format!("{} (attachment)", text(peer, "/name")),
        (_, Some((_, "0"))) => "(many addresses)".to_owned(),
        (_, Some((address, _))) if is_routed(entry) => format!("{address} (routed)"),
        (_, Some((address, _))) => address.to_owned(),
        (_, None) => text(peer, "/name").to_owned(),
    }
}

/// YAML that can be copied into a stack file.
fn labels(map: &Value) -> String {
    let mut lines = Vec::new();
    for service in items(map, "/services") {
        let name = text(service, "/name");
        lines.push(format!("{name}:"));

        let suggested = service.get("suggested_labels").and_then(Value::as_object);
        for (key, value) in suggested.into_iter().flatten() {
            lines.push(format!("  {key}: {value}"));
        }

        for entry in items(map, "/connections")
            .iter()
            .filter(|entry| is_unnamed_client(entry, name))
        {
            let client = peer(entry, "/client");
            let port = text(entry, "/port");
            lines.push(format!(
                "  # {client} has used {port} too, but only services can be allowed"
            ));
        }
        lines.extend(
            items(map, "/connections")
                .iter()
                .filter_map(|entry| caveat(entry, name)),
        );
    }
    lines.join("\n")
}

/// Explains why the suggestion for a service is wider than its traffic.
fn caveat(entry: &Value, service: &str) -> Option<String> {
    let (owner, other) = match text(entry, "/rule") {
        "allow-to" => ("/client/name", peer(entry, "/server")),
        _ => ("/server/name", peer(entry, "/client")),
    };
    if text(entry, owner) != service
        || other == service
        || number(entry, "/allowed").max(number(entry, "/audited")) == 0
    {
        return None;
    }

    let port = text(entry, "/port");
    if is_routed(entry) {
        return Some(format!("  # any allow-to would cut off {other} on {port}"));
    }
    (!port.contains('/')).then(|| {
        format!(
            "  # {port} was used with {other}; note that an entry without a port allows all ports"
        )
    })
}

fn is_routed(entry: &Value) -> bool {
    entry.get("is_routed") == Some(&Value::Bool(true))
}

fn is_unnamed_client(entry: &Value, server: &str) -> bool {
    text(entry, "/server/name") == server
        && text(entry, "/rule") == "allow-from"
        && text(entry, "/client/kind") != "service"
        && text(entry, "/client/name") != "swarm.host"
        && number(entry, "/allowed").max(number(entry, "/audited")) > 0
}
