//! Limits the map and the list of policies to some services or stacks.

use std::collections::BTreeSet;

use serde_json::Value;

use super::ClientError;
use crate::api::{items, text};

#[derive(Clone, Debug, clap::Args)]
pub(super) struct Scope {
    /// Only the services of this stack, even if a service has the same name
    #[arg(long = "stack", value_name = "STACK")]
    stacks: Vec<String>,
    /// Only these services or stacks [default: all]
    #[arg(value_name = "SERVICE|STACK")]
    names: Vec<String>,
}

impl Scope {
    /// Removes the other `services` from a response, and the `connections` that involve only those.
    pub(super) fn limit(&self, response: &mut Value) -> Result<(), ClientError> {
        if self.stacks.is_empty() && self.names.is_empty() {
            return Ok(());
        }
        let selected = self.select(items(response, "/services"))?;

        if let Some(Value::Array(services)) = response.get_mut("services") {
            services.retain(|service| selected.contains(text(service, "/name")));
        }
        if let Some(Value::Array(connections)) = response.get_mut("connections") {
            connections.retain(|entry| {
                ["client", "server"]
                    .iter()
                    .filter_map(|end| entry.get(end))
                    .any(|peer| {
                        text(peer, "/kind") == "service" && selected.contains(text(peer, "/name"))
                    })
            });
        }
        Ok(())
    }

    fn select(&self, services: &[Value]) -> Result<BTreeSet<String>, ClientError> {
        let mut selected = BTreeSet::new();
        for stack in &self.stacks {
            let found = names_with(services, "stack", stack);
            selected.extend(found.ok_or_else(|| ClientError::NoSuchStack {
                stack: stack.clone(),
            })?);
        }

        for name in &self.names {
            let found =
                names_with(services, "name", name).or_else(|| names_with(services, "stack", name));
            selected.extend(found.ok_or_else(|| ClientError::NoSuchService {
                service: name.clone(),
            })?);
        }
        Ok(selected)
    }
}

/// The names of the services in which `field` has this value; `None` if there are none.
fn names_with(services: &[Value], field: &str, value: &str) -> Option<Vec<String>> {
    let names: Vec<String> = services
        .iter()
        .filter(|service| service.get(field).and_then(Value::as_str) == Some(value))
        .map(|service| text(service, "/name").to_owned())
        .collect();
    (!names.is_empty()).then_some(names)
}
