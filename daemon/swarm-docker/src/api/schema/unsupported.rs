//! Rejects API fields that we don't implement, rather than silently ignoring them.

use swarm_state::spec::{Driver, NetworkSpec, SecretSpec, ServiceSpec, SwarmSpec};

use crate::api::error::ApiError;

pub(super) fn in_swarm(spec: &SwarmSpec) -> Result<(), ApiError> {
    let raft = &spec.raft;
    require(
        matches!(spec.name.as_str(), "" | "default"),
        "SwarmSpec.Name",
        SWARM_NAME,
    )?;
    require(
        matches!(raft.election_tick, 0 | 10),
        "Raft.ElectionTick",
        RAFT_TICKS,
    )?;
    require(
        matches!(raft.heartbeat_tick, 0 | 1),
        "Raft.HeartbeatTick",
        RAFT_TICKS,
    )?;
    require_driver(
        &spec.task_defaults.log_driver,
        "",
        "TaskDefaults.LogDriver",
        DEFAULT_LOG_DRIVER,
    )
}

pub(super) fn in_service(spec: &ServiceSpec) -> Result<(), ApiError> {
    for network in spec.networks.iter().chain(&spec.task_template.networks) {
        require(
            network.driver_opts.is_empty(),
            "NetworkTarget.DriverOpts",
            ENDPOINT_OPTIONS,
        )?;
    }
    Ok(())
}

pub(super) fn in_network(spec: &NetworkSpec) -> Result<(), ApiError> {
    // All scopes pass here. The handler checks the scope against the driver.
    let is_scope = matches!(spec.scope.as_str(), "" | "swarm" | "local" | "global");
    require(is_scope, "NetworkSpec.Scope", "leave out --scope")?;

    let is_plain = spec.ipam.iter().all(|ipam| ipam.options.is_empty());
    require(is_plain, "IPAM.Options", "leave out --ipam-opt")
}

pub(super) fn in_secret(spec: &SecretSpec) -> Result<(), ApiError> {
    require_driver(&spec.driver, "", "SecretSpec.Driver", SECRET_DRIVER)?;
    in_templating(&spec.templating, "SecretSpec")
}

pub(super) fn in_templating(driver: &Driver, type_name: &str) -> Result<(), ApiError> {
    let field = format!("{type_name}.Templating");
    require_driver(driver, "golang", &field, TEMPLATE_DRIVER)
}

/// Accepts no driver but the one with this name, and no options.
fn require_driver(driver: &Driver, name: &str, field: &str, advice: &str) -> Result<(), ApiError> {
    let is_known = driver.name.is_empty() || driver.name == name;
    require(is_known, &format!("{field}.Name"), advice)?;
    require(
        driver.options.is_empty(),
        &format!("{field}.Options"),
        advice,
    )
}

fn require(is_supported: bool, field: &str, advice: &str) -> Result<(), ApiError> {
    if is_supported {
        return Ok(());
    }
    let text = format!("{field} is not supported: {advice}");
    Err(ApiError::unimplemented(text))
}

const SWARM_NAME: &str = "a swarm is always named default; use a label";
const RAFT_TICKS: &str = "Raft timeouts cannot be configured; leave it out";
const DEFAULT_LOG_DRIVER: &str = "give each service its --log-driver and --log-opt";
const ENDPOINT_OPTIONS: &str = "leave out driver-opt; use --sysctl for interface settings";
const SECRET_DRIVER: &str = "there are no secret plugins; leave out --driver and pass the value";
const TEMPLATE_DRIVER: &str = "the only template driver is golang, and it has no options";

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn only_values_that_would_be_ignored_are_refused() {
        for (raft, is_accepted) in [
            (json!({"ElectionTick": 0, "HeartbeatTick": null}), true),
            (json!({"ElectionTick": 10, "HeartbeatTick": 1}), true),
            (json!({"ElectionTick": 20}), false),
        ] {
            let spec = json!({"Name": "default", "Raft": raft, "TaskDefaults": {}});
            let result = in_swarm(&from_value(spec).unwrap());
            assert_eq!(result.is_ok(), is_accepted, "{result:?}");
        }

        let service = json!({"TaskTemplate": {"Networks": [{}, {"DriverOpts": {"a": ""}}]}});
        let error = in_service(&from_value(service).unwrap()).unwrap_err();
        assert!(error.message.starts_with("NetworkTarget.DriverOpts is not"));
    }
}
