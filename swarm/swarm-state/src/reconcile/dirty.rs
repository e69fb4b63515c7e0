//! Detects tasks whose specification is outdated.

use serde_json::Value;

use crate::State;
use crate::constraint::meets_constraints;
use crate::object::{Service, Task};
use crate::spec::{EndpointSpec, PortConfig, TaskSpec};

/// Whether the task has to be replaced because its service's specification has changed. New constraints
/// that the task's node still meets don't count, and neither does spelling out a default value.
pub(crate) fn is_dirty(state: &State, service: &Service, task: &Task) -> bool {
    if task.spec_version == service.spec_version {
        return false;
    }

    let template = &service.spec.task_template;
    if !same_endpoint(&task.endpoint_spec, &service.endpoint.spec)
        || lacks_fixed_address(service, task)
    {
        return true;
    }

    // The plain comparison is cheap and covers the usual case: the service was only scaled.
    if *task.spec == *template {
        return false;
    }
    if normalized(&task.spec) != normalized(template) {
        return true;
    }

    // Only the placement can differ now, which matters only if the task's node no longer meets the
    // constraints.
    let placement = task.spec.placement.clone().unwrap_or_default();
    if placement == template.placement.clone().unwrap_or_default() {
        return false;
    }
    let node = task.node_id.and_then(|node| state.node(node));
    node.is_none_or(|node| !meets_constraints(node, template.constraints()))
}

/// Whether the task's addresses differ from `task-addresses`. One that has none yet will be given the
/// right ones.
fn lacks_fixed_address(service: &Service, task: &Task) -> bool {
    let fixed = service.spec.fixed_addresses().of_slot(task.slot);
    !task.networks.is_empty()
        && fixed
            .into_iter()
            .any(|addr| !task.has_address_in(&[addr..=addr]))
}

fn same_endpoint(a: &EndpointSpec, b: &EndpointSpec) -> bool {
    a.mode() == b.mode()
        && a.ports.len() == b.ports.len()
        && a.ports.iter().zip(&b.ports).all(|(a, b)| same_port(a, b))
}

fn same_port(a: &PortConfig, b: &PortConfig) -> bool {
    a.protocol() == b.protocol()
        && a.mode() == b.mode()
        && a.target_port == b.target_port
        && a.published_port == b.published_port
}

/// Reduces a specification to a canonical form, with defaults filled in and without the placement or
/// empty values.
pub(super) fn normalized(spec: &TaskSpec) -> Value {
    let mut spec = TaskSpec {
        placement: None,
        ..spec.clone()
    };

    let mut policy = spec.restart_policy();
    policy.condition = Some(policy.condition());
    policy.delay = Some(policy.delay());
    spec.restart_policy = Some(policy);

    if spec.runtime == "container" {
        spec.runtime.clear();
    }
    if let Some(container) = &mut spec.container_spec {
        container.image = short_image_name(&container.image);
        container.stop_grace_period = Some(container.stop_grace_period());
        if container.isolation == "default" {
            container.isolation.clear();
        }

        // The `docker` command sorts the mounts in every update. No two have the same target.
        container.mounts.sort_by(|a, b| a.target.cmp(&b.target));
    }

    prune(serde_json::to_value(spec).unwrap_or_default())
}

/// The name without the default registry and tag, which clients add and remove.
fn short_image_name(image: &str) -> String {
    let path = image.strip_prefix("docker.io/").unwrap_or(image);
    let name = path.strip_prefix("library/").unwrap_or(path);
    let untagged = name.strip_suffix(":latest").unwrap_or(name);
    untagged.replace(":latest@", "@")
}

/// Removes fields that are null, empty, zero or false.
fn prune(value: Value) -> Value {
    match value {
        Value::Object(fields) => {
            let kept = fields
                .into_iter()
                .map(|(key, value)| match key.as_str() {
                    "Labels" | "Options" | "Sysctls" => (key, value), // maps of the user
                    _ => (key, prune(value)),
                })
                .filter(|(key, value)| !means_absent(key, value));
            Value::Object(kept.collect())
        }
        Value::Array(items) => Value::Array(items.into_iter().map(prune).collect()),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => value,
    }
}

/// For a few fields, zero is a setting, and only an absent value means the engine's default.
fn means_absent(key: &str, value: &Value) -> bool {
    match key {
        "Init" | "MemorySwappiness" | "SwapBytes" => value.is_null(),
        _ => is_zero_value(value),
    }
}

fn is_zero_value(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => true,
        Value::Bool(true) => false,
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
    }
}
