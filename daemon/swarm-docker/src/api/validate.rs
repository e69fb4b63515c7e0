//! Rejects the service specs that Docker's managers reject, with the same messages.
//!
//! These checks are kept out of `State::apply`, which must keep giving the same result for old log entries.

use std::net::IpAddr;

use swarm_state::spec::{
    ContainerSpec, DnsConfig, Nanos, Placeholders, ResourceLimits, ServiceSpec, UpdateConfig,
};
use swarm_state::{RequestError, RequestErrorKind};

/// Checks the values of a service.
pub(crate) fn check_service(spec: &ServiceSpec) -> Result<(), RequestError> {
    let template = &spec.task_template;
    if let Some(resources) = &template.resources {
        for limits in [&resources.limits, &resources.reservations]
            .into_iter()
            .flatten()
        {
            check_resources(limits)?;
        }
    }

    template
        .reservations()
        .check_generic_request()
        .map_err(invalid)?;
    swarm_node::runtime::check_spec(template).map_err(invalid)?;

    let policy = template.restart_policy();
    check_duration("restart-delay", policy.delay)?;
    check_duration("restart-window", policy.window)?;

    if let Some(container) = &template.container_spec {
        // Expanding a copy finds invalid templates now, not when the first task starts.
        let values = Placeholders::example(&spec.name, &spec.labels);
        values.expand(&mut container.clone()).map_err(invalid)?;
        if let Some(dns) = &container.dns_config {
            check_dns(dns)?;
        }
        check_files(container)?;
        check_health_check(container)?;
    }

    if !spec.networks.is_empty() && spec.networks != spec.task_networks() {
        return Err(invalid(
            "Networks differs from TaskTemplate.Networks; use only the latter",
        ));
    }
    if spec.mode.is_job() && spec.update_config.is_some() {
        return Err(invalid("Jobs may not have an update config"));
    }
    check_update("update", spec.update_config.as_ref())?;
    check_update("rollback", spec.rollback_config.as_ref())
}

fn check_resources(resources: &ResourceLimits) -> Result<(), RequestError> {
    let ResourceLimits {
        nano_cpus,
        memory_bytes,
        ..
    } = *resources;

    if nano_cpus != 0 && nano_cpus < MIN_NANO_CPUS {
        let cpus = nano_cpus as f64 / 1e9;
        return Err(invalid(format!(
            "invalid cpu value {cpus}: Must be at least 0.001"
        )));
    }
    if memory_bytes != 0 && memory_bytes < MIN_MEMORY_BYTES {
        return Err(invalid(format!(
            "invalid memory value {memory_bytes}: Must be at least 4MiB"
        )));
    }
    Ok(())
}

/// Docker's Go client parses these addresses, so one invalid address would break `docker service
/// ls` for all services.
fn check_dns(dns: &DnsConfig) -> Result<(), RequestError> {
    for server in &dns.nameservers {
        if server.parse::<IpAddr>().is_err() {
            return Err(invalid(format!("invalid DNS server address {server:?}")));
        }
    }
    Ok(())
}

fn check_files(container: &ContainerSpec) -> Result<(), RequestError> {
    let secrets = container.secrets.iter().map(|secret| (true, &secret.file));
    let configs = container.configs.iter().map(|config| (false, &config.file));

    for (is_secret, file) in secrets.chain(configs) {
        if let Some(file) = file.as_ref().filter(|file| !file.name.is_empty()) {
            file.path(is_secret).map_err(invalid)?;
            file.owner().map_err(invalid)?;
        }
    }
    Ok(())
}

fn check_health_check(container: &ContainerSpec) -> Result<(), RequestError> {
    let Some(check) = &container.health_check else {
        return Ok(());
    };

    for (name, duration) in [
        ("Interval", check.interval),
        ("Timeout", check.timeout),
        ("StartPeriod", check.start_period),
        ("StartInterval", check.start_interval),
    ] {
        if duration.0 != 0 && duration.0 < 1_000_000 {
            let text = format!("ContainerSpec: {name} in HealthConfig cannot be less than 1ms");
            return Err(invalid(text));
        }
    }

    if check.retries < 0 {
        return Err(invalid(
            "ContainerSpec: Retries in HealthConfig cannot be negative",
        ));
    }

    let is_disabled = check.test.first().is_none_or(|kind| kind == "NONE");
    if !is_disabled && check.command().is_none() {
        let text = "ContainerSpec: the test of a health check must be NONE, or CMD or CMD-SHELL and a command";
        return Err(invalid(text));
    }
    Ok(())
}

fn check_update(kind: &str, config: Option<&UpdateConfig>) -> Result<(), RequestError> {
    let Some(config) = config else { return Ok(()) };
    check_duration(&format!("{kind}-delay"), Some(config.delay))?;
    check_duration(&format!("{kind}-monitor"), config.monitor)?;

    if !(0.0..=1.0).contains(&config.max_failure_ratio()) {
        let text =
            format!("TaskSpec: {kind}-maxfailureratio cannot be less than 0 or bigger than 1");
        return Err(invalid(text));
    }
    Ok(())
}

fn check_duration(name: &str, duration: Option<Nanos>) -> Result<(), RequestError> {
    match duration {
        Some(Nanos(..0)) => Err(invalid(format!("TaskSpec: {name} cannot be negative"))),
        Some(_) | None => Ok(()),
    }
}

fn invalid(text: impl ToString) -> RequestError {
    RequestError::rpc(RequestErrorKind::InvalidArgument, text.to_string())
}

const MIN_NANO_CPUS: i64 = 1_000_000;
const MIN_MEMORY_BYTES: i64 = 4 << 20;

/// Strips the placeholder digest that `GET /distribution` returns for built-in images, so that the spec is
/// the same whether or not the client resolved the image.
pub(crate) fn remove_built_in_digest(spec: &mut ServiceSpec) {
    if let Some(container) = &mut spec.task_template.container_spec
        && let Some((name, BUILT_IN_DIGEST)) = container.image.split_once('@')
    {
        container.image = name.to_owned();
    }
}

/// A placeholder, since built-in images have no content to hash.
pub(crate) const BUILT_IN_DIGEST: &str =
    "sha256:0000000000000000000000000000000000000000000000000000000000000000";

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn invalid_values_are_refused_with_the_texts_of_docker() {
        let job = json!({"ReplicatedJob": {}});
        for (change, text) in [
            (json!({}), ""),
            (json!({"Mode": job}), ""),
            (json!({"Networks": [{"Target": "a"}]}), ""),
            (
                json!({"Networks": [{"Target": "a"}], "TaskTemplate": {"Networks": [{"Target": "b"}]}}),
                "Networks differs",
            ),
            (
                json!({"Mode": job, "UpdateConfig": {}}),
                "Jobs may not have an update config",
            ),
            (json!({"UpdateConfig": {"MaxFailureRatio": 1}}), ""),
            (
                json!({"UpdateConfig": {"MaxFailureRatio": 1.1}}),
                "TaskSpec: update-maxfailureratio cannot be less than 0 or bigger than 1",
            ),
            (
                json!({"RollbackConfig": {"MaxFailureRatio": -0.1}}),
                "TaskSpec: rollback-maxfailureratio cannot be less than 0 or bigger than 1",
            ),
            (
                json!({"UpdateConfig": {"Delay": -1}}),
                "TaskSpec: update-delay cannot be negative",
            ),
            (
                json!({"RollbackConfig": {"Monitor": -1}}),
                "TaskSpec: rollback-monitor cannot be negative",
            ),
            (
                template("RestartPolicy", json!({"Delay": -1})),
                "TaskSpec: restart-delay cannot be negative",
            ),
            (
                template("RestartPolicy", json!({"Window": -1})),
                "TaskSpec: restart-window cannot be negative",
            ),
            (
                template(
                    "Resources",
                    json!({"Reservations": {"MemoryBytes": 4 << 20, "NanoCPUs": 1_000_000}}),
                ),
                "",
            ),
            (
                template("Resources", json!({"Reservations": {"MemoryBytes": 4096}})),
                "invalid memory value 4096: Must be at least 4MiB",
            ),
            (
                template("Resources", json!({"Limits": {"NanoCPUs": 500_000}})),
                "invalid cpu value 0.0005: Must be at least 0.001",
            ),
            (
                template("ContainerSpec", json!({"Hostname": "{{.Node.Hostname}}"})),
                "",
            ),
            (
                template("ContainerSpec", json!({"Env": ["A={{.Name}}"]})),
                "expanding \"A\" failed: can't evaluate field Name",
            ),
            (
                template(
                    "ContainerSpec",
                    json!({"DNSConfig": {"Nameservers": ["::1", "dns.test"]}}),
                ),
                "invalid DNS server address \"dns.test\"",
            ),
        ] {
            expect_error(&change, text);
        }
    }

    /// An empty text means that the service is valid.
    fn expect_error(service: &Value, text: &str) {
        let result = check_service(&serde_json::from_value(service.clone()).unwrap());
        let message = result.map_or_else(|error| error.message, |()| String::new());

        if text.is_empty() {
            assert_eq!(message, "", "{service}");
        } else {
            let expected = format!("{PREFIX}{text}");
            assert!(message.starts_with(&expected), "{service}: {message}");
        }
    }

    fn template(field: &str, value: Value) -> Value {
        json!({"TaskTemplate": {field: value}})
    }

    const PREFIX: &str = "rpc error: code = InvalidArgument desc = ";
}
