//! Conversion of command-line values into API objects.

use serde_json::{Map, Value, json};

use super::ClientError;

/// Converts `KEY=VALUE` pairs into an object; a key without `=` gets an empty value.
pub(super) fn labels(pairs: &[String]) -> Value {
    let pairs = pairs.iter().map(|pair| {
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        (key.to_owned(), Value::from(value))
    });
    Value::Object(pairs.collect::<Map<_, _>>())
}

/// Combines the subnets, gateways and ranges of the same index. A gateway without a subnet gets its
/// own entry, which the daemon refuses.
pub(super) fn ipam_config(subnets: &[String], gateways: &[String], ranges: &[String]) -> Value {
    let count = subnets.len().max(gateways.len()).max(ranges.len());
    let entries = (0..count).map(|i| {
        let mut entry = Map::new();
        for (key, values) in [
            ("Subnet", subnets),
            ("Gateway", gateways),
            ("IPRange", ranges),
        ] {
            if let Some(value) = values.get(i) {
                entry.insert(key.to_owned(), json!(value));
            }
        }
        Value::Object(entry)
    });
    entries.collect()
}

/// Parses a published port: `8080:80`, `80`, `53:53/udp`, or
/// `published=8080,target=80,protocol=tcp,mode=host`.
///
/// # Errors
///
/// The text has another form.
pub(super) fn parse_port(text: &str) -> Result<Value, ClientError> {
    port_object(text).ok_or_else(|| ClientError::Publish {
        text: text.to_owned(),
    })
}

/// Returns the API object of a published port; `None` if the text is invalid.
fn port_object(text: &str) -> Option<Value> {
    // A published port of 0 lets the managers choose one.
    let mut published = 0_u16;
    let mut target = 0_u16;
    let mut protocol = "tcp";
    let mut mode = "ingress";

    if text.contains('=') {
        for part in text.split(',') {
            match part.split_once('=')? {
                ("published", value) => published = value.parse().ok()?,
                ("target", value) => target = value.parse().ok()?,
                ("protocol", value) => protocol = value,
                ("mode", value) => mode = value,
                _ => return None,
            }
        }
    } else {
        let ports;
        (ports, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
        let (left, right) = ports.split_once(':').unwrap_or(("0", ports));
        published = left.parse().ok()?;
        target = right.parse().ok()?;
    }

    let is_known_protocol = matches!(protocol, "tcp" | "udp" | "sctp");
    let is_known_mode = matches!(mode, "ingress" | "host");
    if target == 0 || !is_known_protocol || !is_known_mode {
        return None;
    }
    Some(json!({
        "Protocol": protocol, "TargetPort": target, "PublishedPort": published, "PublishMode": mode,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_parsed_in_both_forms() {
        for (text, published, target, protocol, mode) in [
            ("8080:80", 8080, 80, "tcp", "ingress"),
            ("80", 0, 80, "tcp", "ingress"),
            ("53:5353/udp", 53, 5353, "udp", "ingress"),
            (
                "published=8080,target=80,mode=host",
                8080,
                80,
                "tcp",
                "host",
            ),
        ] {
            let expected = json!({
                "Protocol": protocol, "TargetPort": target, "PublishedPort": published, "PublishMode": mode,
            });
            assert_eq!(parse_port(text).unwrap(), expected, "{text}");
        }
        for bad in [
            "",
            "a:b",
            "8080:0",
            "80:80/icmp",
            "1:2:3",
            "70000:1",
            "target=80,what=1",
            "published=1",
        ] {
            assert!(parse_port(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn subnets_keep_their_gateways() {
        let subnets = ["172.19.0.1/24", "10.9.0.0/24"].map(str::to_owned);
        let config = ipam_config(&subnets, &["172.19.0.1".to_owned()], &[]);
        let expected = json!([{"Subnet": "172.19.0.1/24", "Gateway": "172.19.0.1"}, {"Subnet": "10.9.0.0/24"}]);
        assert_eq!(config, expected);
        assert_eq!(ipam_config(&[], &[], &[]), json!([]));
        assert_eq!(
            labels(&["a=b=c", "d"].map(str::to_owned)),
            json!({"a": "b=c", "d": ""})
        );
    }
}
