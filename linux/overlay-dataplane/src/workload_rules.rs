//! The nf_tables rules in a workload's namespace. They are read only if their content is not known.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use overlay_linux::{
    netns::NetNs,
    nft::{Nft, NftError, Ruleset, TableKey},
};

use crate::{
    dns,
    tables::{Tables, VirtualIps},
    topology::LocalWorkload,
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
        tables: &Tables,
        workload: &LocalWorkload,
    ) -> Result<usize, NftError> {
        let desired: Vec<VirtualIps> = tables.vips_of(workload).cloned().collect();

        let changes = match self.update(&desired) {
            Some(changes) => changes,
            None => self.nft.reconcile(&ruleset(&desired))?.ops.len(),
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
fn ruleset(networks: &[VirtualIps]) -> Ruleset {
    let mut vips = BTreeMap::new();
    for (vip, backends) in networks.iter().flat_map(VirtualIps::iter) {
        vips.insert(*vip, backends.to_vec());
    }

    let mut rules = Ruleset::virtual_ips(TABLE, &vips);
    dns::add_port_rules(&mut rules, TableKey::ip(TABLE));
    rules
}

/// The part of [`ruleset`] that belongs to some VIPs.
fn entries(networks: &[VirtualIps], selected: &[&IpAddr]) -> Ruleset {
    let mut vips = BTreeMap::new();
    for &vip in selected {
        // If several networks have a VIP, the last one counts, as in `ruleset`.
        if let Some(backends) = networks.iter().rev().find_map(|network| network.get(vip)) {
            vips.insert(*vip, backends.to_vec());
        }
    }
    Ruleset::virtual_ip_entries(TABLE, &vips)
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
