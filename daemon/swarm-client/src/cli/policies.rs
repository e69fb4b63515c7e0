//! `swarm-bin policies`

use serde_json::Value;

use super::{ClientError, OutputArgs, scope::Scope};
use crate::api::{Client, items, text};
use crate::table::Table;

/// Shows which services are open, audited or enforced, and which nodes have not applied a change
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
Run it on a manager. It asks every node which policies its kernel has.

  MODE         open: no policy; audited: nothing is denied yet; enforced: at least one list is
  ENFORCED     the lists that deny what they do not allow; --json shows their entries
  AUDITED      the lists whose violations are only counted, for `swarm-bin map`
  PENDING ON   the nodes with the service's workloads or ports that have not confirmed its policy

Examples:
  swarm-bin policies           # all services
  swarm-bin policies shop      # one service or stack
  swarm-bin policies --json | jq -e 'all(.nodes[]; .state == \"applied\")'")]
pub struct PoliciesArgs {
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    scope: Scope,
}

impl PoliciesArgs {
    /// Asks all nodes, and prints the result.
    ///
    /// # Errors
    ///
    /// The daemon does not answer or is not a manager, or a service or stack does not exist.
    pub async fn run(self, client: Client) -> Result<(), ClientError> {
        let mut status = client.get("/diagnosis/policies").await?;
        self.scope.limit(&mut status)?;

        self.output.print(&status, |status| {
            format!("{}\n{}", services(status), nodes(status))
        });
        Ok(())
    }
}

fn services(status: &Value) -> String {
    let mut table = Table::new(["SERVICE", "MODE", "ENFORCED", "AUDITED", "PENDING ON"]);
    for service in items(status, "/services") {
        table.row([
            text(service, "/name").to_owned(),
            mode(service),
            lists(service, "enforced"),
            lists(service, "audited"),
            cell(
                items(service, "/pending_nodes")
                    .iter()
                    .map(|node| text(node, "")),
            ),
        ]);
    }
    table.render()
}

fn mode(service: &Value) -> String {
    let mode = text(service, "/mode");
    match text(service, "/closed_by") {
        "" => mode.to_owned(),
        network => format!("{mode} (network {network} is closed)"),
    }
}

fn lists(service: &Value, field: &str) -> String {
    let lists = service.get(field).and_then(Value::as_object);
    cell(lists.into_iter().flatten().map(|(label, _)| label.as_str()))
}

fn cell<'a>(words: impl Iterator<Item = &'a str>) -> String {
    let words: Vec<&str> = words.collect();
    if words.is_empty() {
        return "-".to_owned();
    }
    words.join(", ")
}

fn nodes(status: &Value) -> String {
    let nodes = items(status, "/nodes");
    let pending: Vec<String> = nodes
        .iter()
        .filter(|node| text(node, "/state") != "applied")
        .map(|node| format!("\n  {}: {}", text(node, "/name"), text(node, "/reason")))
        .collect();

    let applied = nodes.len() - pending.len();
    let noun = if nodes.len() == 1 { "node" } else { "nodes" };
    format!(
        "Applied on {applied} of {} {noun}.{}",
        nodes.len(),
        pending.concat()
    )
}
