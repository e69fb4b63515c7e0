//! Reports the networks that the host already has routes to, so that the managers don't allocate overlapping
//! subnets.

use std::{
    io,
    net::IpAddr,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use ipnet::{IpNet, Ipv4Net};
use overlay_dataplane::{dns, health::Pace, host};
use overlay_linux::notifications::RouteChanges;
use swarm_io::{DutyCycle, blocking, files, tick};
use swarm_state::{Assignment, object::HostNetworks};

use super::NodeNetwork;
use crate::{
    clock,
    worker::{config::WorkerConfig, reports::ReportSenders},
};

/// Reading takes at most 1% of the time, unless a read takes over 80 ms.
const READS: DutyCycle = DutyCycle {
    factor: 100,
    min_pause: Pace::LONG_ROUND,
    max_pause: Duration::from_secs(8),
};

/// Tells whether the routes have to be read again. A read dumps the links of all workloads, which the changes
/// of those links must not cause.
pub(super) struct RouteWatch {
    /// Without a subscription, anything may have changed at any time.
    changes: Option<RouteChanges>,
    /// Stays set until a read has succeeded.
    is_outdated: AtomicBool,
}

impl RouteWatch {
    pub(super) fn open(config: &WorkerConfig) -> Self {
        let changes = (!config.node.is_test_node).then(RouteChanges::open);
        Self {
            changes: changes.and_then(Result::ok),
            is_outdated: AtomicBool::new(true),
        }
    }

    fn needs_reading(&self) -> bool {
        let has_changed = self
            .changes
            .as_ref()
            .is_none_or(|changes| changes.drain(host::is_own_link_group));
        self.is_outdated.fetch_or(has_changed, Ordering::Relaxed) || has_changed
    }
}

/// Reads the routes again after changes, until the worker stops.
///
/// The host's DNS servers have to be polled, so the kernel's notifications are read at the same time.
pub(in crate::worker) async fn run(network: Arc<NodeNetwork>, reports: Arc<ReportSenders>) {
    let mut read_with = None;
    loop {
        let start = clock::instant();
        let config = network.config.clone();
        let servers = blocking(move || dns_servers(&config)).await.ok();

        let has_new_servers = read_with.as_ref() != Some(&servers);
        if refresh(&network, &reports, has_new_servers).await.is_ok() {
            read_with = Some(servers);
        }

        tick(READS.pause_after(start.elapsed())).await;
    }
}

/// Reads the routes if they may have changed. After an error, the report stays as it is.
pub(in crate::worker) async fn update(network: &NodeNetwork, reports: &ReportSenders) {
    let _ = refresh(network, reports, false).await; // `run` tries again
}

async fn refresh(
    network: &NodeNetwork,
    reports: &ReportSenders,
    is_forced: bool,
) -> io::Result<()> {
    let routes = async {
        if !network.routes.needs_reading() && !is_forced {
            return Ok(None);
        }

        let config = network.config.clone();
        let gateway = network.data_plane.gateway_network();
        let routes = blocking(move || read(&config, gateway)).await?;
        network.routes.is_outdated.store(false, Ordering::Relaxed);
        Ok(Some(routes))
    };
    reports.refresh_host_routes(routes).await
}

/// The addresses of the node, and the networks that its host uses.
///
/// # Errors
/// The kernel's routes cannot be read.
pub(crate) fn read(config: &WorkerConfig, gateway: Ipv4Net) -> io::Result<HostNetworks> {
    // The outcome of a test must not depend on the networks of the machine that runs it.
    if config.node.is_test_node {
        return Ok(HostNetworks::default());
    }

    let in_use = host::networks_in_use(&dns_servers(config)?)?;
    Ok(HostNetworks {
        addresses: config.addresses.all(),
        gateway: Some(gateway.trunc().into()),
        attached: summarise(in_use.attached),
        routed: summarise(in_use.routed),
    })
}

/// Returns the gateway bridge's current address and subnet, or selects them if it doesn't exist yet.
pub(crate) fn select_gateway(config: &WorkerConfig) -> io::Result<Ipv4Net> {
    let mut avoided = config.swarm_networks.clone();
    avoided.extend(config.addresses.all().into_iter().map(IpNet::from));
    avoided.extend(
        config
            .node
            .upstream_dns
            .iter()
            .flatten()
            .copied()
            .map(IpNet::from),
    );

    // Administrators give the engine other pools because their network needs the default subnets. The last
    // choice comes first, since the engine may not have started yet after a reboot.
    let last = last_gateway(&config.node.data_dir);
    let mut chosen = config.node.configured_gateway();
    let pools = gateways_in(config.node.engine_subnets());
    let mut candidates = last.into_iter().chain(pools).peekable();
    if chosen.is_none() && candidates.peek().is_some() {
        let in_use = host::networks_in_use(&dns::host_servers()?)?;
        let used = [in_use.attached, in_use.routed, avoided.clone()].concat();
        chosen = first_unused(candidates, &used);
    }

    // The subnets that we have skipped before may belong to a container engine that has not started yet.
    if let Some(last) = last {
        let skipped = host::gateway_candidates().filter(|candidate| *candidate < last);
        avoided.extend(skipped.map(|candidate| IpNet::V4(candidate.trunc())));
    }

    host::gateway_network(chosen, &avoided)
}

/// The first address of each subnet that the gateway bridge could have. A public one would let the
/// `internet` of an access policy include the host.
fn gateways_in(subnets: impl Iterator<Item = Ipv4Net>) -> impl Iterator<Item = Ipv4Net> {
    subnets
        .filter(|subnet| subnet.prefix_len() <= 30 && host::is_private((*subnet).into()))
        .filter_map(|subnet| Ipv4Net::new(subnet.hosts().next()?, subnet.prefix_len()).ok())
}

fn first_unused(mut candidates: impl Iterator<Item = Ipv4Net>, used: &[IpNet]) -> Option<Ipv4Net> {
    candidates.find(|candidate| {
        let subnet = IpNet::V4(candidate.trunc());
        !used
            .iter()
            .any(|used| used.contains(&subnet) || subnet.contains(used))
    })
}

/// Saves the gateway bridge's address for [`select_gateway`] after a reboot. Blocks.
pub(super) fn remember_gateway(data_dir: &Path, gateway: Ipv4Net) {
    if last_gateway(data_dir) != Some(gateway)
        && let Err(error) = files::sync::save(&last_gateway_file(data_dir), &gateway)
    {
        tracing::warn!(%error, "the gateway bridge may get another subnet after a reboot");
    }
}

fn last_gateway(data_dir: &Path) -> Option<Ipv4Net> {
    files::sync::load(&last_gateway_file(data_dir)).ok()?
}

fn last_gateway_file(data_dir: &Path) -> PathBuf {
    data_dir.join("last-gateway.json")
}

/// The addresses of the nodes and the subnets of the networks in an assignment.
pub(in crate::worker) fn networks_of(assignment: &Assignment) -> Vec<IpNet> {
    let mut networks = Vec::new();
    for node in &assignment.nodes {
        let addresses = [node.addr, node.data_path_addr];
        networks.extend(addresses.into_iter().flatten().map(IpNet::from));
    }
    for network in &assignment.networks {
        networks.extend(network.subnets.iter().map(|subnet| subnet.net));
    }
    networks
}

fn dns_servers(config: &WorkerConfig) -> io::Result<Vec<IpAddr>> {
    let configured = config.node.upstream_dns.clone();
    configured.map_or_else(dns::host_servers, Ok)
}

/// If there are too many networks for a report, merges adjacent ones and keeps the largest.
fn summarise(networks: Vec<IpNet>) -> Vec<IpNet> {
    if networks.len() <= HostNetworks::MAX_LEN {
        return networks;
    }

    let mut merged = IpNet::aggregate(&networks);
    merged.sort_by_key(|net| (net.prefix_len(), *net));
    merged.truncate(HostNetworks::MAX_LEN);
    merged.sort();
    merged
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_gateway_takes_the_first_private_subnet_that_nothing_uses() {
        let subnets = [
            "172.80.0.0/24",
            "10.8.0.0/31",
            "10.9.0.0/24",
            "10.10.0.0/24",
            "10.11.0.0/24",
        ];
        let gateways = || gateways_in(subnets.iter().map(|subnet| subnet.parse().unwrap()));

        let used = ["10.9.0.7/32", "10.10.0.0/16"].map(|net| net.parse().unwrap());
        assert_eq!(first_unused(gateways(), &used), "10.11.0.1/24".parse().ok());
        assert_eq!(
            first_unused(gateways(), &["10.0.0.0/8".parse().unwrap()]),
            None
        );
    }

    #[test]
    fn a_host_with_very_many_routes_reports_the_largest_networks() {
        let mut networks = Vec::new();
        for number in 0..2000_u32 {
            let addr = IpAddr::from((number << 9 | 0x1400_0000).to_be_bytes()); // none is adjacent
            let prefix_len = if number == 1999 { 23 } else { 24 };
            networks.push(IpNet::new(addr, prefix_len).unwrap());
        }

        let reported = summarise(networks.clone());

        assert_eq!(reported.len(), HostNetworks::MAX_LEN);
        assert!(reported.contains(&networks[1999]));
    }
}
