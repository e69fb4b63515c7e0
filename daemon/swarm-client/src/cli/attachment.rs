//! `swarm-bin attachment …`

use std::net::IpAddr;
use std::path::{self, PathBuf};

use ipnet::IpNet;
use serde_json::json;
use swarm_node::{AccessPolicy, AllowList, AttachOptions, AttachmentStatus, Device, MacAddr};

use super::spec::parse_host_port;
use super::{ClientError, OutputArgs};
use crate::api::{Client, encode};
use crate::out;
use crate::table::Table;

/// Connects local network namespaces and TAP devices to overlay networks
#[derive(Clone, Debug, clap::Subcommand)]
pub enum AttachmentCommand {
    /// Lists the attachments on this node, including containers
    Ls {
        /// The format of the output.
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Attaches a network namespace or a TAP device, and prints its settings
    Add(Box<AddArgs>),
    /// Removes attachments, even if the swarm has no leader
    Rm {
        /// The attachments.
        #[command(flatten)]
        selection: Selection,
    },
    /// Marks service members as ready to receive new connections
    Ready {
        /// Marks them as not ready, for example after a failed health check
        #[arg(long)]
        not: bool,
        /// The attachments.
        #[command(flatten)]
        selection: Selection,
    },
    /// Takes attachments out of load balancing and waits for all nodes to confirm
    Drain {
        /// How long to wait for the other nodes
        #[arg(long, value_name = "SECONDS", default_value_t = 10)]
        timeout: u16,
        /// The attachments.
        #[command(flatten)]
        selection: Selection,
    },
}

/// The arguments of `attachment add`.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
Repeating the command is safe; different options replace the attachment. Deleting the namespace removes the attachment.

Examples:
  ip netns add db && swarm-bin attachment add --network app --netns /run/netns/db db
  swarm-bin attachment add --network app --netns /proc/1234/ns/net --service web web-1
  swarm-bin attachment add --network app --tap tap0 --json vm-1")]
#[command(group = clap::ArgGroup::new("device").required(true))]
pub struct AddArgs {
    /// DNS name of the attachment
    name: String,
    /// ID or name of an attachable network
    #[arg(long)]
    network: String,
    /// Path of a network namespace
    #[arg(long, value_name = "PATH", group = "device")]
    netns: Option<PathBuf>,
    /// TAP device of a virtual machine
    #[arg(long, value_name = "DEVICE", group = "device")]
    tap: Option<String>,
    /// Name of the interface in the namespace [default: the first free ethN]
    #[arg(long, conflicts_with = "tap")]
    interface: Option<String>,
    /// Additional DNS name; may be repeated
    #[arg(long = "alias", value_name = "NAME")]
    aliases: Vec<String>,
    /// IPv4 or IPv6 address; one of each may be given [default: a free one]
    #[arg(long = "ip", value_name = "IP")]
    addresses: Vec<IpAddr>,
    /// MAC address
    #[arg(long)]
    mac: Option<MacAddr>,
    /// Joins this attachable service
    #[arg(long)]
    service: Option<String>,
    /// Holds back the service's connections until you run `attachment ready`
    #[arg(long)]
    not_ready: bool,
    /// Publishes a port on this node only
    #[arg(short, long, value_name = "[IP:]PORT:TARGET[/PROTOCOL]")]
    publish: Vec<String>,
    /// DNS server for names outside the swarm [default: the host's servers]
    #[arg(long = "dns", value_name = "IP")]
    dns_servers: Vec<IpAddr>,
    /// Accepts connections only from these services, such as "api:5432/tcp, STACK/*, swarm.host"
    #[arg(long, value_name = "SERVICES", conflicts_with = "service")]
    allow_from: Option<AllowList<String>>,
    /// Limits connections leaving the swarm to these destinations, such as "192.0.2.0/24:443/tcp", "internet" or "none"
    #[arg(long, value_name = "SUBNETS", conflicts_with = "service")]
    allow_to: Option<AllowList<IpNet>>,
    /// Limits the published ports to these external clients
    #[arg(long, value_name = "SUBNETS", conflicts_with = "service")]
    publish_from: Option<AllowList<IpNet>>,
    /// Counts the connections that the access policy would deny, but lets them through
    #[arg(long, conflicts_with = "service")]
    audit: bool,
    /// Counts what this list would deny in place of --allow-from, which stays enforced
    #[arg(long, value_name = "SERVICES", conflicts_with = "service")]
    audit_allow_from: Option<AllowList<String>>,
    /// Counts what this list would deny in place of --allow-to, which stays enforced
    #[arg(long, value_name = "SUBNETS", conflicts_with = "service")]
    audit_allow_to: Option<AllowList<IpNet>>,
    /// Counts what this list would deny in place of --publish-from, which stays enforced
    #[arg(long, value_name = "SUBNETS", conflicts_with = "service")]
    audit_publish_from: Option<AllowList<IpNet>>,
    /// Identifies the attachment in its network on this node [default: the name]
    #[arg(long)]
    owner: Option<String>,
    #[command(flatten)]
    output: OutputArgs,
}

/// Attachments of this node.
#[derive(Clone, Debug, clap::Args)]
pub struct Selection {
    /// Names, owners or IDs
    #[arg(required_unless_present = "all", value_name = "ATTACHMENT")]
    attachments: Vec<String>,
    /// Selects all attachments of this node
    #[arg(long, conflicts_with = "attachments")]
    all: bool,
    /// Only in this network [default: in all networks]
    #[arg(long)]
    network: Option<String>,
    /// Prints the selected attachments as JSON, as they were before the command
    #[arg(long)]
    json: bool,
}

impl AttachmentCommand {
    /// Runs the command and prints its result.
    ///
    /// # Errors
    ///
    /// The daemon is unreachable, or the command failed.
    pub async fn run(self, client: Client) -> Result<(), ClientError> {
        match self {
            Self::Ls { output } => {
                let all: Vec<AttachmentStatus> = client.get_as("/attachments").await?;
                output.print(all.as_slice(), table);
            }
            Self::Add(args) => {
                let attachment = client
                    .post_as("/attachments", &args.clone().into_options()?)
                    .await?;
                args.output.print(&attachment, settings);
            }
            Self::Rm { selection } => {
                let selected = selection.find(&client).await?;
                for attachment in &selected {
                    let path = format!("/attachments?{}", query(attachment));
                    client.delete(&path).await?;
                }
                selection.print(selected);
            }
            Self::Ready { not, selection } => {
                let selected = selection.find(&client).await?;
                post(&client, &selected, &format!("ready?ready={}", !not)).await?;
                selection.print(selected);
            }
            Self::Drain { timeout, selection } => {
                // Start all drains before waiting for any, so that they overlap and a timeout skips none.
                let selected = selection.find(&client).await?;
                post(&client, &selected, "ready?ready=false").await?;
                post(&client, &selected, &format!("drain?timeout={timeout}")).await?;
                selection.print(selected);
            }
        }
        Ok(())
    }
}

impl AddArgs {
    fn into_options(self) -> Result<AttachOptions, ClientError> {
        // Send an absolute path, because the daemon has a different working directory.
        let device = match &self.netns {
            Some(netns) => {
                Device::Namespace(path::absolute(netns).unwrap_or_else(|_| netns.clone()))
            }
            None => Device::Tap(self.tap.unwrap_or_default()),
        };

        let mut access = AccessPolicy::default();
        access.allow_from = self.allow_from;
        access.allow_to = self.allow_to;
        access.publish_from = self.publish_from;
        access.audit_allow_from = self.audit_allow_from;
        access.audit_allow_to = self.audit_allow_to;
        access.audit_publish_from = self.audit_publish_from;
        access.is_audit = self.audit;

        let mut options = AttachOptions::new(self.name, device, self.network).access(access);
        options.owner = self.owner;
        options.interface = self.interface;
        options.aliases = self.aliases;
        options.addresses = self.addresses;
        options.mac = self.mac;
        options.service = self.service;
        options.dns_servers = self.dns_servers;
        options.ready = Some(!self.not_ready);
        options.follows_sockets = self.netns.is_some() && options.service.is_some();
        for port in &self.publish {
            options.host_ports.push(parse_host_port(port)?);
        }
        Ok(options)
    }
}

impl Selection {
    /// Returns the selected attachments. Fails if any argument matches nothing, so that a mistyped command changes
    /// nothing.
    async fn find(&self, client: &Client) -> Result<Vec<AttachmentStatus>, ClientError> {
        let mut candidates: Vec<AttachmentStatus> = client.get_as("/attachments").await?;
        if let Some(network) = &self.network {
            candidates.retain(|found| {
                found.network == *network || found.network_id().as_str() == network
            });
        }

        for term in &self.attachments {
            if !candidates.iter().any(|found| is_called(found, term)) {
                return Err(ClientError::NoSuchAttachment {
                    attachment: term.clone(),
                });
            }
        }

        candidates
            .retain(|found| self.all || self.attachments.iter().any(|term| is_called(found, term)));
        Ok(candidates)
    }

    fn print(&self, selected: Vec<AttachmentStatus>) {
        if self.json {
            out::line(json!(selected));
        } else if self.all {
            for attachment in &selected {
                out::line(&attachment.options.name);
            }
        } else {
            out::line(self.attachments.join("\n"));
        }
    }
}

async fn post(
    client: &Client,
    attachments: &[AttachmentStatus],
    action: &str,
) -> Result<(), ClientError> {
    for attachment in attachments {
        let path = format!("/attachments/{action}&{}", query(attachment));
        client.post(&path, &()).await?;
    }
    Ok(())
}

fn is_called(attachment: &AttachmentStatus, term: &str) -> bool {
    attachment.options.name == term || attachment.owner == term || attachment.id().as_str() == term
}

/// The query parameters that identify an attachment.
fn query(attachment: &AttachmentStatus) -> String {
    let network = encode(&attachment.network);
    let owner = encode(&attachment.owner);
    format!("network={network}&owner={owner}")
}

fn table(attachments: &[AttachmentStatus]) -> String {
    let mut attachments = attachments.to_vec();
    attachments.sort_by_key(|attachment| attachment.options.name.clone());

    let mut table = Table::new(["NAME", "NETWORK", "ADDRESSES", "SERVICE", "READY", "DEVICE"]);
    for attachment in &attachments {
        let readiness = match (attachment.is_ready, attachment.is_held_back) {
            (false, _) => "no",
            (true, true) => "not listening",
            (true, false) => "yes",
        };
        let device = match &attachment.options.device {
            Device::Namespace(path) => format!("{} in {}", attachment.interface, path.display()),
            Device::Tap(name) => name.clone(),
            _ => attachment.interface.clone(),
        };
        table.row([
            attachment.options.name.clone(),
            attachment.network.clone(),
            list(&attachment.addresses),
            attachment.options.service.clone().unwrap_or_default(),
            readiness.to_owned(),
            device,
        ]);
    }
    table.render()
}

/// Formats the network settings that the workload needs.
fn settings(attachment: &AttachmentStatus) -> String {
    let fields = [
        ("Interface:", attachment.interface.clone()),
        ("MAC address:", attachment.mac.to_string()),
        ("Addresses:", list(&attachment.addresses)),
        ("Gateways:", list(&attachment.gateways)),
        ("MTU:", attachment.mtu.to_string()),
        ("DNS server:", attachment.dns_server.to_string()),
    ];

    let lines = fields
        .iter()
        .filter(|(_, value)| !value.is_empty())
        .map(|(name, value)| format!("{name:13}{value}"));
    lines.collect::<Vec<_>>().join("\n")
}

fn list(items: &[impl ToString]) -> String {
    Vec::from_iter(items.iter().map(ToString::to_string)).join(", ")
}

#[cfg(test)]
mod tests {
    use clap::{Args as _, FromArgMatches as _};
    use serde_json::from_value;

    use super::*;

    #[test]
    fn only_the_given_lists_are_sent() {
        let line = "add vm --network app --tap tap0 --allow-from api --audit-allow-to none";
        let matches = AddArgs::augment_args(clap::Command::new("add"))
            .try_get_matches_from(line.split(' '))
            .unwrap();

        let args = AddArgs::from_arg_matches(&matches).unwrap();
        let expected = json!({"allow_from": "api", "audit_allow_to": "none"});
        assert_eq!(
            args.into_options().unwrap().access,
            from_value(expected).unwrap()
        );
    }
}
