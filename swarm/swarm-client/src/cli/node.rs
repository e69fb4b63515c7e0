//! `swarm-bin node …`

use serde_json::Value;

use super::{ClientError, OutputArgs};
use crate::api::{Client, encode, items, text};
use crate::out;
use crate::table::Table;

/// Shows the nodes of the swarm
#[derive(Clone, Debug, clap::Subcommand)]
pub enum NodeCommand {
    /// Lists the nodes
    Ls {
        /// The format of the output.
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Shows all details of nodes
    Inspect {
        /// IDs or names; `self` is the node of the daemon
        #[arg(required = true, value_name = "NODE")]
        nodes: Vec<String>,
    },
}

impl NodeCommand {
    /// Runs the command and prints its result.
    ///
    /// # Errors
    ///
    /// The daemon does not answer, or the command failed.
    pub async fn run(self, client: Client) -> Result<(), ClientError> {
        match self {
            Self::Ls { output } => {
                let nodes = client.get("/nodes").await?;
                let info = client.get("/info").await?;
                output.print(&nodes, |nodes| table(nodes, text(&info, "/Swarm/NodeID")));
            }
            Self::Inspect { nodes } => {
                let mut objects = Vec::new();
                for mut node in nodes {
                    if node == "self" {
                        let info = client.get("/info").await?;
                        text(&info, "/Swarm/NodeID").clone_into(&mut node);
                    }
                    objects.push(client.get(&format!("/nodes/{}", encode(&node))).await?);
                }
                out::json(&Value::Array(objects));
            }
        }
        Ok(())
    }
}

fn table(nodes: &Value, own_id: &str) -> String {
    let header = [
        "ID",
        "HOSTNAME",
        "STATUS",
        "AVAILABILITY",
        "MANAGER STATUS",
        "ENGINE VERSION",
    ];
    let mut table = Table::new(header);

    let mut nodes = items(nodes, "").to_vec();
    nodes.sort_by_key(|node| text(node, "/Description/Hostname").to_owned());
    for node in &nodes {
        let id = text(node, "/ID");
        let is_leader = node.pointer("/ManagerStatus/Leader") == Some(&Value::Bool(true));
        let manager = if is_leader {
            "Leader".to_owned()
        } else {
            capitalized(text(node, "/ManagerStatus/Reachability"))
        };

        table.row([
            format!("{id} {}", if id == own_id { '*' } else { ' ' }),
            text(node, "/Description/Hostname").to_owned(),
            capitalized(text(node, "/Status/State")),
            capitalized(text(node, "/Spec/Availability")),
            manager,
            text(node, "/Description/Engine/EngineVersion").to_owned(),
        ]);
    }
    table.render()
}

/// Returns the word with its first letter in upper case.
pub(super) fn capitalized(word: &str) -> String {
    let mut chars = word.chars();
    match chars.next() {
        Some(first) => first.to_uppercase().chain(chars).collect(),
        None => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn nodes_are_listed_as_docker_does() {
        let nodes = json!([
            {"ID": "bb8dc0bmfix4dmyghfkw0r6vs", "Spec": {"Availability": "active"}, "Status": {"State": "ready"},
             "Description": {"Hostname": "node01", "Engine": {"EngineVersion": "1.0"}}},
            {"ID": "pixo7yfm8hodf6b83ufu6zkor", "Spec": {"Availability": "active"}, "Status": {"State": "ready"},
             "Description": {"Hostname": "master", "Engine": {"EngineVersion": "1.0"}},
             "ManagerStatus": {"Leader": true, "Reachability": "reachable"}},
        ]);
        let expected = "\
ID                            HOSTNAME   STATUS   AVAILABILITY   MANAGER STATUS   ENGINE VERSION
pixo7yfm8hodf6b83ufu6zkor *   master     Ready    Active         Leader           1.0
bb8dc0bmfix4dmyghfkw0r6vs     node01     Ready    Active                          1.0";
        assert_eq!(table(&nodes, "pixo7yfm8hodf6b83ufu6zkor"), expected);
    }
}
