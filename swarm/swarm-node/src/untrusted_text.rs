//! Removes control characters from the text that nodes report.
//!
//! The `docker` command prints what the API returns without escaping it, so a compromised worker
//! could otherwise control the terminal of an administrator. The leader applies these functions
//! before it proposes a command. They are not part of `State::apply`, which has to give the same
//! result for old entries of the Raft log.

#[cfg(feature = "manager")]
use serde_json::Value;
use swarm_diagnosis::untrusted_text::{is_control, printable};
#[cfg(feature = "manager")]
use swarm_state::spec::NodeDescription;
use swarm_state::{RequestError, RequestErrorKind, object::TaskStatus};

/// Rejects a host name with control characters. It is not cleaned like other text, because
/// constraints and commands identify the node by it.
pub(crate) fn check_hostname(hostname: &str) -> Result<(), RequestError> {
    if !hostname.contains(is_control) {
        return Ok(());
    }

    let text = format!(
        "the host name {:?} contains control characters; change it and restart the daemon",
        String::from_iter(hostname.chars().take(MAX_QUOTED_LEN))
    );
    Err(RequestError::new(RequestErrorKind::InvalidArgument, text))
}

/// Checks the host name in a node's description, and cleans all other text in it.
#[cfg(feature = "manager")]
pub(crate) fn clean_description(description: &mut NodeDescription) -> Result<(), RequestError> {
    check_hostname(&description.hostname)?;

    // Going through JSON also covers labels, unknown fields, and fields that are added later.
    let json = serde_json::to_value(&*description).map_err(invalid_description)?;
    let mut cleaned: NodeDescription =
        serde_json::from_value(clean_json(json)).map_err(invalid_description)?;

    // Cleaning turns newlines into spaces, which would break the PEM format, so redo this field line by line.
    if let (Some(cleaned), Some(original)) = (&mut cleaned.tls_info, &description.tls_info) {
        let lines: Vec<String> = original.trust_root.split('\n').map(clean).collect();
        cleaned.trust_root = lines.join("\n");
    }

    *description = cleaned;
    Ok(())
}

#[cfg(feature = "manager")]
fn invalid_description(error: serde_json::Error) -> RequestError {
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
    for port in &mut status.port_status {
        port.name = clean(&port.name);
    }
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

/// The cluster state truncates a task's message and error to this length.
const MAX_STATUS_LEN: usize = 1024;
/// The longest host name that Linux allows.
const MAX_QUOTED_LEN: usize = 64;

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_description_with_a_hostile_host_name_is_rejected() {
        for hostname in ["n1\nFORGED", "n1\x1b[2J", "n1\u{9b}", "n1\u{202e}"] {
            let mut description = NodeDescription {
                hostname: hostname.to_owned(),
                ..NodeDescription::default()
            };
            let error = clean_description(&mut description).unwrap_err();
            assert!(!error.message.contains(is_control), "{error:?}");
        }
    }

    #[test]
    fn all_other_text_of_a_description_is_cleaned() {
        let describe = |text: &str, pem: &str| -> NodeDescription {
            serde_json::from_value(json!({
                "Hostname": "büro-1",
                "Platform": {"OS": text},
                "Engine": {"EngineVersion": text, "Labels": {text: text}, "Plugins": [{"Name": text}]},
                "ContainerEngine": {"Failure": text},
                "TLSInfo": {"TrustRoot": pem, "CertIssuerSubject": text},
                "Unknown": [text],
            }))
            .unwrap()
        };

        let mut description = describe("a\x1b\u{202e}\nb", "BEGIN\x1b\nEND\n");
        clean_description(&mut description).unwrap();
        assert_eq!(description, describe("a b", "BEGIN\nEND\n"));
    }
}
