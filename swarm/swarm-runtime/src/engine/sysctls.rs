//! The network sysctls that a container starts with.
//!
//! The engine applies the user's `--sysctl` when it starts the container, so that always wins over these.

use std::{fs, io, path::Path};

use overlay_linux::netns::NetNs;
use swarm_api::HostConfig;
use swarm_io::blocking;

/// Lets unprivileged users bind low ports and ping, as Docker does in the namespaces that it
/// creates itself.
pub(super) fn set_defaults(netns: &NetNs) {
    set(netns, "ipv4/ip_unprivileged_port_start", "0");
    set(netns, "ipv4/ping_group_range", "0 2147483647");
}

/// Turns off the forwarding that a new namespace inherits from the host, which would make the
/// container route between a bridge and an overlay network.
pub(super) fn disable_forwarding(netns: &NetNs) {
    set(netns, IP_FORWARD, "0");
    set(netns, "ipv6/conf/all/forwarding", "0");
}

/// Turns on IPv4 forwarding in the network namespace at `path`, if the container's sysctls ask for it, or if it has
/// `NET_ADMIN` and they are silent. Call this after connecting the namespace, which turns forwarding off.
///
/// The images of VPN servers rely on inheriting it from the host, and cannot write to `/proc/sys`.
///
/// # Errors
/// The namespace cannot be opened.
pub async fn restore_forwarding(path: &Path, config: &HostConfig) -> io::Result<()> {
    if !forwards(config) {
        return Ok(());
    }
    let path = path.to_owned();
    blocking(move || NetNs::open(path).map(|netns| enable_forwarding(&netns))).await
}

pub(super) fn enable_forwarding(netns: &NetNs) {
    set(netns, IP_FORWARD, "1");
}

pub(super) fn forwards(config: &HostConfig) -> bool {
    // As in Docker, adding a capability by name beats dropping it, and dropping it beats adding all.
    let has_net_admin = config.privileged
        || contains(&config.cap_add, "NET_ADMIN")
        || contains(&config.cap_add, "ALL") && !contains(&config.cap_drop, "NET_ADMIN");

    let own_setting = ["net.ipv4.ip_forward", "net.ipv4.conf.all.forwarding"]
        .iter()
        .find_map(|name| config.sysctls.get(*name));
    own_setting.map_or(has_net_admin, |value| value.trim() != "0")
}

fn contains(capabilities: &[String], wanted: &str) -> bool {
    capabilities.iter().any(|capability| {
        let name = capability.to_ascii_uppercase();
        name.strip_prefix("CAP_").unwrap_or(&name) == wanted
    })
}

/// Logs a failure, unless the kernel lacks the setting or a user namespace lacks the groups that it names.
fn set(netns: &NetNs, setting: &str, value: &str) {
    let written = netns.run(|| fs::write(format!("/proc/sys/net/{setting}"), value));
    if let Err(error) = written.flatten()
        && !matches!(
            error.kind(),
            io::ErrorKind::NotFound | io::ErrorKind::InvalidInput
        )
    {
        tracing::warn!(setting, %error, "cannot set a sysctl of a container");
    }
}

const IP_FORWARD: &str = "ipv4/ip_forward";

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_container_forwards_with_net_admin_unless_a_sysctl_decides() {
        for (config, expected) in [
            (json!({}), false),
            (json!({"CapAdd": ["NET_RAW"]}), false),
            (json!({"CapAdd": ["net_admin"]}), true),
            (
                json!({"CapAdd": ["CAP_NET_ADMIN"], "CapDrop": ["ALL"]}),
                true,
            ),
            (json!({"CapAdd": ["ALL"]}), true),
            (json!({"CapAdd": ["ALL"], "CapDrop": ["NET_ADMIN"]}), false),
            (json!({"Privileged": true}), true),
            (json!({"Sysctls": {"net.ipv4.ip_forward": "1"}}), true),
            (
                json!({"Privileged": true, "Sysctls": {"net.ipv4.ip_forward": "0"}}),
                false,
            ),
        ] {
            let parsed = serde_json::from_value(config.clone()).unwrap();
            assert_eq!(forwards(&parsed), expected, "{config}");
        }
    }
}
