//! `swarm-bin policies`

use swarm_node::unstable::diagnosis::policies::{PolicyStatus, Progress, ServiceStatus};

use super::{ClientError, OutputArgs, keyword, scope::Scope};
use crate::api::Client;
use crate::table::Table;

/// Shows which services are open, audited or enforced, and which nodes have not applied a change
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
Run it on a manager. It asks every node which policies its kernel has.

  MODE         open: no policy; audited: nothing is denied yet; enforced: at least one list is;
               bypassed: a member has a way out through another network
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
        let mut status: PolicyStatus = client.get_as("/diagnosis/policies").await?;
        let names = status
            .services
            .iter()
            .map(|service| (&service.name, &service.stack));
        if let Some(selected) = self.scope.select(names)? {
            status
                .services
                .retain(|service| selected.contains(&service.name));
        }

        self.output.print(&status, |status| {
            format!("{}\n{}", services(status), nodes(status))
        });
        Ok(())
    }
}

fn services(status: &PolicyStatus) -> String {
    let mut table = Table::new(["SERVICE", "MODE", "ENFORCED", "AUDITED", "PENDING ON"]);
    for service in &status.services {
        table.row([
            service.name.clone(),
            mode(service),
            cell(service.enforced.keys()),
            cell(service.audited.keys()),
            cell(service.pending_nodes.iter()),
        ]);
    }
    table.render()
}

fn mode(service: &ServiceStatus) -> String {
    let mode = keyword(service.mode);
    match &service.closed_by {
        None => mode,
        Some(network) => format!("{mode} (network {network} is closed)"),
    }
}

fn cell<'a>(words: impl Iterator<Item = &'a String>) -> String {
    let words: Vec<&str> = words.map(String::as_str).collect();
    if words.is_empty() {
        return "-".to_owned();
    }
    words.join(", ")
}

fn nodes(status: &PolicyStatus) -> String {
    let nodes = &status.nodes;
    let pending: Vec<String> = nodes
        .iter()
        .filter(|node| node.state != Progress::Applied)
        .map(|node| {
            format!(
                "\n  {}: {}",
                node.name,
                node.reason.as_deref().unwrap_or_default()
            )
        })
        .collect();

    let applied = nodes.len() - pending.len();
    let noun = if nodes.len() == 1 { "node" } else { "nodes" };
    format!(
        "Applied on {applied} of {} {noun}.{}",
        nodes.len(),
        pending.concat()
    )
}
