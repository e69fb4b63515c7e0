//! `swarm-bin service update`

use serde_json::{Value, json};

use super::lookup::find;
use super::spec::{change_labels, parse_port, set_field};
use super::{ClientError, print_warnings, wait};
use crate::api::{Client, items, number, text};
use crate::out;

/// Changes a service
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
    /// Image of the tasks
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
            let Some(replicated) = spec.pointer_mut("/Mode/Replicated") else {
                return Err(ClientError::NotReplicated {
                    service: service.to_owned(),
                });
            };
            *replicated = json!({ "Replicas": replicas });
        }
        if let Some(image) = &self.image {
            let path = ["TaskTemplate", "ContainerSpec", "Image"];
            set_field(&mut spec, &path, json!(image));
        }
        if !self.publish_add.is_empty() || !self.publish_rm.is_empty() {
            let ports = self.ports(items(&spec, "/EndpointSpec/Ports").to_vec())?;
            set_field(&mut spec, &["EndpointSpec", "Ports"], ports.into());
        }
        change_labels(&mut spec, &self.label_add, &self.label_rm)?;

        // With the version, the daemon refuses the update if the service has changed since it was read.
        let id = text(&found, "/ID");
        let version = number(&found, "/Version/Index");
        let path = format!("/services/{id}/update?version={version}&registryAuthFrom=spec");
        print_warnings(&client.post(&path, &spec).await?);
        Ok(())
    }

    fn ports(&self, mut ports: Vec<Value>) -> Result<Vec<Value>, ClientError> {
        for argument in &self.publish_rm {
            let removed = parse_port(argument)?;
            let count = ports.len();
            ports.retain(|port| {
                let any_published = number(&removed, "/PublishedPort") == 0;
                !(is_same(port, &removed, "/TargetPort")
                    && (any_published || is_same(port, &removed, "/PublishedPort")))
            });
            if ports.len() == count {
                return Err(ClientError::NoSuchPort {
                    text: argument.clone(),
                });
            }
        }

        for argument in &self.publish_add {
            let added = parse_port(argument)?;
            if number(&added, "/PublishedPort") != 0 {
                ports.retain(|port| !is_same(port, &added, "/PublishedPort"));
            }
            ports.push(added);
        }
        Ok(ports)
    }
}

/// Whether two published ports have the same protocol, and the same number at `pointer`.
fn is_same(port: &Value, other: &Value, pointer: &str) -> bool {
    text(port, "/Protocol") == text(other, "/Protocol")
        && number(port, pointer) == number(other, pointer)
}
