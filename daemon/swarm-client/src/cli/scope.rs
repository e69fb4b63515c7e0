//! Limits the map and the list of policies to some services or stacks.

use std::collections::{BTreeMap, BTreeSet};

use super::ClientError;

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
    /// The names of the selected services, given each service's name and stack. `None` selects everything.
    pub(super) fn select<'a>(
        &self,
        services: impl Iterator<Item = (&'a String, &'a Option<String>)>,
    ) -> Result<Option<BTreeSet<String>>, ClientError> {
        if self.stacks.is_empty() && self.names.is_empty() {
            return Ok(None);
        }

        let mut all = BTreeSet::new();
        let mut stacks: BTreeMap<&String, Vec<&String>> = BTreeMap::new();
        for (name, stack) in services {
            all.insert(name);
            if let Some(stack) = stack {
                stacks.entry(stack).or_default().push(name);
            }
        }

        let mut selected: Vec<&String> = Vec::new();
        for stack in &self.stacks {
            selected.extend(stacks.get(stack).ok_or_else(|| ClientError::NoSuchStack {
                stack: stack.clone(),
            })?);
        }
        for name in &self.names {
            if all.contains(name) {
                selected.push(name);
            } else {
                selected.extend(stacks.get(name).ok_or_else(|| ClientError::NoSuchService {
                    service: name.clone(),
                })?);
            }
        }
        Ok(Some(selected.into_iter().cloned().collect()))
    }
}
