//! Checks of the host's firewall, addresses, sysctls, conntrack and neighbour tables, and open-file limit.
//!
//! Only that of the [saved firewall](saved_firewall) changes anything.

mod closed_ports;
mod docker_bridge;
mod firewall;
mod kernel_tables;
mod limited_ports;
mod open_files;
mod private_ranges;
mod rule_file;
mod saved_firewall;

use std::{collections::BTreeMap, fs, io};

use overlay_linux::{
    address_conflict,
    firewall::{Blocker, Device, Firewall},
    link::{IpVersion, Netlink},
};

use self::{
    firewall::{Flow, Uplink, Uplinks},
    kernel_tables::{KernelTables, WorkloadTables},
    saved_firewall::SavedFirewall,
};
use super::cluster_view::ClusterView;
use crate::{
    Cause, Finding, HostId, Severity, WorkloadId,
    kernel::routing_mesh::can_rewrite_packets,
    model::{gateway::GatewayBridge, topology::Topology},
};

/// Runs the checks in rounds, and holds what one round needs from the previous one.
#[derive(Debug)]
pub(crate) struct HostChecks {
    saved_firewall: SavedFirewall,
    kernel_tables: KernelTables,
    workload_tables: WorkloadTables,
    /// Cached, because looking for them takes milliseconds on a host with many workloads.
    uplinks: Option<Uplinks>,
    rounds_until_probe: usize,
    previous: HostProblems,
}

/// The result of a round. Problems that mention hosts or workloads become text only in
/// [`explain`](Self::explain), because their names come from the control plane.
#[derive(Clone, Debug, Default)]
pub(crate) struct HostProblems {
    findings: Vec<Finding>,
    /// The workloads whose conntrack table is full, with its limit.
    full_workloads: BTreeMap<WorkloadId, u64>,
    dropped_flows: BTreeMap<Flow, Blocker>,
}

impl HostChecks {
    pub(crate) fn new() -> Self {
        Self {
            saved_firewall: SavedFirewall::default(),
            kernel_tables: KernelTables::new(),
            workload_tables: WorkloadTables::default(),
            uplinks: None,
            rounds_until_probe: 0,
            previous: HostProblems::default(),
        }
    }

    /// Checks the calling thread's namespace, which blocks. Returns only the problems that the
    /// previous round had too, so that a firewall that is being reloaded, or a setting that the data
    /// plane is about to repair, is not reported.
    pub(crate) fn round(&mut self, topology: Option<&Topology>) -> HostProblems {
        let mut problems = HostProblems {
            findings: self.kernel_tables.examine(),
            ..HostProblems::default()
        };
        problems.findings.extend(open_files::examine());
        problems.findings.extend(self.saved_firewall.repair());

        if let Some(topology) = topology {
            problems.full_workloads = self.workload_tables.examine(topology);
            problems.findings.extend(limited_ports::examine(topology));
            self.examine_network(topology, &mut problems);
        }

        let confirmed = problems.clone().also_in(&self.previous);
        self.previous = problems;
        confirmed
    }

    fn examine_network(&mut self, topology: &Topology, problems: &mut HostProblems) {
        let Some(uplinks) = self.uplinks.take().or_else(|| find_uplinks(topology)) else {
            return;
        };
        let device = uplinks.control.device.as_str();

        let mut findings = Vec::new();
        match Firewall::read() {
            Ok(firewall) if firewall.is_empty() => {}
            Ok(firewall) => {
                problems.dropped_flows = firewall::dropped_flows(&firewall, topology, &uplinks);
                findings.extend(examine_published_ports(&firewall, device, topology));
                findings.extend(docker_bridge::examine(&firewall));
            }
            // Reading fails while another program is changing the rules of iptables-legacy. Carry the previous results over, so that an
            // existing finding does not appear to be resolved.
            Err(_) => {
                problems.dropped_flows = self.previous.dropped_flows.clone();
                findings.extend(
                    self.previous
                        .findings
                        .iter()
                        .filter(|finding| {
                            matches!(finding.cause, Cause::HostFirewall | Cause::OpenMeshPorts)
                        })
                        .cloned(),
                );
            }
        }
        findings.extend(examine_sysctl(device));
        findings.extend(self.probe_addresses(&uplinks, topology.peers.len()));

        // Cache the uplinks only while all is well, because the round that confirms a problem must not rely on outdated
        // routes. Without a peer they are only a guess, so they are not cached either.
        let is_well = problems.dropped_flows.is_empty()
            && findings
                .iter()
                .all(|finding| finding.severity == Severity::Note);
        if is_well && !topology.peers.is_empty() {
            self.uplinks = Some(uplinks);
        }
        problems.findings.append(&mut findings);
    }

    fn probe_addresses(&mut self, uplinks: &Uplinks, peers: usize) -> Vec<Finding> {
        if self.rounds_until_probe > 0 {
            self.rounds_until_probe -= 1;
            return Vec::new();
        }

        let mut own = vec![&uplinks.control, &uplinks.tunnels];
        own.dedup_by_key(|uplink| uplink.addr);
        let findings: Vec<_> = own.into_iter().filter_map(examine_address).collect();

        // Probes are broadcasts, so the whole cluster sends at most ten per second and network.
        if findings.is_empty() {
            self.rounds_until_probe = 3 + peers / 40;
        }
        findings
    }
}

impl HostProblems {
    pub(crate) fn explain(&self, own: &HostId, view: &dyn ClusterView) -> Vec<Finding> {
        let mut findings = firewall::explain_flows(&self.dropped_flows, own, view);
        findings.extend(kernel_tables::explain_workloads(&self.full_workloads, view));
        findings.extend_from_slice(&self.findings);
        findings
    }

    /// Keeps only the problems that `other` has too.
    fn also_in(mut self, other: &Self) -> Self {
        let keys: Vec<_> = other.findings.iter().map(Finding::key).collect();
        self.findings
            .retain(|finding| keys.contains(&finding.key()));
        self.full_workloads
            .retain(|id, _| other.full_workloads.contains_key(id));
        self.dropped_flows
            .retain(|flow, _| other.dropped_flows.contains_key(flow));
        self
    }
}

/// Checks right now whether the host forwards packets between its workloads and the device `uplink`,
/// according to the firewall and the sysctls of the calling thread's namespace.
///
/// [`DataPlane::findings`](crate::DataPlane::findings) reports the same, but some seconds later and
/// only for the device that leads to the other hosts.
///
/// # Errors
///
/// The firewall cannot be read, for example because it is being changed.
pub fn check_forwarding(uplink: &str, version: IpVersion) -> io::Result<Option<Finding>> {
    let rules = Firewall::read()?;
    let device = Device::named(uplink);
    let published = [
        firewall::published_requests(&device, version),
        firewall::published_replies(&device, version),
    ];

    let of_rules = firewall::examine_forwarded(&rules, &device, version, published.as_flattened());
    Ok(of_rules.or_else(|| examine_sysctl(uplink)))
}

/// Checks whether the firewall of the calling thread's namespace would leave ports of the routing mesh open
/// that it closes for local containers, if the gateway bridge had Docker's usual subnet. That can only happen
/// where the kernel does not let rules rewrite packets, as in a user namespace.
///
/// This is for a host that is about to join a cluster. Afterwards,
/// [`DataPlane::findings`](crate::DataPlane::findings) reports the same.
///
/// # Errors
///
/// The process lacks `CAP_NET_ADMIN`, or the firewall is being changed.
pub fn check_mesh_ports() -> io::Result<Option<Finding>> {
    let rules = Firewall::read()?;
    if can_rewrite_packets() {
        return Ok(None);
    }

    let uplink = Device::named(&public_device(IpVersion::V4).unwrap_or_else(|| "none".to_owned()));
    let gateway = GatewayBridge {
        address: GatewayBridge::DEFAULT_ADDRESS,
        ipv6: false,
    };
    Ok(private_ranges::examine(
        &rules,
        &uplink,
        gateway,
        IpVersion::V4,
    ))
}

/// Checks whether the firewall of the calling thread's namespace has a rule that drops the packets of Docker's
/// `docker_gwbridge`, but not those of the data plane's devices. The remedy has the rules to add.
///
/// This is for a host that is about to join a cluster. Afterwards,
/// [`DataPlane::findings`](crate::DataPlane::findings) reports the same.
///
/// # Errors
///
/// The process lacks `CAP_NET_ADMIN`, or the firewall is being changed.
pub fn check_docker_bridge_rules() -> io::Result<Option<Finding>> {
    Ok(docker_bridge::examine(&Firewall::read()?))
}

/// Takes the data plane's tables out of the firewall that the host loads at boot. This blocks.
pub(crate) fn repair_saved_firewall() {
    for finding in SavedFirewall::default().repair() {
        tracing::warn!("{finding}");
    }
}

fn examine_published_ports(rules: &Firewall, uplink: &str, topology: &Topology) -> Vec<Finding> {
    let mut versions = vec![IpVersion::V4];
    if topology.underlay.profile().has_ipv6_address {
        versions.push(IpVersion::V6);
    }

    let mut findings = Vec::new();
    for version in versions {
        // The other hosts are often on a private interface, whereas rules for clients name the public one.
        let public = public_device(version).unwrap_or_else(|| uplink.to_owned());

        // Dropping requests may be intended, but nobody drops the replies on purpose.
        let device = Device::named(uplink);
        let replies = firewall::published_replies(&device, version);
        match firewall::examine_forwarded(rules, &device, version, &replies) {
            Some(finding) => findings.push(finding),
            None => findings.extend(closed_ports::examine(rules, topology, &public, version)),
        }

        let shows_mesh_addresses = !topology.underlay.can_rewrite_packets
            && topology.ingress.is_some()
            && topology.mesh_peers(version).next().is_some();
        if shows_mesh_addresses {
            let others = topology.underlay.uplinks.keys().map(String::as_str);
            let mut devices = [&public, uplink].into_iter().chain(others);
            findings.extend(devices.find_map(|name| {
                private_ranges::examine(rules, &Device::named(name), topology.gateway, version)
            }));
        }
    }
    findings
}

/// The device of the default route.
fn public_device(version: IpVersion) -> Option<String> {
    let route = Netlink::open()
        .ok()?
        .route_to(firewall::remote_host(version));
    Some(route.ok()??.dev.to_string())
}

/// Finds the uplinks by looking up the routes to an arbitrary peer. If there is no peer, both default to the interface
/// that has the tunnel address.
fn find_uplinks(topology: &Topology) -> Option<Uplinks> {
    let netlink = Netlink::open().ok()?;
    let underlay = &topology.underlay;
    let peer = topology.peers.values().next();

    let tunnels = Uplink {
        device: match peer.and_then(|peer| netlink.route_to(peer.vtep).ok()?) {
            Some(route) => route.dev.to_string(),
            None => underlay.interface.clone()?,
        },
        addr: underlay.addr,
    };

    let separate_addr = peer.and_then(|peer| peer.control_addr.filter(|addr| *addr != peer.vtep));
    let control = match separate_addr.and_then(|addr| netlink.route_to(addr).ok()?) {
        Some(route) => Uplink {
            device: route.dev.to_string(),
            addr: route.src.unwrap_or(underlay.addr),
        },
        None => tunnels.clone(),
    };

    Some(Uplinks { control, tunnels })
}

fn examine_address(Uplink { device, addr }: &Uplink) -> Option<Finding> {
    let mac = address_conflict::other_owner(device, *addr).ok()??;
    let protocol = if addr.is_ipv4() { "ARP" } else { "NDP" };

    let finding = Finding::new(
        Cause::DuplicateAddress,
        format!(
            "another machine ({mac}) answers {protocol} for {addr} on {device}, so packets for this \
             node may go to that duplicate address"
        ),
        "Give one of them a different address",
    );
    Some(finding.about(addr.to_string()))
}

/// Whether the host routes the IPv4 packets that arrive on this device. The data plane sets only
/// `ip_forward`, after which each device can be turned off again.
fn examine_sysctl(device: &str) -> Option<Finding> {
    let setting = format!("net/ipv4/conf/{device}/forwarding");
    if read_number(&format!("/proc/sys/{setting}"))? != 0 {
        return None;
    }

    let finding = Finding::new(
        Cause::ForwardingDisabled,
        format!(
            "IP forwarding is turned off for {device}, so published ports and connections of tasks \
             to other networks fail on this node"
        ),
        // Suggest 2 rather than 1, which the data plane would take to mean that the interface should route other
        // traffic as well.
        format!(
            "Run \"{}\", and look for the setting in /etc/sysctl.d",
            overlay_linux::shell!("sysctl -w {setting}=2", setting)
        ),
    );
    Some(finding.about(device))
}

fn read_number(path: &str) -> Option<u64> {
    fs::read_to_string(path).ok()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_finding_begins_in_its_second_round_and_ends_at_once() {
        let mut previous = HostProblems::default();
        let confirmed = ["a", "a", "a", "b", "a", "a"].map(|object| {
            let problems = HostProblems {
                findings: vec![Finding::new(Cause::HostFirewall, "", "").about(object)],
                ..HostProblems::default()
            };
            let confirmed = problems.clone().also_in(&previous);
            previous = problems;
            confirmed.findings.len()
        });

        assert_eq!(confirmed, [0, 1, 1, 0, 0, 1]);
    }
}
