//! The options that `service create` and `service update` have in common.

use std::time::Duration;

use serde_json::{Value, json};

use super::ClientError;
use super::lookup::network_id;
use super::spec::{parse_duration, parse_size, set_field};
use crate::api::Client;

#[derive(Clone, Debug, Default, Eq, PartialEq, clap::Args)]
pub(super) struct ServiceOptions {
    /// Resolves the service name to a virtual IP (`vip`) or to its tasks' addresses (`dnsrr`) [default: vip]
    #[arg(long, value_name = "MODE", value_parser = ["vip", "dnsrr"])]
    endpoint_mode: Option<String>,
    /// Time from the stop signal to SIGKILL [default: 10s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    stop_grace_period: Option<Duration>,
    /// How long an update watches each new task for failure [default: 5s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    update_monitor: Option<Duration>,
    /// When to replace a task that has exited [default: any]
    #[arg(long, value_name = "CONDITION", value_parser = ["none", "on-failure", "any"])]
    restart_condition: Option<String>,
    /// Memory limit of each task, such as 512M; needs a container engine
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    limit_memory: Option<u64>,
    /// Accepted for compatibility with `docker`: this client never pins an image to a digest
    #[arg(long, hide = true)]
    no_resolve_image: bool,
}

/// The value of `--network` and `--network-add`.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(super) struct NetworkOption {
    pub(super) name: String,
    aliases: Vec<String>,
}

impl NetworkOption {
    /// Parses `NETWORK` or `name=NETWORK,alias=ALIAS,…`.
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        const SYNTAX: &str =
            "expected NETWORK, or name=NETWORK,alias=ALIAS with any number of aliases";

        let mut option = Self::default();
        if !text.contains('=') {
            text.clone_into(&mut option.name);
            return Ok(option);
        }

        for part in text.split(',') {
            match part.split_once('=') {
                Some(("name", name)) if option.name.is_empty() => name.clone_into(&mut option.name),
                Some(("alias", alias)) if !alias.is_empty() => {
                    option.aliases.push(alias.to_owned())
                }
                _ => return Err(SYNTAX),
            }
        }

        if option.name.is_empty() {
            return Err(SYNTAX);
        }
        Ok(option)
    }

    /// Returns the entry for `TaskTemplate.Networks`.
    pub(super) async fn resolve(&self, client: &Client) -> Result<Value, ClientError> {
        let mut entry = json!({"Target": network_id(client, &self.name).await?});
        if !self.aliases.is_empty() {
            set_field(&mut entry, &["Aliases"], json!(self.aliases));
        }
        Ok(entry)
    }
}

impl ServiceOptions {
    /// Writes the options that were given into the specification of a service.
    pub(super) fn apply(&self, spec: &mut Value) {
        if let Some(mode) = &self.endpoint_mode {
            set_field(spec, &["EndpointSpec", "Mode"], json!(mode));
        }
        if let Some(period) = self.stop_grace_period {
            let path = ["TaskTemplate", "ContainerSpec", "StopGracePeriod"];
            set_field(spec, &path, json!(period.as_nanos()));
        }
        if let Some(bytes) = self.limit_memory {
            let path = ["TaskTemplate", "Resources", "Limits", "MemoryBytes"];
            set_field(spec, &path, json!(bytes));
        }

        // The daemon applies defaults only if the whole section is missing, so we must supply them. A section
        // without `Parallelism` would replace all tasks simultaneously.
        if let Some(monitor) = self.update_monitor {
            let defaults =
                json!({"Parallelism": 1, "FailureAction": "pause", "Order": "stop-first"});
            set_default(spec, &["UpdateConfig"], defaults);
            set_field(
                spec,
                &["UpdateConfig", "Monitor"],
                json!(monitor.as_nanos()),
            );
        }
        if let Some(condition) = &self.restart_condition {
            let defaults = json!({"Delay": RESTART_DELAY.as_nanos(), "MaxAttempts": 0});
            set_default(spec, &["TaskTemplate", "RestartPolicy"], defaults);
            set_field(
                spec,
                &["TaskTemplate", "RestartPolicy", "Condition"],
                json!(condition),
            );
        }
    }
}

fn set_default(spec: &mut Value, path: &[&str], value: Value) {
    let present = path
        .iter()
        .try_fold(&*spec, |object, name| object.get(name));
    if present.is_none_or(Value::is_null) {
        set_field(spec, path, value);
    }
}

/// Docker's default.
const RESTART_DELAY: Duration = Duration::from_secs(5);
