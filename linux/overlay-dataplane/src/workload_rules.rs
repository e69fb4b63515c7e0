//! The nf_tables rules in a workload's namespace. They are read only if their content is not known.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use overlay_lb::swarm::{ServicePolicy, VirtualIp};
use overlay_linux::{
    netns::NetNs,
    nft::{
        BaseChain, Chain, ChainKind, Field, Hook, NatTarget, Nft, NftError, Reject, Rule, Ruleset,
        Statement, Table, TableKey, VipServers,
    },
};

use crate::{
    dns,
    ip_fields::IpFields,
    link_names::gateway_interface_name,
    routing_mesh::delivery,
    tables::VirtualIps,
    topology::{DesiredState, LocalWorkload, Topology},
};

/// Applies the rules of one workload, and remembers them.
#[derive(Debug)]
pub(crate) struct WorkloadRules {
    netns: Arc<NetNs>,
    nft: Nft,
    /// The VIPs of each network in the kernel; `None` if the kernel has to be read.
    applied: Option<Vec<VirtualIps>>,
}

impl WorkloadRules {
    pub(crate) fn open(workload: &LocalWorkload) -> Result<Self, NftError> {
        Ok(Self {
            netns: Arc::clone(&workload.netns),
            nft: Nft::open_in(&workload.netns)?,
            applied: None,
        })
    }

    /// Makes the next [`sync`](Self::sync) compare all rules with the kernel.
    pub(crate) fn forget(&mut self) {
        self.applied = None;
    }

    pub(crate) fn is_for(&self, workload: &LocalWorkload) -> bool {
        self.netns == workload.netns
    }

    /// If another program has changed rules, makes the next [`sync`](Self::sync) compare all of
    /// them with the kernel.
    pub(crate) fn forget_if_changed(&mut self) {
        if !self.nft.is_unchanged().unwrap_or(false) {
            self.applied = None;
        }
    }

    /// Applies the VIPs of the workload's networks with one transaction. Returns the number of
    /// changes.
    pub(crate) fn sync(
        &mut self,
        state: &DesiredState,
        workload: &LocalWorkload,
    ) -> Result<usize, NftError> {
        let desired: Vec<VirtualIps> = state.tables.vips_of(workload).cloned().collect();

        let changes = match self.update(&desired) {
            Some(changes) => changes,
            None => self
                .nft
                .reconcile(&ruleset(&state.topology, workload, &desired))?
                .ops
                .len(),
        };

        self.applied = Some(desired);
        Ok(changes)
    }

    /// Changes only the VIPs that differ. Returns the number of changes; `None` if the kernel has
    /// to be read.
    fn update(&mut self, desired: &[VirtualIps]) -> Option<usize> {
        let applied = self.applied.take()?;
        if applied.len() != desired.len() {
            return None;
        }

        let mut changed = Vec::new();
        for (old, new) in applied.iter().zip(desired) {
            changed.extend(old.changed_keys(new));
        }
        if changed.is_empty() {
            return Some(0);
        }

        // The first VIP of an IP version creates a table, which an update cannot do.
        if ip_versions(&applied) != ip_versions(desired) {
            return None;
        }

        let from = entries(&applied, &changed);
        let to = entries(desired, &changed);
        let report = self.nft.update(&from, &to).ok()?;
        Some(report.ops.len())
    }
}

/// All rules of a workload with these networks.
fn ruleset(topology: &Topology, workload: &LocalWorkload, networks: &[VirtualIps]) -> Ruleset {
    let mut vips = BTreeMap::new();
    for (vip, backends) in networks.iter().flat_map(VirtualIps::iter) {
        vips.insert(*vip, servers(backends));
    }

    let mut rules = Ruleset::virtual_ips(TABLE, &vips);
    for table in rules.tables.values_mut() {
        serve_forwarded_packets(table);
    }
    dns::add_port_rules(&mut rules, TableKey::ip(TABLE));

    if workload.is_on_gateway_bridge() {
        for &ip in topology.gateway.ip_versions() {
            let table = rules.table(ip.table(GATEWAY_TABLE));
            add_gateway_chains(table, topology, workload, ip);
            if workload.has_published_ports() {
                delivery::add_chains(table, topology, workload, ip);
            }
        }
    }
    rules
}

/// Copies the chains for the workload's own connections to the hooks for those that it forwards, as
/// a router or VPN gateway.
fn serve_forwarded_packets(table: &mut Table) {
    let mut copies = Vec::new();
    for (name, chain) in &table.chains {
        let Some(base) = chain.base.as_ref().filter(|base| base.hook == Hook::Output) else {
            continue;
        };

        let hook = if base.kind == ChainKind::Nat {
            Hook::Prerouting
        } else {
            Hook::Forward
        };
        let mut copy = chain.clone();
        copy.base = Some(BaseChain {
            hook,
            ..base.clone()
        });
        copies.push((format!("{name}-forwarded"), copy));
    }
    table.chains.extend(copies);
}

/// Connections through the gateway have the workload's first address as their source, or any other
/// if it forwards them. The host knows only its address on the bridge.
fn add_gateway_chains(
    table: &mut Table,
    topology: &Topology,
    workload: &LocalWorkload,
    ip: IpFields,
) {
    let interface = gateway_interface_name(workload);
    let to_gateway = Rule::new().when(Field::OifName, interface.as_str());

    let source = NatTarget::address(topology.gateway_addr(workload, ip.version));
    let snat = to_gateway.clone().then(Statement::SourceNat(source));
    table.chain(
        "snat",
        Chain::base(BaseChain::nat(Hook::Postrouting, 100)).rule(snat),
    );

    // The host drops these connections too. This rule only tells the program at once.
    if workload.is_internal {
        let refuse = to_gateway
            .when_any_bit(Field::CtState, Field::NEW)
            .then(Statement::Reject(Reject::Prohibited));
        table.chain(
            "internal",
            Chain::base(BaseChain::filter(Hook::Output, 0)).rule(refuse),
        );
    }
}

/// The part of [`ruleset`] that belongs to some VIPs.
fn entries(networks: &[VirtualIps], selected: &[&IpAddr]) -> Ruleset {
    let mut vips = BTreeMap::new();
    for &vip in selected {
        // If several networks have a VIP, the last one counts, as in `ruleset`.
        if let Some(backends) = networks.iter().rev().find_map(|network| network.get(vip)) {
            vips.insert(*vip, servers(backends));
        }
    }
    Ruleset::virtual_ip_entries(TABLE, &vips)
}

fn servers(vip: &VirtualIp) -> VipServers {
    match vip.policy {
        ServicePolicy::PerConnection => VipServers::RoundRobin(vip.slots.clone()),
        ServicePolicy::ClientAddress => VipServers::ByClientAddress(vip.slots.clone()),
    }
}

/// Whether there are VIPs of IPv4, and of IPv6. In each table, those of IPv4 come first.
fn ip_versions(networks: &[VirtualIps]) -> [bool; 2] {
    let mut first_vips = networks.iter().filter_map(|vips| vips.keys().next());
    let mut last_vips = networks.iter().filter_map(|vips| vips.keys().next_back());

    [
        first_vips.any(IpAddr::is_ipv4),
        last_vips.any(IpAddr::is_ipv6),
    ]
}

const TABLE: &str = "swarm-vips";
const GATEWAY_TABLE: &str = "swarm-gateway";
