//! `podman network create -d overlay`.

use ipnet::IpNet;
use serde_json::Value;
use swarm_node::NetworkOptions;

use super::network::Network;
use crate::daemon::Daemon;
use crate::error::PluginError;
use crate::input::decode;

/// Finds or creates the swarm's network, and returns the definition that Podman stores.
pub(super) fn create(mut definition: Value) -> Result<Value, PluginError> {
    let wanted: Network = decode(&definition)?;
    wanted.check_supported()?;
    let name = wanted.swarm_name()?;
    let is_encrypted = wants_encryption(&wanted)?;
    let subnets: Vec<IpNet> = wanted.subnets.iter().map(|s| s.subnet.trunc()).collect();

    // Omitted options match any existing network, so users need not repeat them on every host.
    let daemon = Daemon::new(wanted.option("socket"))?;
    let found = match daemon.network(name) {
        Err(error) if error.is_not_found() => {
            let mut options = NetworkOptions::new(name);
            options.encrypted = is_encrypted == Some(true);
            options.internal = wanted.internal;
            options.ipv6 = wanted.ipv6_enabled;
            options.subnets.clone_from(&subnets);
            daemon.ensure_network(&options).map_err(with_advice)?
        }
        found => found?,
    };
    if let Some(difference) = difference(&wanted, is_encrypted, &subnets, &found) {
        return Err(PluginError::NetworkDiffers {
            network: name.to_owned(),
            difference,
        });
    }

    if let Some(fields) = definition.as_object_mut() {
        // Hide the subnets from Podman, or each host would allocate the same addresses from them.
        fields.remove("subnets");
        fields.insert("internal".to_owned(), found.internal.into());
        fields.insert("ipv6_enabled".to_owned(), has_ipv6(&found).into());
    }
    Ok(definition)
}

/// Adds advice to the error that a worker returns when asked to create a network.
fn with_advice(mut error: PluginError) -> PluginError {
    if let PluginError::Refused {
        status: 403,
        message,
    } = &mut error
    {
        message.push_str("; run this command on a manager first, or use another name");
    }
    error
}

/// The value of `-o encrypted`; `None` without that option.
fn wants_encryption(network: &Network) -> Result<Option<bool>, PluginError> {
    match network.option("encrypted") {
        None => Ok(None),
        Some("" | "true" | "1") => Ok(Some(true)),
        Some("false" | "0") => Ok(Some(false)),
        Some(other) => Err(PluginError::invalid(
            other,
            "true or false; `swarm-bin network create --attachable --opt encrypted=CIPHER` selects a cipher",
        )),
    }
}

/// Describes the first requested property that the existing network does not match.
fn difference(
    wanted: &Network,
    wants_encryption: Option<bool>,
    subnets: &[IpNet],
    found: &swarm_node::Network,
) -> Option<String> {
    let is_encrypted = found.encrypted;
    for (differs, difference) in [
        (
            wants_encryption == Some(true) && !is_encrypted,
            "it is not encrypted",
        ),
        (
            wants_encryption == Some(false) && is_encrypted,
            "it is encrypted",
        ),
        (wanted.internal && !found.internal, "it is not internal"),
        (wanted.ipv6_enabled && !has_ipv6(found), "it has no IPv6"),
    ] {
        if differs {
            return Some(difference.to_owned());
        }
    }

    let existing = &found.subnets;
    let missing = subnets.iter().find(|subnet| !existing.contains(subnet))?;
    let existing: Vec<String> = existing.iter().map(ToString::to_string).collect();
    Some(format!("it has {}, not {missing}", existing.join(" and ")))
}

fn has_ipv6(network: &swarm_node::Network) -> bool {
    network.subnets.iter().any(|net| net.addr().is_ipv6())
}
