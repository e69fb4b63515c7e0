//! `swarm-bin node …`

use serde_json::Value;
use swarm_api::{NodeView, SystemInfo};
use swarm_state::spec::{self, NodeState};

use super::spec::change_labels;
use super::{ClientError, ListArgs, Role, capitalized, service};
use crate::api::{Client, encode, with_own_commands};
use crate::out;
use crate::table::Table;

const MAX_NODES_WITH_FINDINGS: usize = 5;

/// Manages the swarm's nodes
#[derive(Clone, Debug, clap::Subcommand)]
pub enum NodeCommand {
    /// Lists the nodes
    Ls {
        /// The filters and the format of the output.
        #[command(flatten)]
        list: ListArgs,
    },
    /// Lists the tasks and attached service members on nodes
    Ps {
        /// IDs or names; `self` is the node you are connected to
        #[arg(default_value = "self", value_name = "NODE")]
        nodes: Vec<String>,
        /// Shows full IDs
        #[arg(long)]
        no_trunc: bool,
        /// The filters and the format of the output.
        #[command(flatten)]
        list: ListArgs,
    },
    /// Shows all details of nodes
    Inspect {
        /// IDs or names; `self` is the node you are connected to
        #[arg(required = true, value_name = "NODE")]
        nodes: Vec<String>,
    },
    /// Promotes workers to managers
    Promote {
        /// IDs or names
        #[arg(required = true, value_name = "NODE")]
        nodes: Vec<String>,
    },
    /// Demotes managers to workers, so that they no longer count towards the quorum
    Demote {
        /// IDs or names
        #[arg(required = true, value_name = "NODE")]
        nodes: Vec<String>,
    },
    /// Updates a node
    Update(NodeUpdateArgs),
    /// Removes workers that are down from the swarm
    Rm {
        /// Also removes workers that are not down
        #[arg(short, long)]
        force: bool,
        /// IDs or names
        #[arg(required = true, value_name = "NODE")]
        nodes: Vec<String>,
    },
}

/// The arguments of `node update`.
#[derive(Clone, Debug, Default, clap::Args)]
#[command(group = clap::ArgGroup::new("changes").required(true).multiple(true))]
pub struct NodeUpdateArgs {
    /// Whether the node runs tasks
    #[arg(long, value_enum, group = "changes")]
    availability: Option<Availability>,
    /// Role of the node
    #[arg(long, value_enum, group = "changes")]
    role: Option<Role>,
    /// Adds or changes a label
    #[arg(long, value_name = "KEY=VALUE", group = "changes")]
    label_add: Vec<String>,
    /// Removes a label
    #[arg(long, value_name = "KEY", group = "changes")]
    label_rm: Vec<String>,
    /// ID or name; `self` is the node you are connected to
    node: String,
}

/// Whether a node runs tasks.
#[derive(Clone, Copy, Debug, Eq, PartialEq, clap::ValueEnum)]
pub enum Availability {
    /// Accepts new tasks
    Active,
    /// Keeps its tasks but accepts no new ones
    Pause,
    /// Its tasks move to other nodes
    Drain,
}

impl NodeCommand {
    /// Runs the command and prints its result.
    ///
    /// # Errors
    ///
    /// The daemon is unreachable, or the command failed.
    pub async fn run(self, client: Client) -> Result<(), ClientError> {
        match self {
            Self::Ps {
                nodes,
                no_trunc,
                list,
            } => {
                service::ps(&client, "node", &nodes, no_trunc, &list).await?;
            }
            Self::Ls { list } => {
                let nodes: Vec<NodeView> = client
                    .get_as(&format!("/nodes?{}", list.query(&[])))
                    .await?;
                let info: SystemInfo = client.get_as("/info").await?;
                list.print(&nodes, &table(&nodes, &info))?;
                print_findings(&nodes);
            }
            Self::Inspect { nodes } => inspect(&client, nodes).await?,
            Self::Promote { nodes } => set_role(&client, nodes, Role::Manager).await?,
            Self::Demote { nodes } => set_role(&client, nodes, Role::Worker).await?,
            Self::Update(args) => args.run(&client).await?,
            Self::Rm { force, nodes } => {
                for node in nodes {
                    let path = format!("/nodes/{}?force={force}", encode(&node));
                    client.delete(&path).await?;
                    out::line(node);
                }
            }
        }

        Ok(())
    }
}

impl NodeUpdateArgs {
    async fn run(self, client: &Client) -> Result<(), ClientError> {
        let path = format!("/nodes/{}", encode(&self.node));
        let node: NodeView = client.get_as(&path).await?;

        let mut spec = node.spec;
        if let Some(availability) = self.availability {
            spec.availability = match availability {
                Availability::Active => spec::Availability::Active,
                Availability::Pause => spec::Availability::Pause,
                Availability::Drain => spec::Availability::Drain,
            };
        }
        if let Some(role) = self.role {
            spec.role = role.into();
        }
        change_labels(&mut spec.labels, &self.label_add, &self.label_rm)?;

        let id = &node.id;
        let version = node.version.index;
        let path = format!("/nodes/{id}/update?version={version}");
        client.post(&path, &spec).await?;
        out::line(self.node);
        Ok(())
    }
}

async fn set_role(client: &Client, nodes: Vec<String>, role: Role) -> Result<(), ClientError> {
    for node in nodes {
        let update = NodeUpdateArgs {
            role: Some(role),
            node,
            ..NodeUpdateArgs::default()
        };
        update.run(client).await?;
    }
    Ok(())
}

/// Builds the `node ls` table. `info` is the response to `GET /info`.
fn table(nodes: &[NodeView], info: &SystemInfo) -> Table<6> {
    let own_id = &info.swarm.node_id;
    let cluster = info.swarm.cluster.as_ref();
    let issuer = cluster.map_or("", |cluster| &cluster.tls_info.cert_issuer_public_key);
    let header = [
        "ID",
        "HOSTNAME",
        "STATUS",
        "AVAILABILITY",
        "MANAGER STATUS",
        "ENGINE VERSION",
    ];
    let mut table = Table::new(header);

    let mut nodes = nodes.to_vec();
    nodes.sort_by_key(|node| node.description.hostname.clone());
    for node in &nodes {
        let id = &node.id;
        let manager = match &node.manager_status {
            Some(manager) if manager.leader => "Leader".to_owned(),
            Some(manager) => capitalized(&manager.reachability),
            None => String::new(),
        };

        let mut status = capitalized(node.status.state.as_str());
        let tls = node.description.tls_info.as_ref();
        let node_issuer = tls.map_or("", |tls| &tls.cert_issuer_public_key);
        if !issuer.is_empty() && !node_issuer.is_empty() && node_issuer != issuer {
            status.push_str(" (old certificate)");
        }
        if has_findings(node) {
            status.push_str(" (problems)");
        }

        table.row([
            format!("{id} {}", if id == own_id { '*' } else { ' ' }),
            node.description.hostname.clone(),
            status,
            capitalized(node.spec.availability.as_str()),
            manager,
            node.description.engine.engine_version.clone(),
        ]);
    }
    table
}

/// Prints the findings of the first few affected nodes as warnings.
fn print_findings(nodes: &[NodeView]) {
    let mut reporting = nodes.iter().filter(|node| has_findings(node));
    for node in reporting.by_ref().take(MAX_NODES_WITH_FINDINGS) {
        let name = &node.description.hostname;
        let findings = with_own_commands(&node.status.message);
        out::warning(format_args!("{name}: {findings}"));
    }

    if reporting.next().is_some() {
        out::warning("more nodes have problems; `swarm-bin doctor` shows them");
    }
}

/// The status message holds findings only while the node is ready. Otherwise it says why the node isn't.
fn has_findings(node: &NodeView) -> bool {
    node.status.state == NodeState::Ready && !node.status.message.is_empty()
}

async fn inspect(client: &Client, nodes: Vec<String>) -> Result<(), ClientError> {
    let mut objects = Vec::new();
    for mut node in nodes {
        if node == "self" {
            let info: SystemInfo = client.get_as("/info").await?;

            // Without an ID, the daemon says why this node does not run.
            if !info.swarm.node_id.is_empty() {
                node = info.swarm.node_id;
            }
        }
        objects.push(client.get(&format!("/nodes/{}", encode(&node))).await?);
    }

    out::json(&Value::Array(objects));
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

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
        let info = json!({"Swarm": {"NodeID": "pixo7yfm8hodf6b83ufu6zkor"}});
        let nodes: Vec<NodeView> = from_value(nodes).unwrap();
        assert_eq!(table(&nodes, &from_value(info).unwrap()).render(), expected);
    }
}
