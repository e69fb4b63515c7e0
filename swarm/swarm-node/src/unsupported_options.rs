//! Options of a service that a [`LaunchSpec`](crate::runtime::LaunchSpec) cannot express. Tasks
//! with such an option are rejected by every runtime, instead of running without it.

use serde_json::Value;
use swarm_state::spec::{ContainerSpec, TaskSpec};

/// Fields of the container specification that only a container runtime supports, by their name in
/// the API.
const UNSUPPORTED_FIELDS: [&str; 10] = [
    "Mounts",
    "HealthCheck",
    "Healthcheck",
    "Privileges",
    "ReadOnly",
    "CapabilityAdd",
    "CapabilityDrop",
    "Ulimits",
    "Sysctls",
    "Groups",
];

/// The error for a task with an unsupported option; `None` if all are supported.
#[must_use]
pub fn unsupported_option(spec: &TaskSpec) -> Option<String> {
    let Some(container) = &spec.container_spec else {
        return Some("the task has no container specification".to_owned());
    };
    let option = first_unsupported(spec, container)?;
    Some(format!(
        "this node does not support {option}; remove it from the service"
    ))
}

fn first_unsupported(spec: &TaskSpec, container: &ContainerSpec) -> Option<&'static str> {
    let has_generic_resources = spec.reservations().extra.values().any(is_set);
    let options = [
        ("Secrets", !container.secrets.is_empty()),
        ("Configs", !container.configs.is_empty()),
        ("TTY", container.tty),
        ("Init", container.init == Some(true)),
        ("Resources.Limits", has_limits(spec)),
        ("generic resources", has_generic_resources),
        ("this log driver", has_other_log_driver(spec)),
    ];
    for (name, is_used) in options {
        if is_used {
            return Some(name);
        }
    }

    UNSUPPORTED_FIELDS
        .into_iter()
        .find(|name| container.extra.get(*name).is_some_and(is_set))
}

fn has_limits(spec: &TaskSpec) -> bool {
    let Some(limits) = spec
        .resources
        .as_ref()
        .and_then(|resources| resources.limits.as_ref())
    else {
        return false;
    };
    limits.nano_cpus != 0 || limits.memory_bytes != 0 || limits.extra.values().any(is_set)
}

/// Whether the service requests a driver that does more than keep the log on the node.
fn has_other_log_driver(spec: &TaskSpec) -> bool {
    let name = spec
        .extra
        .get("LogDriver")
        .and_then(|driver| driver.get("Name")?.as_str());
    !matches!(name, None | Some("" | "json-file" | "local"))
}

/// Whether a value differs from null, false, zero and empty, which the Docker CLI sends for options
/// that are not set.
fn is_set(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(value) => *value,
        Value::Number(number) => number.as_f64() != Some(0.0),
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Object(fields) => fields.values().any(is_set),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(container: &Value) -> TaskSpec {
        serde_json::from_value(serde_json::json!({"ContainerSpec": container})).unwrap()
    }

    #[test]
    fn the_defaults_of_the_docker_cli_are_supported_and_a_mount_is_not() {
        let plain = serde_json::json!({"Image": "hello", "Init": false, "DNSConfig": {}, "Mounts": null,
            "Privileges": {"CredentialSpec": null, "SELinuxContext": null}});
        assert_eq!(unsupported_option(&spec(&plain)), None);

        let mount = serde_json::json!({"Image": "hello", "Mounts": [{"Type": "volume", "Target": "/data"}]});
        assert!(
            unsupported_option(&spec(&mount))
                .unwrap()
                .contains("Mounts")
        );

        for (driver, is_supported) in [("json-file", true), ("gelf", false)] {
            let mut spec = spec(&plain);
            spec.extra
                .insert("LogDriver".to_owned(), serde_json::json!({"Name": driver}));
            assert_eq!(
                unsupported_option(&spec).is_none(),
                is_supported,
                "{driver}"
            );
        }
    }
}
