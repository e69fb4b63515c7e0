//! Rejects API fields that we don't implement, rather than silently ignoring them.

use serde_json::Value;

use super::fields_of;
use crate::api::error::ApiError;

/// A field that must either be empty or have a value that matches our fixed behaviour.
struct Unsupported {
    type_name: &'static str,
    /// A JSON pointer into objects of that type.
    path: &'static str,
    /// The permitted values, as JSON.
    accepted: &'static [&'static str],
    advice: &'static str,
}

/// Fails if an object of this type sets an unsupported field, at any depth.
pub(crate) fn refuse_unsupported(value: &Value, type_name: &str) -> Result<(), ApiError> {
    if let Value::Array(items) = value {
        return items
            .iter()
            .try_for_each(|item| refuse_unsupported(item, type_name));
    }

    for rule in UNSUPPORTED
        .iter()
        .filter(|rule| rule.type_name == type_name)
    {
        if let Some(found) = value.pointer(rule.path)
            && !is_empty(found)
            && !rule.accepted.contains(&found.to_string().as_str())
        {
            let field = rule.path.replace('/', ".");
            let text = format!("{type_name}{field} is not supported: {}", rule.advice);
            return Err(ApiError::unimplemented(text));
        }
    }

    for field in fields_of(type_name) {
        if let (Some(inner_type), Some(inner)) = (field.type_name, value.get(field.name)) {
            refuse_unsupported(inner, inner_type)?;
        }
    }
    Ok(())
}

/// Whether this is a zero value, which is what Go clients send for options that are not set.
fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(value) => !value,
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
    }
}

const fn rule(
    type_name: &'static str,
    path: &'static str,
    accepted: &'static [&'static str],
    advice: &'static str,
) -> Unsupported {
    Unsupported {
        type_name,
        path,
        accepted,
        advice,
    }
}

const UNSUPPORTED: &[Unsupported] = &[
    rule("SwarmSpec", "/Name", &[r#""default""#], SWARM_NAME),
    rule("Raft", "/ElectionTick", &["10"], RAFT_TICKS),
    rule("Raft", "/HeartbeatTick", &["1"], RAFT_TICKS),
    rule("TaskDefaults", "/LogDriver/Name", &[], DEFAULT_LOG_DRIVER),
    rule(
        "TaskDefaults",
        "/LogDriver/Options",
        &[],
        DEFAULT_LOG_DRIVER,
    ),
    rule("NetworkTarget", "/DriverOpts", &[], ENDPOINT_OPTIONS),
    rule("NetworkSpec", "/Scope", SCOPES, "leave out --scope"),
    rule("IPAM", "/Options", &[], "leave out --ipam-opt"),
    rule("SecretSpec", "/Driver/Name", &[], SECRET_DRIVER),
    rule("SecretSpec", "/Driver/Options", &[], SECRET_DRIVER),
    rule("SecretSpec", "/Templating/Name", GOLANG, TEMPLATE_DRIVER),
    rule("SecretSpec", "/Templating/Options", &[], TEMPLATE_DRIVER),
    rule("ConfigSpec", "/Templating/Name", GOLANG, TEMPLATE_DRIVER),
    rule("ConfigSpec", "/Templating/Options", &[], TEMPLATE_DRIVER),
];

/// All scopes pass here. The handler checks the scope against the driver.
const SCOPES: &[&str] = &[r#""swarm""#, r#""local""#, r#""global""#];
const GOLANG: &[&str] = &[r#""golang""#];

const SWARM_NAME: &str = "a swarm is always named default; use a label";
const RAFT_TICKS: &str = "Raft timeouts cannot be configured; leave it out";
const DEFAULT_LOG_DRIVER: &str = "give each service its --log-driver and --log-opt";
const ENDPOINT_OPTIONS: &str = "leave out driver-opt; use --sysctl for interface settings";
const SECRET_DRIVER: &str = "there are no secret plugins; leave out --driver and pass the value";
const TEMPLATE_DRIVER: &str = "the only template driver is golang, and it has no options";

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn every_rule_names_a_field_of_the_api() {
        for rule in UNSUPPORTED {
            let mut type_name = rule.type_name;
            for name in rule.path.split('/').skip(1) {
                let field = fields_of(type_name).iter().find(|field| field.name == name);
                type_name = field.expect(rule.path).type_name.unwrap_or_default();
            }
        }
    }

    #[test]
    fn only_values_that_would_be_ignored_are_refused() {
        for (raft, is_accepted) in [
            (json!({"ElectionTick": 0, "HeartbeatTick": null}), true),
            (json!({"ElectionTick": 10, "HeartbeatTick": 1}), true),
            (json!({"ElectionTick": 20}), false),
        ] {
            let init = json!({"Spec": {"Name": "default", "Raft": raft, "TaskDefaults": {}}});
            let result = refuse_unsupported(&init, "InitRequest");
            assert_eq!(result.is_ok(), is_accepted, "{result:?}");
        }

        let service = json!({"TaskTemplate": {"Networks": [{}, {"DriverOpts": {"a": ""}}]}});
        let error = refuse_unsupported(&service, "ServiceSpec").unwrap_err();
        assert!(error.message.starts_with("NetworkTarget.DriverOpts is not"));
    }
}
