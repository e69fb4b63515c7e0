//! Checks that no host relies on a `docker_gwbridge` that was set up by hand, since the new one has the defaults.

use ipnet::IpNet;
use swarm_api::{AddressPool, NetworkView, SystemInfo};
use swarm_node::unstable::shell;

use crate::api::ApiError;
use crate::daemon_address::DEFAULT_SOCKET;
use crate::migrate::report::{Report, Status};
use crate::migrate::swarm::{Swarm, found};
use crate::migrate::{portable, subnets};

pub(super) async fn check(swarm: &Swarm, report: &mut Report) -> Result<(), ApiError> {
    for (host, engine) in &swarm.engines {
        let Some(bridge) = found(engine.get_as("/networks/docker_gwbridge").await)? else {
            continue;
        };
        let info: SystemInfo = engine.get_as("/info").await?;

        for loss in losses(bridge, &info.default_address_pools) {
            report.add(Status::Lost, &format!("gateway/{host}"), loss);
        }
    }
    Ok(())
}

fn losses(bridge: NetworkView, pools: &[AddressPool]) -> Vec<String> {
    let option = |name: &str| {
        let key = format!("com.docker.network.bridge.{name}");
        bridge.options.get(&key).map(String::as_str)
    };

    let mut losses = Vec::new();
    if let Some(addr) = option("host_binding_ipv4").filter(|addr| *addr != "0.0.0.0") {
        losses.push(format!(
            "its docker_gwbridge limits published ports to {addr}, and they would open on all addresses; \
             name that address in each `-p` and in the label publish-on of each service, then skip this"
        ));
    }
    if bridge.internal || matches!(option("enable_ip_masquerade"), Some("false" | "0")) {
        losses.push(
            "its docker_gwbridge is internal or does not masquerade, and its tasks would reach the outside from the \
             host's address; use internal networks or the label allow-to if they must not, then skip this"
                .to_owned(),
        );
    }

    for subnet in subnets::of(&portable::network(bridge)) {
        if subnet.addr().is_ipv4() && !is_automatic(subnet, pools) {
            let create = shell!(
                "docker -H unix://{DEFAULT_SOCKET} network create --subnet {subnet} docker_gwbridge",
                DEFAULT_SOCKET,
                subnet
            );
            losses.push(format!(
                "its docker_gwbridge was moved to {subnet}, and the new one could hide a part of your network. Skip \
                 this, and just before the host joins, remove Docker's bridge and run `{create}`"
            ));
        }
    }
    losses
}

/// Whether Docker may have chosen this subnet automatically.
fn is_automatic(subnet: IpNet, pools: &[AddressPool]) -> bool {
    let configured = pools.iter().map(|pool| (pool.base.as_str(), pool.size));
    configured.chain(DOCKER_POOLS).any(|(base, size)| {
        i64::from(subnet.prefix_len()) == size
            && base.parse().is_ok_and(|base: IpNet| base.contains(&subnet))
    })
}

/// Docker's default pools, each with the prefix length of its subnets.
const DOCKER_POOLS: [(&str, i64); 2] = [("172.16.0.0/12", 16), ("192.168.0.0/16", 20)];

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    #[test]
    fn only_a_subnet_that_was_chosen_by_hand_is_lost() {
        let pools: Vec<AddressPool> =
            from_value(json!([{"Base": "10.210.0.0/16", "Size": 24}])).unwrap();
        for (subnet, count) in [
            ("172.19.0.0/16", 0),
            ("192.168.16.0/20", 0),
            ("10.210.1.0/24", 0),
            ("172.20.0.0/24", 1),
            ("10.11.0.0/16", 1),
        ] {
            let bridge = from_value(json!({"IPAM": {"Config": [{"Subnet": subnet}]}})).unwrap();
            assert_eq!(losses(bridge, &pools).len(), count, "{subnet}");
        }
    }

    #[test]
    fn settings_that_keep_traffic_in_or_out_are_lost() {
        let with = |name: &str, value: &str| -> Value {
            json!({"Options": {format!("com.docker.network.bridge.{name}"): value}})
        };
        for (bridge, count) in [
            (with("enable_ip_masquerade", "true"), 0),
            (with("host_binding_ipv4", "0.0.0.0"), 0),
            (with("enable_ip_masquerade", "false"), 1),
            (with("host_binding_ipv4", "127.0.0.1"), 1),
            (json!({"Internal": true}), 1),
        ] {
            let found = losses(from_value(bridge.clone()).unwrap(), &[]);
            assert_eq!(found.len(), count, "{bridge}");
        }
    }
}
