//! Detects host networks that overlap with the gateway bridge.

use overlay_linux::shell;
use swarm_state::object::HostNetworks;

use super::{Cause, Finding};

/// The bridge's subnet was free when it was chosen, but a container engine or an operator may use it later.
pub fn examine(host: &HostNetworks) -> Option<Finding> {
    let gateway = host.gateway?;

    // Ignore single addresses, such as DNS servers and routers, which stay reachable through other routes.
    let other = host
        .attached
        .iter()
        .filter(|subnet| subnet.prefix_len() < subnet.max_prefix_len())
        .find(|subnet| subnet.contains(&gateway) || gateway.contains(*subnet))?;

    let finding = Finding::new(
        Cause::RouteConflict,
        format!(
            "this host has another network with the subnet {other}, which overlaps with the subnet \
             {gateway} of the gateway bridge; containers and machines in that network lose traffic"
        ),
        format!(
            "Find its device with \"{}\", and give that network another subnet. If it is a bridge of the \
             container engine, a new one gets a free subnet",
            shell!("ip route show {other}", other)
        ),
    );
    Some(finding.about(other.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_subnet_that_overlaps_is_reported() {
        for (attached, is_reported) in [
            ("172.18.0.0/16", true),
            ("172.18.5.0/24", true),
            ("172.16.0.0/12", true),
            ("172.17.0.0/16", false),
            ("172.18.0.53/32", false),
        ] {
            let host = HostNetworks {
                gateway: "172.18.0.0/16".parse().ok(),
                attached: vec![attached.parse().unwrap()],
                ..HostNetworks::default()
            };
            assert_eq!(examine(&host).is_some(), is_reported, "{attached}");
        }
    }
}
