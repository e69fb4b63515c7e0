//! The access policy in the labels of a container.

use swarm_api::ContainerConfig;
use swarm_state::spec::{AccessPolicy, IgnoredLabelError, LabelPlace, parse_access};

use crate::api::error::ApiError;

/// Parses the policy in a container's config.
pub(super) fn parse(config: &ContainerConfig) -> Result<AccessPolicy, ApiError> {
    // A container also inherits labels from its image, which no request has shown us.
    for (key, value) in &config.labels {
        if let Err(error @ IgnoredLabelError::Misspelled { .. }) =
            LabelPlace::Container.check(key, value)
        {
            return Err(ApiError::bad_request(error.to_string()));
        }
    }

    parse_access(&config.labels).map_err(|error| ApiError::bad_request(error.to_string()))
}

/// Refuses a `network connect` after which these networks of the engine would bypass the container's policy.
///
/// The node makes this check when it attaches a namespace. That is too late here, because the program is
/// already running by then, and its traffic has escaped.
pub(super) fn check_engine_networks<'a>(
    config: &ContainerConfig,
    engine_networks: impl IntoIterator<Item = &'a String>,
) -> Result<(), ApiError> {
    let policy = parse(config)?;
    if !policy.lists_addresses() {
        return Ok(());
    }

    match engine_networks.into_iter().find(|name| *name != "none") {
        Some(network) => Err(ApiError::bad_request(format!(
            "the labels allow-to and publish-from cannot be enforced in the network {network} of the \
             container engine; use only overlay networks for this container"
        ))),
        None => Ok(()),
    }
}

/// Rejects a policy on a container without an overlay network, whose traffic we never see.
pub(super) fn check_absent(config: &ContainerConfig) -> Result<(), ApiError> {
    if parse(config)?.is_open() {
        return Ok(());
    }

    Err(ApiError::bad_request(
        "the labels allow-from, allow-to and publish-from are enforced only in overlay networks; \
         create the container in one with --network, or remove them",
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_policy_needs_an_overlay_network() {
        for key in ["allow-from", "allow-to", "publish-from"] {
            assert!(check_absent(&labelled(key, "none")).is_err());
        }
        assert!(check_absent(&labelled("team", "shop")).is_ok());
    }

    #[test]
    fn a_policy_that_a_bridge_would_bypass_is_rejected() {
        for (key, network, is_accepted) in [
            ("allow-to", "bridge", false),
            ("publish-from", "shop_default", false),
            ("audit-allow-to", "bridge", false),
            ("allow-to", "none", true),
            ("allow-from", "bridge", true),
            ("allow_to", "none", false),
        ] {
            let config = labelled(key, "none");
            let result = check_engine_networks(&config, [&network.to_owned()]);
            assert_eq!(result.is_ok(), is_accepted, "{key} in {network}");
        }
    }

    fn labelled(key: &str, value: &str) -> ContainerConfig {
        from_value(json!({"Labels": {key: value}})).unwrap()
    }
}
