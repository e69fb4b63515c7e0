//! `swarm-bin service update`

use serde_json::{Value, json};

use super::lookup::{find, network_id};
use super::service_options::{NetworkOption, ServiceOptions};
use super::spec::{change_labels, parse_ports, set_field, split_words};
use super::{ClientError, print_warnings, wait};
use crate::api::{Client, items, number, text};
use crate::out;

/// Updates a service
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
Examples:
  swarm-bin service update --replicas 3 web
  swarm-bin service update --publish-rm 80 --publish-add 9090:80 web
  swarm-bin service update --label-add attachable=true web      # containers and attachments may become members")]
pub struct UpdateArgs {
    #[command(flatten)]
    changes: Changes,
    /// Returns without waiting for the tasks
    #[arg(short, long)]
    detach: bool,
    /// ID or name of the service
    service: String,
}

#[derive(Clone, Debug, Default, Eq, PartialEq, clap::Args)]
pub(super) struct Changes {
    /// Number of tasks
    #[arg(long)]
    replicas: Option<u64>,
    /// Image to run
    #[arg(long)]
    image: Option<String>,
    /// Publishes a port, or changes the target of a published port
    #[arg(long, value_name = "PUBLISHED:TARGET[/PROTOCOL]")]
    publish_add: Vec<String>,
    /// Removes the published ports with this target
    #[arg(long, value_name = "[PUBLISHED:]TARGET[/PROTOCOL]")]
    publish_rm: Vec<String>,
    /// Adds or changes a label
    #[arg(long, value_name = "KEY=VALUE")]
    label_add: Vec<String>,
    /// Removes a label
    #[arg(long, value_name = "KEY")]
    label_rm: Vec<String>,
    /// Attaches the service to an overlay network; use name=NETWORK,alias=ALIAS to add a DNS alias
    #[arg(long, value_name = "NETWORK", value_parser = NetworkOption::parse)]
    network_add: Vec<NetworkOption>,
    /// Detaches the service from a network
    #[arg(long, value_name = "NETWORK")]
    network_rm: Vec<String>,
    /// Adds or changes an environment variable
    #[arg(long, value_name = "KEY=VALUE")]
    env_add: Vec<String>,
    /// Removes an environment variable
    #[arg(long, value_name = "KEY")]
    env_rm: Vec<String>,
    /// Adds a placement constraint
    #[arg(long, value_name = "EXPRESSION")]
    constraint_add: Vec<String>,
    /// Removes a placement constraint
    #[arg(long, value_name = "EXPRESSION")]
    constraint_rm: Vec<String>,
    /// Replaces the arguments of the program; they are split into words as in a shell
    #[arg(long, value_name = "WORDS", allow_hyphen_values = true)]
    args: Option<String>,
    /// Replaces the tasks even if nothing else changes
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    options: ServiceOptions,
}

impl UpdateArgs {
    pub(super) async fn run(self, client: &Client) -> Result<(), ClientError> {
        if self.changes == Changes::default() {
            return Err(ClientError::NothingToChange);
        }

        self.changes.apply(client, &self.service).await?;
        out::line(&self.service);
        if !self.detach {
            wait::until_converged(client, &self.service).await?;
        }
        Ok(())
    }
}

impl Changes {
    pub(super) fn replicas(replicas: u64) -> Self {
        Self {
            replicas: Some(replicas),
            ..Self::default()
        }
    }

    pub(super) async fn apply(&self, client: &Client, service: &str) -> Result<(), ClientError> {
        let found = find(client, service).await?;
        let mut spec = found.get("Spec").cloned().unwrap_or_default();

        if let Some(replicas) = self.replicas {
            set_replicas(&mut spec, replicas).ok_or_else(|| ClientError::NotReplicated {
                service: service.to_owned(),
            })?;
        }

        self.change_tasks(&mut spec)?;
        self.change_networks(client, &mut spec).await?;
        self.options.apply(&mut spec);
        if !self.publish_add.is_empty() || !self.publish_rm.is_empty() {
            let ports = self.ports(items(&spec, "/EndpointSpec/Ports").to_vec())?;
            set_field(&mut spec, &["EndpointSpec", "Ports"], ports.into());
        }
        change_labels(&mut spec, &self.label_add, &self.label_rm)?;

        // Passing the version makes the daemon reject the update if the service has changed since we read it.
        let id = text(&found, "/ID");
        let version = number(&found, "/Version/Index");
        let path = format!("/services/{id}/update?version={version}&registryAuthFrom=spec");
        print_warnings(&client.post(&path, &spec).await?);
        Ok(())
    }

    fn change_tasks(&self, spec: &mut Value) -> Result<(), ClientError> {
        if let Some(image) = &self.image {
            set_field(
                spec,
                &["TaskTemplate", "ContainerSpec", "Image"],
                json!(image),
            );
        }
        if let Some(args) = &self.args {
            set_field(
                spec,
                &["TaskTemplate", "ContainerSpec", "Args"],
                json!(split_words(args)?),
            );
        }
        if self.force {
            // The counter is part of the task specification, so changing it makes all tasks outdated.
            let count = number(spec, "/TaskTemplate/ForceUpdate");
            set_field(spec, &["TaskTemplate", "ForceUpdate"], json!(count + 1));
        }

        if !self.env_add.is_empty() || !self.env_rm.is_empty() {
            let mut env = items(spec, "/TaskTemplate/ContainerSpec/Env").to_vec();
            for changed in self.env_rm.iter().chain(&self.env_add) {
                env.retain(|variable| key(text(variable, "")) != key(changed));
            }
            env.extend(self.env_add.iter().map(|variable| json!(variable)));
            set_field(spec, &["TaskTemplate", "ContainerSpec", "Env"], env.into());
        }

        if !self.constraint_add.is_empty() || !self.constraint_rm.is_empty() {
            let mut constraints = items(spec, "/TaskTemplate/Placement/Constraints").to_vec();
            for changed in self.constraint_rm.iter().chain(&self.constraint_add) {
                constraints.retain(|constraint| constraint != changed);
            }
            constraints.extend(
                self.constraint_add
                    .iter()
                    .map(|constraint| json!(constraint)),
            );
            set_field(
                spec,
                &["TaskTemplate", "Placement", "Constraints"],
                constraints.into(),
            );
        }
        Ok(())
    }

    async fn change_networks(&self, client: &Client, spec: &mut Value) -> Result<(), ClientError> {
        if self.network_add.is_empty() && self.network_rm.is_empty() {
            return Ok(());
        }

        let mut networks = items(spec, "/TaskTemplate/Networks").to_vec();
        for name in &self.network_rm {
            let id = network_id(client, name).await?;
            networks.retain(|network| text(network, "/Target") != id);
        }
        for option in &self.network_add {
            let added = option.resolve(client).await?;
            if networks
                .iter()
                .any(|network| network.get("Target") == added.get("Target"))
            {
                return Err(ClientError::AlreadyAttached {
                    network: option.name.clone(),
                });
            }
            networks.push(added);
        }

        // Sort as the Docker CLI does, because a different order would count as a change and replace the tasks.
        networks.sort_by_key(|network| text(network, "/Target").to_owned());
        set_field(spec, &["TaskTemplate", "Networks"], networks.into());
        Ok(())
    }

    fn ports(&self, mut ports: Vec<Value>) -> Result<Vec<Value>, ClientError> {
        for argument in &self.publish_rm {
            let count = ports.len();
            // Without a published port, the argument matches every port with that target.
            for removed in parse_ports(argument)? {
                let any_published = number(&removed, "/PublishedPort") == 0;
                ports.retain(|port| {
                    !(is_same(port, &removed, "/TargetPort")
                        && (any_published || is_same(port, &removed, "/PublishedPort")))
                });
            }
            if ports.len() == count {
                return Err(ClientError::NoSuchPort {
                    text: argument.clone(),
                });
            }
        }

        for argument in &self.publish_add {
            for added in parse_ports(argument)? {
                // Adding a port that is already published replaces its target.
                if number(&added, "/PublishedPort") != 0 {
                    ports.retain(|port| !is_same(port, &added, "/PublishedPort"));
                }
                ports.push(added);
            }
        }
        Ok(ports)
    }
}

/// Sets the number of tasks, or that of the completions of a job. `None` if the mode is global.
fn set_replicas(spec: &mut Value, replicas: u64) -> Option<()> {
    for (mode, field) in [
        ("Replicated", "Replicas"),
        ("ReplicatedJob", "TotalCompletions"),
    ] {
        if let Some(mode) = spec.get_mut("Mode")?.get_mut(mode) {
            set_field(mode, &[field], json!(replicas));
            return Some(());
        }
    }
    None
}

/// The name in `KEY=VALUE`.
fn key(variable: &str) -> &str {
    variable.split_once('=').map_or(variable, |(key, _)| key)
}

/// Whether two published ports have the same protocol, and the same number at `pointer`.
fn is_same(port: &Value, other: &Value, pointer: &str) -> bool {
    text(port, "/Protocol") == text(other, "/Protocol")
        && number(port, pointer) == number(other, pointer)
}
