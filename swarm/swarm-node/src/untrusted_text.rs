//! Removes control characters from the text that nodes report, and limits its size.
//!
//! The `docker` command prints what the API returns without escaping it, so a compromised worker
//! could otherwise control the terminal of an administrator. The leader applies these functions
//! before it proposes a command. They are not part of `State::apply`, which has to give the same
//! result for old entries of the Raft log.

#[cfg(feature = "manager")]
use base64::{Engine as _, engine::general_purpose::STANDARD};
#[cfg(feature = "manager")]
use serde::Deserialize;
#[cfg(feature = "manager")]
use serde_json::Value;
use swarm_diagnosis::untrusted_text::{is_control, printable};
#[cfg(feature = "manager")]
use swarm_state::spec::{GenericResource, NodeDescription};
use swarm_state::{RequestError, RequestErrorKind, object::TaskStatus};

/// Rejects a host name that is too long or has control characters. It is not cleaned like other text,
/// because constraints and commands identify the node by it.
pub(crate) fn check_hostname(hostname: &str) -> Result<(), RequestError> {
    let fault = if hostname.contains(is_control) {
        "contains control characters".to_owned()
    } else if hostname.len() > MAX_HOSTNAME_LEN {
        format!("is longer than {MAX_HOSTNAME_LEN} bytes")
    } else {
        return Ok(());
    };

    let text = format!(
        "the host name {:?} {fault}; change it and restart the daemon",
        String::from_iter(hostname.chars().take(MAX_QUOTED_LEN))
    );
    Err(RequestError::new(RequestErrorKind::InvalidArgument, text))
}

/// Checks a node's description, and cleans the text in it.
#[cfg(feature = "manager")]
pub(crate) fn clean_description(description: &mut NodeDescription) -> Result<(), RequestError> {
    check_hostname(&description.hostname)?;
    check_description(description).map_err(invalid_description)?;

    // Going through JSON also covers labels, and fields that are added later.
    let json = serde_json::to_value(&*description).map_err(invalid_description)?;
    let mut cleaned: NodeDescription =
        NodeDescription::deserialize(&clean_json(json)).map_err(invalid_description)?;

    // Cleaning turns newlines into spaces, which would break the PEM format, so redo this field line by line.
    if let (Some(cleaned), Some(original)) = (&mut cleaned.tls_info, &description.tls_info) {
        let lines: Vec<String> = original.trust_root.split('\n').map(clean).collect();
        cleaned.trust_root = lines.join("\n");
    }

    *description = cleaned;
    Ok(())
}

#[cfg(feature = "manager")]
fn check_description(description: &NodeDescription) -> Result<(), &'static str> {
    let json = serde_json::to_vec(description).expect("a description is plain data");
    if json.len() > MAX_DESCRIPTION_SIZE {
        return Err("it is larger than 32 KiB");
    }

    // Docker's clients have narrower types for these fields, and fail to list any node if one does not fit.
    if let Some(tls) = &description.tls_info
        && [&tls.cert_issuer_subject, &tls.cert_issuer_public_key]
            .iter()
            .any(|text| STANDARD.decode(text).is_err())
    {
        return Err("its issuer is not in base64");
    }
    for resource in &description.resources.generic_resources {
        if let GenericResource::Discrete { value, .. } = resource
            && i64::try_from(*value).is_err()
        {
            return Err("the count of a generic resource is too large");
        }
    }
    Ok(())
}

#[cfg(feature = "manager")]
fn invalid_description(error: impl std::fmt::Display) -> RequestError {
    let text = format!("invalid description of the node: {error}");
    RequestError::new(RequestErrorKind::InvalidArgument, text)
}

/// Cleans the text in the status of a task, which often quotes the engine or the task itself.
pub(crate) fn clean_task_status(status: &mut TaskStatus) {
    status.message = printable(&status.message, MAX_STATUS_LEN);
    status.err = printable(&status.err, MAX_STATUS_LEN);
    if let Some(container) = &mut status.container {
        container.id = clean(&container.id);
    }
    for volume in &mut status.new_volumes {
        *volume = printable(volume, MAX_STATUS_LEN);
    }
    for port in &mut status.port_status {
        port.name = clean(&port.name);
    }

    // A task chooses its sockets, and an image its volumes. The state would truncate these lists too, but a
    // status that does not fit into the Raft log never gets there, and ends each of its node's sessions.
    *status = status.truncated();

    // The state limits the number of ports but not their size, and every snapshot includes them.
    let mut total = 0;
    status.port_status.retain(|port| {
        total += serde_json::to_vec(port)
            .expect("a port is plain data")
            .len();
        total <= MAX_PORT_STATUS_SIZE
    });
}

#[cfg(feature = "manager")]
fn clean_json(value: Value) -> Value {
    match value {
        Value::String(text) => clean(&text).into(),
        Value::Array(items) => items.into_iter().map(clean_json).collect(),
        Value::Object(fields) => fields
            .into_iter()
            .map(|(key, field)| (clean(&key), clean_json(field)))
            .collect(),
        Value::Null | Value::Bool(_) | Value::Number(_) => value,
    }
}

fn clean(text: &str) -> String {
    printable(text, usize::MAX)
}

/// Every snapshot and every list of nodes contains the descriptions. A usual one has 2 kB.
#[cfg(feature = "manager")]
const MAX_DESCRIPTION_SIZE: usize = 32 << 10;
/// The cluster state truncates a task's message and error to this length.
const MAX_STATUS_LEN: usize = 1024;
/// Enough bytes of JSON for the 1,024 ports that the cluster state keeps for a task.
const MAX_PORT_STATUS_SIZE: usize = 128 << 10;
/// The limit of DNS. There has to be one, because every node receives the names of all others.
const MAX_HOSTNAME_LEN: usize = 255;
/// The longest host name that Linux allows.
const MAX_QUOTED_LEN: usize = 64;

#[cfg(test)]
mod tests {
    use serde_json::json;
    use swarm_state::object::TaskPort;

    use super::*;

    #[test]
    fn a_description_with_a_hostile_host_name_is_rejected() {
        let long = "n".repeat(MAX_HOSTNAME_LEN + 1);
        for hostname in [
            long.as_str(),
            "n1\nFORGED",
            "n1\x1b[2J",
            "n1\u{9b}",
            "n1\u{202e}",
        ] {
            let mut description = NodeDescription {
                hostname: hostname.to_owned(),
                ..NodeDescription::default()
            };
            let error = clean_description(&mut description).unwrap_err();
            assert!(!error.message.contains(is_control), "{error:?}");
        }
    }

    #[test]
    fn a_description_that_docker_could_not_read_or_that_is_too_large_is_rejected() {
        let count = json!({"DiscreteResourceSpec": {"Kind": "GPU", "Value": u64::MAX}});
        for description in [
            json!({"TLSInfo": {"CertIssuerSubject": "?"}}),
            json!({"TLSInfo": {"CertIssuerPublicKey": "QQ"}}),
            json!({"Resources": {"GenericResources": [count]}}),
            json!({"Engine": {"Labels": {"a": "a".repeat(MAX_DESCRIPTION_SIZE)}}}),
        ] {
            clean_description(&mut serde_json::from_value(description).unwrap()).unwrap_err();
        }
    }

    #[test]
    fn reports_keep_no_unknown_field() {
        let unknown = json!({"surprise": 5});
        let description = json!({
            "surprise": 5,
            "Platform": unknown,
            "Resources": unknown,
            "Engine": {"surprise": 5, "Plugins": [unknown]},
            "ContainerEngine": unknown,
            "TLSInfo": unknown,
        });
        let mut status = json!(TaskStatus::default());
        status["port_status"] = json!([unknown]);

        let reports: (NodeDescription, TaskStatus) =
            serde_json::from_value(json!([description, status])).unwrap();
        assert!(
            !json!(reports).to_string().contains("surprise"),
            "{reports:?}"
        );
    }

    #[test]
    fn the_ports_of_a_task_cannot_bloat_the_state() {
        for (name_len, reported, kept) in [(30, 1024, 1024), (100_000, 3, 1), (200_000, 1, 0)] {
            let port = json!({
                "Name": "n".repeat(name_len),
                "Protocol": "tcp",
                "TargetPort": 65_535,
                "PublishedPort": 65_535,
                "PublishMode": "host",
            });
            let mut status = TaskStatus {
                port_status: vec![serde_json::from_value(port).unwrap(); reported],
                ..TaskStatus::default()
            };

            clean_task_status(&mut status);
            assert_eq!(status.port_status.len(), kept);
        }
    }

    #[test]
    fn a_task_cannot_make_its_status_too_long_for_the_log() {
        let mut status = TaskStatus {
            listening: (1..=u16::MAX).map(TaskPort::tcp).collect(),
            new_volumes: vec!["/v".repeat(500); 5000],
            ..TaskStatus::default()
        };

        clean_task_status(&mut status);
        let len = serde_json::to_vec(&status).unwrap().len();
        assert!(len < 8 << 10, "{len}");
    }

    #[test]
    fn all_other_text_of_a_description_is_cleaned() {
        let describe = |text: &str, pem: &str| -> NodeDescription {
            serde_json::from_value(json!({
                "Hostname": "büro-1",
                "Platform": {"OS": text},
                "Engine": {"EngineVersion": text, "Labels": {text: text}, "Plugins": [{"Name": text}]},
                "ContainerEngine": {"Failure": text},
                "TLSInfo": {"TrustRoot": pem},
            }))
            .unwrap()
        };

        let mut description = describe("a\x1b\u{202e}\nb", "BEGIN\x1b\nEND\n");
        clean_description(&mut description).unwrap();
        assert_eq!(description, describe("a b", "BEGIN\nEND\n"));
    }
}
