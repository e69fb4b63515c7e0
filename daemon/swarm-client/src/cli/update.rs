//! `swarm-bin service update`

use swarm_api::UpdateResponse;
use swarm_state::spec::{PortConfig, ServiceSpec, TaskSpec};

use super::lookup::{find, network_id};
use super::service_options::{NetworkOption, ServiceOptions};
use super::spec::{change_labels, parse_ports, split_words};
use super::{ClientError, print_warnings, wait};
use crate::api::Client;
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
        let mut spec = found.spec;

        if let Some(replicas) = self.replicas {
            let count = spec
                .mode
                .scale_mut()
                .ok_or_else(|| ClientError::NotReplicated {
                    service: service.to_owned(),
                })?;
            *count = Some(replicas);
        }

        self.change_tasks(&mut spec.task_template)?;
        self.change_networks(client, &mut spec).await?;
        self.options.apply(&mut spec);
        if !self.publish_add.is_empty() || !self.publish_rm.is_empty() {
            self.change_ports(&mut spec.endpoint_spec.get_or_insert_default().ports)?;
        }
        change_labels(&mut spec.labels, &self.label_add, &self.label_rm)?;

        // Passing the version makes the daemon reject the update if the service has changed since we read it.
        let id = &found.id;
        let version = found.version.index;
        let path = format!("/services/{id}/update?version={version}&registryAuthFrom=spec");
        let updated: UpdateResponse = client.post_as(&path, &spec).await?;
        print_warnings(&updated.warnings);
        Ok(())
    }

    fn change_tasks(&self, template: &mut TaskSpec) -> Result<(), ClientError> {
        let container = template.container_spec.get_or_insert_default();
        if let Some(image) = &self.image {
            container.image.clone_from(image);
        }
        if let Some(args) = &self.args {
            container.args = split_words(args)?;
        }
        if self.force {
            // The counter is part of the task specification, so changing it makes all tasks outdated.
            template.force_update = template.force_update.wrapping_add(1);
        }

        for changed in self.env_rm.iter().chain(&self.env_add) {
            container
                .env
                .retain(|variable| key(variable) != key(changed));
        }
        container.env.extend_from_slice(&self.env_add);

        if !self.constraint_add.is_empty() || !self.constraint_rm.is_empty() {
            let constraints = &mut template.placement.get_or_insert_default().constraints;
            for changed in self.constraint_rm.iter().chain(&self.constraint_add) {
                constraints.retain(|constraint| constraint != changed);
            }
            constraints.extend_from_slice(&self.constraint_add);
        }
        Ok(())
    }

    async fn change_networks(
        &self,
        client: &Client,
        spec: &mut ServiceSpec,
    ) -> Result<(), ClientError> {
        if self.network_add.is_empty() && self.network_rm.is_empty() {
            return Ok(());
        }

        let networks = &mut spec.task_template.networks;
        for name in &self.network_rm {
            let id = network_id(client, name).await?;
            networks.retain(|network| network.target != id);
        }
        for option in &self.network_add {
            let added = option.resolve(client).await?;
            if networks
                .iter()
                .any(|network| network.target == added.target)
            {
                return Err(ClientError::AlreadyAttached {
                    network: option.name.clone(),
                });
            }
            networks.push(added);
        }

        // Sort as the Docker CLI does, because a different order would count as a change and replace the tasks.
        networks.sort_by_key(|network| network.target.clone());
        Ok(())
    }

    fn change_ports(&self, ports: &mut Vec<PortConfig>) -> Result<(), ClientError> {
        for argument in &self.publish_rm {
            let count = ports.len();
            // Without a published port, the argument matches every port with that target.
            for removed in parse_ports(argument)? {
                let any_published = removed.published_port == 0;
                ports.retain(|port| {
                    !(port.protocol() == removed.protocol()
                        && port.target_port == removed.target_port
                        && (any_published || port.published_port == removed.published_port))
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
                if added.published_port != 0 {
                    ports.retain(|port| {
                        port.protocol() != added.protocol()
                            || port.published_port != added.published_port
                    });
                }
                ports.push(added);
            }
        }
        Ok(())
    }
}

/// The name in `KEY=VALUE`.
fn key(variable: &str) -> &str {
    variable.split_once('=').map_or(variable, |(key, _)| key)
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn an_update_keeps_unknown_fields_at_every_level() {
        let mut expected = json!({
            "New": 1, "ForceUpdate": 0, "LogDriver": {"New": 1},
            "Resources": {"SwapBytes": 0, "Limits": {"New": 1}},
            "ContainerSpec": {
                "Image": "old", "New": 1, "Init": false, "Healthcheck": {"New": 1},
                "Privileges": {"CredentialSpec": null, "Seccomp": {"New": 1}},
                "Mounts": [{"Type": "new", "NewOptions": {}, "BindOptions": {"New": 1}}],
            },
        });
        let mut template = from_value(expected.clone()).unwrap();
        let changes = Changes {
            image: Some("new".to_owned()),
            ..Changes::default()
        };

        changes.change_tasks(&mut template).unwrap();
        expected["ContainerSpec"]["Image"] = json!("new");
        assert_eq!(json!(template), expected);
    }
}
