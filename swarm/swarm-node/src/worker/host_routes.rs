//! The networks that the host reaches by itself. The managers assign no subnets that overlap with
//! them.

use std::{collections::BTreeSet, net::IpAddr, sync::Arc, time::Duration};

use ipnet::{IpNet, Ipv4Net};
use overlay_linux::link::{IpVersion, Netlink, Route};
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep},
};

use super::shared::Worker;
use crate::{
    clock,
    config::NodeConfig,
    dataplane::{desired_state::GatewayBridge, gateway_network, is_own_link},
    dns::upstream_servers,
    rpc::session::MAX_REPORTED_ROUTES,
};

/// Pause between two reads, longer on hosts with very many routes: reading uses at most 1 % of the
/// time.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Reads the routes periodically until the worker stops.
pub(super) async fn run(worker: Arc<Worker>) {
    loop {
        let start = Instant::from_std(clock::instant());
        update(&worker).await;
        sleep(POLL_INTERVAL.max(start.elapsed() * 100)).await;
    }
}

/// Reads the routes once. After an error the report stays as it is.
pub(super) async fn update(worker: &Worker) {
    let config = worker.config.node.clone();
    if let Ok(Ok(routes)) = spawn_blocking(move || read(&config)).await {
        worker.reports.host_routes.send_if_modified(|reported| {
            let changed = reported.as_ref() != Some(&routes);
            *reported = Some(routes);
            changed
        });
    }
}

/// The networks on the host's links, its name servers, and the network of the gateway bridge.
///
/// # Errors
/// The kernel's routes cannot be read.
pub(crate) fn read(config: &NodeConfig) -> Result<Vec<IpNet>, String> {
    let netlink = Netlink::open().map_err(|error| format!("netlink: {error}"))?;
    let mut routes = netlink.routes().map_err(|error| error.to_string())?;
    let interfaces = netlink.interfaces().map_err(|error| error.to_string())?;

    let own_links: BTreeSet<_> = interfaces
        .into_iter()
        .filter(is_own_link)
        .map(|interface| interface.name)
        .collect();
    routes.retain(|route| {
        route
            .dev
            .as_ref()
            .is_none_or(|dev| !own_links.contains(dev))
    });

    Ok(reported_networks(
        &routes,
        &upstream_servers(config),
        gateway_network(&config.data_dir),
    ))
}

/// The on-link networks of the routes of the host. Routes through a gateway are left out: they
/// often cover all of 10.0.0.0/8, and no subnet would be left for the swarm.
fn reported_networks(routes: &[Route], name_servers: &[IpAddr], gateway: Ipv4Net) -> Vec<IpNet> {
    let on_link = routes
        .iter()
        .filter(|route| route.via.is_none() && is_relevant(&route.dest));
    let mut networks: BTreeSet<IpNet> = on_link.map(|route| route.dest).collect();
    for server in name_servers.iter().map(|server| IpNet::from(*server)) {
        if is_relevant(&server) && !networks.iter().any(|net| net.contains(&server)) {
            networks.insert(server);
        }
    }
    // An overlay network with this subnet would hide the gateway bridge from its tasks.
    let bridge = GatewayBridge {
        address: gateway,
        ipv6: true,
    };
    networks.extend(
        [IpVersion::V4, IpVersion::V6]
            .iter()
            .filter_map(|ip| Some(bridge.own(*ip)?.trunc())),
    );
    let networks: Vec<IpNet> = networks.into_iter().collect();
    if networks.len() > MAX_REPORTED_ROUTES {
        summarise(&networks)
    } else {
        networks
    }
}

/// Merges adjacent networks and keeps the largest ones.
fn summarise(networks: &Vec<IpNet>) -> Vec<IpNet> {
    let mut merged = IpNet::aggregate(networks);
    merged.sort_by_key(|net| (net.prefix_len(), *net));
    merged.truncate(MAX_REPORTED_ROUTES);
    merged.sort();
    merged
}

/// Excludes default routes and loopback, multicast and link-local addresses.
fn is_relevant(net: &IpNet) -> bool {
    let addr = net.addr();
    let is_local = match addr {
        IpAddr::V4(addr) => addr.is_link_local() || addr.is_broadcast(),
        IpAddr::V6(addr) => addr.is_unicast_link_local(),
    };
    net.prefix_len() > 0
        && !(is_local || addr.is_loopback() || addr.is_multicast() || addr.is_unspecified())
}

#[cfg(test)]
mod tests {
    use overlay_linux::link::LinkName;

    use super::*;

    fn on_link(net: &str, dev: &str) -> Route {
        Route::on_link(net.parse().unwrap(), LinkName::new(dev).unwrap())
    }

    #[test]
    fn only_on_link_networks_are_reported() {
        let routes = [
            Route::default_via("192.0.2.1".parse().unwrap()),
            on_link("0.0.0.0/0", "ppp0"),
            Route::via("10.0.0.0/8".parse().unwrap(), "192.0.2.9".parse().unwrap()),
            on_link("192.0.2.0/24", "eth0"),
            on_link("10.0.1.0/24", "tun0"),
            on_link("172.17.0.0/16", "docker0"),
            on_link("fe80::/64", "eth0"),
            on_link("fd00:1::/64", "eth0"),
            on_link("ff00::/8", "eth0"),
            on_link("169.254.0.0/16", "eth0"),
        ];
        let servers =
            ["127.0.0.53", "192.0.2.53", "10.9.9.9", "::1"].map(|server| server.parse().unwrap());
        let reported: Vec<String> =
            reported_networks(&routes, &servers, GatewayBridge::default().address)
                .iter()
                .map(ToString::to_string)
                .collect();
        assert_eq!(
            reported,
            [
                "10.0.1.0/24",
                "10.9.9.9/32",
                "172.17.0.0/16",
                "172.18.0.0/16",
                "192.0.2.0/24",
                "fd00:1::/64",
                "fd73:aeaa:b819::/64"
            ]
        );
    }

    #[test]
    fn a_host_with_very_many_routes_reports_the_largest_networks() {
        let routes: Vec<Route> = (0..2000)
            .map(|i: u32| {
                let addr = IpAddr::from((i << 9 | 0x1400_0000).to_be_bytes()); // no two are adjacent
                let net = IpNet::new(addr, if i == 1999 { 23 } else { 24 }).unwrap();
                Route::on_link(net, LinkName::new("eth0").unwrap())
            })
            .collect();
        let reported = reported_networks(&routes, &[], GatewayBridge::default().address);
        assert_eq!(reported.len(), MAX_REPORTED_ROUTES);
        assert!(reported.contains(&routes[1999].dest));
    }
}
