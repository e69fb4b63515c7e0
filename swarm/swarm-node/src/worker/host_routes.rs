//! The networks that the host reaches by itself. The managers assign no subnets that overlap with
//! them.

use std::{sync::Arc, time::Duration};

use ipnet::IpNet;
use overlay_dataplane::{dns, host};
use tokio::{task::spawn_blocking, time::sleep};

use super::shared::Worker;
use crate::{clock, config::NodeConfig, rpc::session::MAX_REPORTED_ROUTES};

/// The pause between two reads.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Reads the routes periodically until the worker stops.
pub(super) async fn run(worker: Arc<Worker>) {
    loop {
        let start = clock::instant();
        update(&worker).await;

        // On a host with very many routes, reading uses at most 1 % of the time.
        sleep(POLL_INTERVAL.max(start.elapsed() * 100)).await;
    }
}

/// Reads the routes once. After an error the report stays as it is.
pub(super) async fn update(worker: &Worker) {
    let config = worker.config.node.clone();
    let Ok(Ok(routes)) = spawn_blocking(move || read(&config)).await else {
        return;
    };

    worker.reports.host_routes.send_if_modified(|reported| {
        let has_changed = reported.as_ref() != Some(&routes);
        *reported = Some(routes);
        has_changed
    });
}

/// The networks on the host's links, its DNS servers, and the network of the gateway bridge.
///
/// # Errors
/// The kernel's routes cannot be read.
pub(crate) fn read(config: &NodeConfig) -> Result<Vec<IpNet>, String> {
    let gateway = host::gateway_network(config.configured_gateway());
    let dns_servers = config
        .upstream_dns
        .clone()
        .unwrap_or_else(dns::host_servers);

    match host::networks_in_use(gateway, &dns_servers) {
        Ok(networks) => Ok(summarise(networks)),
        Err(error) => Err(error.to_string()),
    }
}

/// If there are too many networks for a report, merges adjacent ones and keeps the largest.
fn summarise(networks: Vec<IpNet>) -> Vec<IpNet> {
    if networks.len() <= MAX_REPORTED_ROUTES {
        return networks;
    }

    let mut merged = IpNet::aggregate(&networks);
    merged.sort_by_key(|net| (net.prefix_len(), *net));
    merged.truncate(MAX_REPORTED_ROUTES);
    merged.sort();
    merged
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    #[test]
    fn a_host_with_very_many_routes_reports_the_largest_networks() {
        let mut networks = Vec::new();
        for number in 0..2000_u32 {
            let addr = IpAddr::from((number << 9 | 0x1400_0000).to_be_bytes()); // none is adjacent
            let prefix_len = if number == 1999 { 23 } else { 24 };
            networks.push(IpNet::new(addr, prefix_len).unwrap());
        }

        let reported = summarise(networks.clone());

        assert_eq!(reported.len(), MAX_REPORTED_ROUTES);
        assert!(reported.contains(&networks[1999]));
    }
}
