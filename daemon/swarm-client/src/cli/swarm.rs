//! `swarm-bin swarm …`

use std::time::Duration;

use swarm_api::{InitBody, JoinBody, NodeView, SwarmView, SystemInfo};
use swarm_node::unstable::{shell, shell::CommandLine};
use swarm_state::spec::NodeRole;
use swarm_state::spec::parse_duration;

use super::ClientError;
use super::security::{self, update_swarm};
use crate::api::Client;
use crate::out;

/// Creates, joins and leaves swarms, and manages their tokens, keys and certificates
#[derive(Clone, Debug, clap::Subcommand)]
pub enum SwarmCommand {
    /// Creates a swarm with this node as its first manager
    #[command(after_help = "\
Examples:
  swarm-bin swarm init
  swarm-bin swarm init --advertise-addr eth1")]
    Init {
        /// Addresses of this node
        #[command(flatten)]
        addresses: AddressArgs,
        /// Address pool from which subnets are taken [default: 10.0.0.0/8]
        #[arg(long, value_name = "CIDR")]
        default_addr_pool: Vec<String>,
        /// Prefix length of the subnets
        #[arg(long, value_name = "BITS", default_value_t = 24)]
        default_addr_pool_mask_length: u8,
        /// Makes this node the swarm's only manager; use it only if the quorum is lost for good
        #[arg(long)]
        force_new_cluster: bool,
        /// Goes ahead even if other managers work or have a newer state; their nodes then need `swarm join`
        #[arg(long, requires = "force_new_cluster")]
        replace: bool,
        /// UDP port for VXLAN [default: 4789]
        #[arg(long, value_name = "PORT")]
        data_path_port: Option<u16>,
        /// Encrypts the managers' keys; after a restart, a manager needs `swarm unlock`
        #[arg(long)]
        autolock: bool,
    },
    /// Joins a swarm; `swarm join-token` on a manager prints the command
    #[command(after_help = "\
Example:
  swarm-bin swarm join --token SWMTKN-1-… 192.168.99.100:2377")]
    Join {
        /// Join token; it decides whether the node becomes a worker or a manager
        #[arg(long)]
        token: String,
        /// Address of a manager
        #[arg(value_name = "HOST:PORT")]
        remote: String,
        /// Addresses of this node
        #[command(flatten)]
        addresses: AddressArgs,
    },
    /// Prints the command for joining a node to this swarm
    JoinToken {
        /// Role of the new node
        #[arg(value_enum)]
        role: Role,
        /// Prints the token only
        #[arg(short, long)]
        quiet: bool,
        /// Issues a new token and invalidates the old one
        #[arg(long)]
        rotate: bool,
    },
    /// Updates the swarm's settings
    #[command(group = clap::ArgGroup::new("settings").required(true).multiple(true))]
    Update {
        /// Whether a manager needs `swarm unlock` after a restart
        #[arg(long, group = "settings", num_args = 0..=1, default_missing_value = "true")]
        autolock: Option<bool>,
        /// Lifetime of new node certificates, such as 720h
        #[arg(long, group = "settings", value_name = "DURATION", value_parser = parse_period)]
        cert_expiry: Option<Duration>,
        /// Interval between node heartbeats, such as 5s
        #[arg(long, group = "settings", value_name = "DURATION", value_parser = parse_period)]
        dispatcher_heartbeat: Option<Duration>,
    },
    /// Unlocks this manager with the key on standard input
    Unlock,
    /// Prints the key that unlocks managers
    UnlockKey {
        /// Prints the key only
        #[arg(short, long)]
        quiet: bool,
        /// Issues a new key; managers that are currently offline still need the old one
        #[arg(long)]
        rotate: bool,
    },
    /// Prints the swarm's root CA certificate
    Ca {
        /// Rotates the CA, along with all node certificates and join tokens
        #[arg(long)]
        rotate: bool,
        /// Returns without waiting for the nodes, and prints nothing
        #[arg(short, long, requires = "rotate")]
        detach: bool,
    },
    /// Leaves the swarm
    Leave {
        /// Leaves even if this node is a manager; removing the last manager destroys the swarm
        #[arg(short, long)]
        force: bool,
    },
}

/// The addresses of a node that creates or joins a swarm.
#[derive(Clone, Debug, clap::Args)]
pub struct AddressArgs {
    /// Address or interface that other nodes use to reach this one; behind 1:1 NAT, give the public
    /// address [default: the host's only address]
    #[arg(long, value_name = "IP|INTERFACE[:PORT]")]
    advertise_addr: Option<String>,
    /// Address to listen on
    #[arg(long, value_name = "IP[:PORT]", default_value = "0.0.0.0:2377")]
    listen_addr: String,
    /// IP address or interface for VXLAN traffic [default: as --advertise-addr]
    #[arg(long, value_name = "IP|INTERFACE")]
    data_path_addr: Option<String>,
}

/// The role of a joining node.
#[derive(Clone, Copy, Debug, Eq, PartialEq, clap::ValueEnum)]
pub enum Role {
    /// Runs tasks
    Worker,
    /// Also stores the state of the swarm
    Manager,
}

impl From<Role> for NodeRole {
    fn from(role: Role) -> Self {
        match role {
            Role::Worker => Self::Worker,
            Role::Manager => Self::Manager,
        }
    }
}

impl SwarmCommand {
    /// Runs the command and prints its result.
    ///
    /// # Errors
    ///
    /// The daemon is unreachable, or the command failed.
    pub async fn run(self, client: Client) -> Result<(), ClientError> {
        match self {
            Self::Init {
                addresses,
                default_addr_pool,
                default_addr_pool_mask_length,
                force_new_cluster,
                replace,
                data_path_port,
                autolock,
            } => {
                let body = InitBody {
                    listen_addr: addresses.listen_addr,
                    advertise_addr: addresses.advertise_addr.unwrap_or_default(),
                    data_path_addr: addresses.data_path_addr.unwrap_or_default(),
                    data_path_port: data_path_port.map_or(0, u32::from),
                    default_addr_pool,
                    subnet_size: default_addr_pool_mask_length.into(),
                    force_new_cluster,
                    auto_lock_managers: autolock,
                    ..InitBody::default()
                };
                init(&client, &body, replace).await?;

                if autolock {
                    security::unlock_key(&client, false, false).await?;
                }
                Ok(())
            }
            Self::Join {
                token,
                remote,
                addresses,
            } => {
                let body = JoinBody {
                    listen_addr: addresses.listen_addr,
                    advertise_addr: addresses.advertise_addr.unwrap_or_default(),
                    data_path_addr: addresses.data_path_addr.unwrap_or_default(),
                    remote_addrs: vec![remote],
                    join_token: token,
                    ..JoinBody::default()
                };
                join(&client, &body).await
            }
            Self::JoinToken {
                role,
                quiet,
                rotate,
            } => join_token(&client, role, quiet, rotate).await,
            Self::Update {
                autolock,
                cert_expiry,
                dispatcher_heartbeat,
            } => security::update(&client, autolock, cert_expiry, dispatcher_heartbeat).await,
            Self::Unlock => security::unlock(&client).await,
            Self::UnlockKey { quiet, rotate } => security::unlock_key(&client, quiet, rotate).await,
            Self::Ca { rotate, detach } => security::ca(&client, rotate, detach).await,
            Self::Leave { force } => {
                let path = format!("/swarm/leave?force={}", u8::from(force));
                client.post(&path, &()).await?;
                out::line("Node left the swarm.");
                Ok(())
            }
        }
    }
}

async fn init(client: &Client, body: &InitBody, replace: bool) -> Result<(), ClientError> {
    let path = if replace {
        "/swarm/init?replace=1"
    } else {
        "/swarm/init"
    };
    let id: String = client.post_as(path, body).await?;
    let node: NodeView = client.get_as(&format!("/nodes/{id}")).await?;
    let swarm: SwarmView = client.get_as("/swarm").await?;

    out::line(format_args!(
        "Swarm initialized: current node ({id}) is now a manager.\n\n\
         To add a worker to this swarm, run the following command:\n\n    {}\n\n\
         To add a manager to this swarm, run 'swarm-bin swarm join-token manager' and follow the instructions.",
        join_command(&swarm.join_tokens.worker, node),
    ));
    Ok(())
}

fn join_command(token: &str, manager: NodeView) -> CommandLine {
    let addr = manager.manager_status.unwrap_or_default().addr;
    shell!("swarm-bin swarm join --token {token} {addr}", token, addr)
}

async fn join(client: &Client, body: &JoinBody) -> Result<(), ClientError> {
    client.post("/swarm/join", body).await?;

    // The role depends on which token was used, which the client cannot tell, so ask the daemon.
    let info: SystemInfo = client.get_as("/info").await?;
    let role = if info.swarm.control_available {
        Role::Manager
    } else {
        Role::Worker
    };
    out::line(format_args!(
        "This node joined a swarm as a {}.",
        NodeRole::from(role)
    ));
    Ok(())
}

async fn join_token(
    client: &Client,
    role: Role,
    quiet: bool,
    rotate: bool,
) -> Result<(), ClientError> {
    let swarm = if rotate {
        let query = match role {
            Role::Worker => "&rotateWorkerToken=true",
            Role::Manager => "&rotateManagerToken=true",
        };
        update_swarm(client, query, |_| {}).await?
    } else {
        client.get_as("/swarm").await?
    };

    let token = match role {
        Role::Worker => swarm.join_tokens.worker,
        Role::Manager => swarm.join_tokens.manager,
    };
    if quiet {
        out::line(token);
        return Ok(());
    }

    let info: SystemInfo = client.get_as("/info").await?;
    let node: NodeView = client
        .get_as(&format!("/nodes/{}", info.swarm.node_id))
        .await?;
    out::line(format_args!(
        "To add a {} to this swarm, run the following command:\n\n    {}\n",
        NodeRole::from(role),
        join_command(&token, node),
    ));
    Ok(())
}

/// The API would take zero to mean its default.
fn parse_period(text: &str) -> Result<Duration, String> {
    match parse_duration(text) {
        Ok(Duration::ZERO) => Err("the duration must not be zero".to_owned()),
        parsed => parsed.map_err(|error| error.to_string()),
    }
}
