//! The options that `service create` and `service update` have in common.

use std::str::FromStr;
use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use swarm_state::spec::{
    EndpointMode, FailureAction, KeywordError, NetworkTarget, RestartCondition, RestartPolicy,
    ServiceSpec, UpdateConfig, UpdateOrder, parse_duration,
};

use super::ClientError;
use super::lookup::network_id;
use super::spec::parse_size;
use crate::api::Client;

#[derive(Clone, Debug, Default, Eq, PartialEq, clap::Args)]
pub(super) struct ServiceOptions {
    /// Resolves the service name to a virtual IP (`vip`) or to its tasks' addresses (`dnsrr`) [default: vip]
    #[arg(long, value_name = "MODE", value_parser = one_of::<EndpointMode>(&["vip", "dnsrr"]))]
    endpoint_mode: Option<EndpointMode>,
    /// Time from the stop signal to SIGKILL [default: 10s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    stop_grace_period: Option<Duration>,
    /// How long an update watches each new task for failure [default: 5s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    update_monitor: Option<Duration>,
    /// When to replace a task that has exited [default: any]
    #[arg(long, value_name = "CONDITION", value_parser = one_of::<RestartCondition>(&["none", "on-failure", "any"]))]
    restart_condition: Option<RestartCondition>,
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
    pub(super) async fn resolve(&self, client: &Client) -> Result<NetworkTarget, ClientError> {
        let mut network_target = NetworkTarget::new(network_id(client, &self.name).await?);
        network_target.aliases = self.aliases.clone();
        Ok(network_target)
    }
}

impl ServiceOptions {
    /// Writes the options that were given into the specification of a service.
    pub(super) fn apply(&self, spec: &mut ServiceSpec) {
        let template = &mut spec.task_template;
        if let Some(mode) = self.endpoint_mode {
            spec.endpoint_spec.get_or_insert_default().mode = Some(mode);
        }
        if let Some(period) = self.stop_grace_period {
            let container = template.container_spec.get_or_insert_default();
            container.stop_grace_period = Some(period.into());
        }
        if let Some(bytes) = self.limit_memory {
            let resources = template.resources.get_or_insert_default();
            resources.limits.get_or_insert_default().memory_bytes =
                bytes.try_into().unwrap_or(i64::MAX);
        }

        // The daemon applies defaults only if the whole section is missing, so we must supply them. A section
        // without `Parallelism` would replace all tasks simultaneously.
        if let Some(monitor) = self.update_monitor {
            let config = spec.update_config.get_or_insert_with(|| UpdateConfig {
                failure_action: Some(FailureAction::Pause),
                order: Some(UpdateOrder::StopFirst),
                ..UpdateConfig::docker_default()
            });
            config.monitor = Some(monitor.into());
        }
        if let Some(condition) = self.restart_condition {
            let policy = template.restart_policy.get_or_insert_with(|| {
                let mut restart_policy = RestartPolicy::default();
                restart_policy.delay = Some(RestartPolicy::default().delay());
                restart_policy.max_attempts = Some(0);
                restart_policy
            });
            policy.condition = Some(condition);
        }
    }
}

/// Parses a keyword, and lets `--help` list the choices.
fn one_of<T>(words: &[&'static str]) -> impl TypedValueParser<Value = T> + use<T>
where
    T: FromStr<Err = KeywordError> + Clone + Send + Sync + 'static,
{
    PossibleValuesParser::new(words).try_map(|word| word.parse())
}
