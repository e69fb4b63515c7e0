//! The client commands, which use the Docker CLI's syntax and the same API.

mod ago;
mod attachment;
mod backup;
mod create;
mod diagnosis;
mod dial;
mod events;
mod ipam;
mod list;
mod logs;
mod lookup;
mod map;
mod network;
mod node;
mod policies;
mod scope;
mod security;
mod service;
mod service_options;
mod spec;
mod swarm;
mod system;
mod trace;
mod update;
mod wait;

use serde::Serialize;
use serde_json::json;
use swarm_node::unstable::shell;

use crate::api::{ApiError, with_own_commands};
use crate::out;

pub use attachment::{AddArgs, AttachmentCommand, Selection};
pub use backup::{BackupArgs, RestoreArgs};
pub use create::CreateArgs;
pub use diagnosis::SwarmCheck;
pub use dial::SystemCommand;
pub use events::EventsArgs;
pub use ipam::IpamCommand;
pub use list::{FilterArgs, ListArgs};
pub use logs::LogsArgs;
pub use map::MapArgs;
pub use network::NetworkCommand;
pub use node::{Availability, NodeCommand, NodeUpdateArgs};
pub use policies::PoliciesArgs;
pub use service::ServiceCommand;
pub use swarm::{AddressArgs, Role, SwarmCommand};
pub use system::{InfoArgs, VersionArgs, describe_engine};
pub use trace::TraceArgs;
pub use update::UpdateArgs;

/// Why a client command failed.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
#[non_exhaustive]
pub enum ClientError {
    #[error("{0}")]
    Api(#[from] ApiError),
    #[error(transparent)]
    Encryption(#[from] crate::encryption::EncryptionError),
    #[error("{0:#}")]
    Backup(swarm_node::Error),
    #[error(
        "{text:?} is not a published port; use PUBLISHED:TARGET, such as 8080:80, 5353:53/udp or 8000-8009:8000-8009"
    )]
    Publish { text: String },
    #[error("{text:?} is not SERVICE=REPLICAS, such as web=3")]
    Scale { text: String },
    #[error("{service}: only a replicated service or a replicated job can be scaled")]
    NotReplicated { service: String },
    #[error("no such service: {service}; `swarm-bin service ls` lists all services")]
    NoSuchService { service: String },
    #[error("no such stack: {stack}; `docker stack ls` lists all stacks")]
    NoSuchStack { stack: String },
    #[error("no such attachment on this node: {attachment}; `swarm-bin attachment ls` lists them")]
    NoSuchAttachment { attachment: String },
    #[error("{text:?} is not a valid host port; use [IP:]PORT:TARGET[/PROTOCOL], such as 8080:80")]
    HostPort { text: String },
    #[error("no published port has the target {text}; `swarm-bin service ls` shows the ports")]
    NoSuchPort { text: String },
    #[error("there is no label {key}")]
    NoSuchLabel { key: String },
    #[error("service is already attached to network {network}")]
    AlreadyAttached { network: String },
    #[error("unterminated quote in {text:?}")]
    UnclosedQuote { text: String },
    #[error("nothing to change; --help lists the options")]
    NothingToChange,
    #[error("this node is not locked")]
    NotLocked,
    #[error("this node cannot start: {reason}")]
    CannotStart { reason: String },
    #[error("there is no unlock key; `swarm-bin swarm update --autolock=true` locks the managers")]
    NoUnlockKey,
    #[error(
        "some nodes have no new certificate yet; the rotation continues, and `swarm-bin node ls` shows them"
    )]
    StillRotating,
    #[error(
        "service {service} has not converged after {seconds} s: {reason}\nsee `{}`",
        shell!("swarm-bin service ps {service}", service)
    )]
    NotConverged {
        service: String,
        seconds: u64,
        reason: String,
    },
    #[error(
        "{count} finding(s): the state of the swarm is inconsistent; please report this with the output of --json"
    )]
    Inconsistent { count: usize },
    #[error("{path}: {source}")]
    File {
        path: String,
        source: std::io::Error,
    },
    #[error(
        "the update of {service} has failed and was rolled back; see `{}`",
        shell!("swarm-bin service ps {service}", service)
    )]
    RolledBack { service: String },
    #[error(
        "the format {template:?} is not supported; use table, json, or a template with {fields}"
    )]
    Template { template: String, fields: String },
    #[error("the auxiliary address {address} is not in any of the subnets; add one with --subnet")]
    AuxAddress { address: String },
    #[error("this removes all unused networks; confirm with --force")]
    PruneNotConfirmed,
    #[error("cannot read the events: {reason}")]
    Events { reason: String },
    #[error("cannot read the log of {service}: {reason}")]
    Log { service: String, reason: String },
}

/// How the answer is printed.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct OutputArgs {
    /// Output format; `json` prints the daemon's response
    #[arg(long, value_enum, default_value_t = Format::Table, value_name = "FORMAT")]
    format: Format,
    /// The same as --format json
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq, clap::ValueEnum)]
enum Format {
    Table,
    Json,
}

impl OutputArgs {
    /// Prints the response as JSON, or formatted by `table`.
    fn print<T: Serialize + ?Sized>(self, answer: &T, table: impl FnOnce(&T) -> String) {
        if self.json || self.format == Format::Json {
            out::line(json!(answer));
        } else {
            out::line(table(answer));
        }
    }
}

/// Prints a response's warnings, of which the API may send an empty one.
fn print_warnings(warnings: &[String]) {
    for warning in warnings {
        if !warning.is_empty() {
            out::warning(with_own_commands(warning.trim_start_matches("WARNING: ")));
        }
    }
}

/// The word for a variant of an enum, as `--json` prints it.
fn keyword(variant: impl Serialize) -> String {
    json!(variant).as_str().unwrap_or_default().to_owned()
}

/// Returns the first 12 characters of an ID, as docker shows it.
fn short_id(id: &str) -> &str {
    id.get(..12).unwrap_or(id)
}

/// Returns the word with its first letter in upper case.
fn capitalized(word: &str) -> String {
    let mut chars = word.chars();
    match chars.next() {
        Some(first) => first.to_uppercase().chain(chars).collect(),
        None => String::new(),
    }
}
