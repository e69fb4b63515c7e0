//! `swarm-bin network …`

use serde::Serialize;
use swarm_api::{NetworkResponse, NetworkView, NetworksPruned};
use swarm_node::AttachmentStatus;
use swarm_state::spec::{IpamConfig, NetworkSpec};

use super::spec::{add_aux_addresses, ipam, labels, parse_pair};
use super::{ClientError, FilterArgs, ListArgs, OutputArgs, print_warnings, short_id};
use crate::api::{Client, encode};
use crate::out;
use crate::table::Table;

/// Manages overlay networks
#[derive(Clone, Debug, clap::Subcommand)]
pub enum NetworkCommand {
    /// Lists the networks of the node
    Ls {
        /// The filters and the format of the output.
        #[command(flatten)]
        list: ListArgs,
    },
    /// Creates an overlay network
    #[command(after_help = "\
Examples:
  swarm-bin network create backend
  swarm-bin network create -d overlay --subnet 172.19.0.0/24 --gateway 172.19.0.1 backend
  swarm-bin network create --opt encrypted backend
  swarm-bin network create --attachable --opt encrypted app      # for Podman, Nomad and containerd
  swarm-bin network create --opt encrypted=chacha20-poly1305 backend

Driver options:
  encrypted[=CIPHER]        encrypts the traffic between nodes: aes-128-gcm (the default), aes-256-gcm or
                            chacha20-poly1305; the keys are replaced every 12 hours
  plane=auto|kernel|user    data plane that forwards the frames; encrypted networks need auto or user")]
    Create {
        /// Network driver [default: `overlay`, or `bridge` for docker_gwbridge]
        #[arg(short, long)]
        driver: Option<String>,
        /// Subnet; may be repeated [default: a free one]
        #[arg(long, value_name = "CIDR")]
        subnet: Vec<String>,
        /// Gateway for the corresponding --subnet
        #[arg(long, value_name = "IP")]
        gateway: Vec<String>,
        /// Range of the corresponding --subnet from which tasks are assigned addresses
        #[arg(long, value_name = "CIDR")]
        ip_range: Vec<String>,
        /// Reserves an address so that it is never assigned to a workload
        #[arg(long, value_name = "NAME=IP", value_parser = parse_pair)]
        aux_address: Vec<(String, String)>,
        /// Blocks external access from the network
        #[arg(long)]
        internal: bool,
        /// Allows standalone containers and other attachments to join the network
        #[arg(long)]
        attachable: bool,
        /// Enables IPv6 in addition to IPv4
        #[arg(long)]
        ipv6: bool,
        /// Creates the routing mesh's ingress network; remove the existing one first
        #[arg(long)]
        ingress: bool,
        /// Driver option
        #[arg(short, long = "opt", value_name = "KEY=VALUE")]
        options: Vec<String>,
        /// Adds a label
        #[arg(long = "label", value_name = "KEY=VALUE")]
        labels: Vec<String>,
        /// Name of the network
        name: String,
    },
    /// Shows all details of networks
    Inspect {
        /// IDs or names
        #[arg(required = true, value_name = "NETWORK")]
        networks: Vec<String>,
        /// Includes the services and tasks of the network
        #[arg(short, long)]
        verbose: bool,
    },
    /// Adds addresses to a network, even while it is in use
    #[command(after_help = "\
If the new subnet contains an existing one, that subnet is widened and all workloads keep their addresses. Any other subnet
is added alongside the existing ones and used once they are full. If the new addresses are taken, the error says by what
and suggests a free subnet.

Examples:
  swarm-bin network grow backend 10.0.2.0/23     # was 10.0.2.0/24
  swarm-bin network grow backend 10.7.0.0/24     # an additional subnet")]
    Grow {
        /// Range for task addresses in the subnet [default: the whole subnet]
        #[arg(long, value_name = "CIDR")]
        ip_range: Option<String>,
        /// ID or name
        network: String,
        /// The new subnet
        subnet: String,
    },
    /// Makes a network's services and containers admit nobody unless they have the label allow-from
    #[command(after_help = "\
This cuts off open connections too, so first give the services the labels that `map --labels` suggests. Published ports
stay open to outside clients. To close a network from the start, create it with --label policy-default=closed.

Examples:
  swarm-bin network close backend")]
    Close {
        /// ID or name
        network: String,
    },
    /// Undoes `network close`
    Open {
        /// ID or name
        network: String,
    },
    /// Gives this host access to a network's workloads, virtual IPs and DNS names
    #[command(after_help = "\
The network stays exposed, even across reboots, until you run `network unexpose`. Other machines gain no access to it, and
its workloads gain none to the host. Workers can expose only attachable networks. Exposed networks appear in
`attachment ls` under the name swarm.host.

Examples:
  swarm-bin network expose backend")]
    Expose {
        /// ID or name
        network: String,
        /// The format of the output.
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Undoes `network expose`, even if the swarm has no leader
    Unexpose {
        /// ID or name
        network: String,
    },
    /// Rotates the keys of encrypted networks without losing packets
    #[command(after_help = "\
Use this if a key may have leaked. Keys also rotate automatically every 12 hours and whenever a node is removed.
Nodes first receive the new key, then switch to it, and finally delete the old one. The managers pause between these steps
so that every node can catch up.

Examples:
  swarm-bin network rotate-keys backend
  swarm-bin network rotate-keys --grace 5 backend frontend   # takes 10 seconds; slower nodes lose packets")]
    RotateKeys {
        /// Pause between steps [default: 60]
        #[arg(long, value_name = "SECONDS")]
        grace: Option<u64>,
        /// IDs or names
        #[arg(required = true, value_name = "NETWORK")]
        networks: Vec<String>,
    },
    /// Removes all unused overlay networks
    #[command(mut_arg("filters", |filters| filters.short(None)))]
    // -f is --force, as in Docker
    Prune {
        /// Confirms the removal
        #[arg(short, long)]
        force: bool,
        /// The networks to consider.
        #[command(flatten)]
        filter: FilterArgs,
    },
    /// Removes unused networks
    Rm {
        /// IDs or names
        #[arg(required = true, value_name = "NETWORK")]
        networks: Vec<String>,
    },
}

impl NetworkCommand {
    /// Runs the command and prints its result.
    ///
    /// # Errors
    ///
    /// The daemon is unreachable, or the command failed.
    pub async fn run(self, client: Client) -> Result<(), ClientError> {
        match self {
            Self::Ls { list } => {
                let networks: Vec<NetworkView> = client
                    .get_as(&format!("/networks?{}", list.query(&[])))
                    .await?;
                list.print(&networks, &table(&networks))?;
            }
            Self::Create {
                driver,
                subnet,
                gateway,
                ip_range,
                aux_address,
                internal,
                attachable,
                ipv6,
                ingress,
                options,
                labels: pairs,
                name,
            } => {
                let mut ipam = ipam(&subnet, &gateway, &ip_range);
                add_aux_addresses(&mut ipam.config, &aux_address)?;
                let mut body = NetworkSpec::default();
                body.driver = driver.unwrap_or_else(|| default_driver(&name).to_owned());
                body.name = name;
                body.internal = internal;
                body.attachable = attachable;
                body.enable_ipv6 = Some(ipv6);
                body.ingress = ingress;
                body.options = labels(&options);
                body.labels = labels(&pairs);
                body.ipam = Some(ipam);

                out::line(post(&client, "/networks/create", &body).await?);
            }
            Self::Inspect { networks, verbose } => inspect(&client, networks, verbose).await?,
            Self::Grow {
                ip_range,
                network,
                subnet,
            } => grow(&client, &network, subnet, ip_range.unwrap_or_default()).await?,
            Self::Close { network } => set_default(&client, &network, "closed").await?,
            Self::Open { network } => set_default(&client, &network, "open").await?,
            Self::Expose { network, output } => {
                let path = format!("/attachments/host/{}", encode(&network));
                output.print(&client.post_as(&path, &()).await?, host_access);
            }
            Self::Unexpose { network } => {
                let path = format!("/attachments/host/{}", encode(&network));
                client.delete(&path).await?;
                out::line(network);
            }
            Self::RotateKeys { grace, networks } => rotate_keys(&client, grace, networks).await?,
            Self::Prune { force, filter } => prune(&client, force, &filter).await?,
            Self::Rm { networks } => {
                for network in networks {
                    // Without the scope, our daemon would pass the name on to its container engine.
                    let path = format!("/networks/{}?scope=swarm", encode(&network));
                    client.delete(&path).await?;
                    out::line(network);
                }
            }
        }

        Ok(())
    }
}

/// Creates or changes a network, and prints any warning. Returns the ID of a new network.
async fn post(client: &Client, path: &str, body: &impl Serialize) -> Result<String, ClientError> {
    let response: NetworkResponse = client.post_as(path, body).await?;
    print_warnings(&[response.warning]);
    Ok(response.id)
}

async fn inspect(client: &Client, networks: Vec<String>, verbose: bool) -> Result<(), ClientError> {
    let mut objects = Vec::new();
    for network in networks {
        let path = format!("/networks/{}?verbose={verbose}", encode(&network));
        objects.push(client.get(&path).await?);
    }
    out::json(&objects.into());
    Ok(())
}

async fn grow(
    client: &Client,
    network: &str,
    subnet: String,
    ip_range: String,
) -> Result<(), ClientError> {
    let mut body = IpamConfig::default();
    body.subnet = subnet;
    body.ip_range = ip_range;
    post(
        client,
        &format!("/networks/{}/grow", encode(network)),
        &body,
    )
    .await?;
    out::line(network);
    Ok(())
}

async fn set_default(client: &Client, network: &str, default: &str) -> Result<(), ClientError> {
    let path = format!("/networks/{}/policy-default", encode(network));
    post(client, &path, &default).await?;
    out::line(network);
    Ok(())
}

/// Explains how to use an exposed network. We only suggest the resolver settings, as they are the
/// administrator's to change.
fn host_access(attachment: &AttachmentStatus) -> String {
    let network = &attachment.network;
    let addresses: Vec<String> = attachment
        .addresses
        .iter()
        .map(|address| address.addr().to_string())
        .collect();

    let mut lines = format!(
        "This host now reaches network {network}, which sees it as {}.",
        addresses.join(" and ")
    );
    if let Some(server) = addresses.iter().find(|address| address.contains('.')) {
        lines += &format!(
            "\nThe DNS server {server} answers for names such as SERVICE.{network}. To use it with \
             systemd-resolved, put this into\n/etc/systemd/resolved.conf.d/{network}.conf and restart \
             that service:\n\n  [Resolve]\n  DNS={server}\n  Domains=~{network}\n\n\
             That hides any public names that end in .{network} from this host."
        );
    }
    lines
}

async fn rotate_keys(
    client: &Client,
    grace: Option<u64>,
    networks: Vec<String>,
) -> Result<(), ClientError> {
    let grace = grace
        .map(|seconds| format!("?grace={seconds}"))
        .unwrap_or_default();

    for network in networks {
        let path = format!("/networks/{}/rotate-keys{grace}", encode(&network));
        client.post(&path, &()).await?;
        out::line(network);
    }
    Ok(())
}

async fn prune(client: &Client, force: bool, filter: &FilterArgs) -> Result<(), ClientError> {
    if !force {
        return Err(ClientError::PruneNotConfirmed);
    }

    let path = format!("/networks/prune?scope=swarm&{}", filter.query(&[]));
    let pruned: NetworksPruned = client.post_as(&path, &()).await?;
    for name in pruned.networks_deleted {
        out::line(name);
    }
    Ok(())
}

fn default_driver(network: &str) -> &'static str {
    if network == "docker_gwbridge" {
        "bridge"
    } else {
        "overlay"
    }
}

fn table(networks: &[NetworkView]) -> Table<4> {
    let mut networks = networks.to_vec();
    networks.sort_by_key(|network| network.name.clone());

    let mut table = Table::new(["NETWORK ID", "NAME", "DRIVER", "SCOPE"]);
    for network in &networks {
        let id = short_id(&network.id);
        let cells = [id, &network.name, &network.driver, &network.scope];
        table.row(cells.map(str::to_owned));
    }
    table
}
