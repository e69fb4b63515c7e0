//! The VIPs as one namespace has them in its rules.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use overlay_lb::swarm::{ServicePolicy, VirtualIp};
use overlay_linux::nft::VipServers;

use crate::{
    kernel::peer_tags::fnv1a,
    model::{
        tables::VirtualIps,
        topology::{DesiredState, LocalNamespace},
    },
};

/// Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(super) struct NamespaceVips {
    /// The VIPs of each network.
    networks: Vec<VirtualIps>,
    /// The latest VIPs that were removed, oldest first. Their connections have yet to be reset.
    removed: Vec<IpAddr>,
    /// Where round robin starts in each list of servers, as a fraction of 2^32.
    start: u32,
}

impl NamespaceVips {
    pub(super) fn new(state: &DesiredState, namespace: &LocalNamespace, earlier: &Self) -> Self {
        let mut vips = Self {
            networks: state.vips_of(namespace).cloned().collect(),
            removed: Vec::new(),
            start: start_of_round_robin(state, namespace),
        };

        let mut removed = earlier.removed.clone();
        for (old, new) in earlier.networks.iter().zip(&vips.networks) {
            removed.extend(old.changed_keys(new));
        }
        removed.retain(|addr| vips.find(addr).is_none());
        vips.removed = removed.split_off(removed.len().saturating_sub(MAX_REMOVED));
        vips
    }

    pub(super) fn all(&self) -> BTreeMap<IpAddr, VipServers> {
        let current = self.networks.iter().flat_map(VirtualIps::keys);
        self.select(current.chain(&self.removed))
    }

    /// The entries of those addresses that have one.
    pub(super) fn select<'a>(
        &self,
        addresses: impl IntoIterator<Item = &'a IpAddr>,
    ) -> BTreeMap<IpAddr, VipServers> {
        let mut selected = BTreeMap::new();
        for addr in addresses {
            if let Some(vip) = self.find(addr) {
                selected.insert(*addr, self.servers(vip));
            } else if self.removed.contains(addr) {
                selected.insert(*addr, VipServers::Removed);
            }
        }
        selected
    }

    /// The addresses whose entries may differ. `None` if it takes more than changing those entries.
    pub(super) fn changes<'a>(&'a self, new: &'a Self) -> Option<BTreeSet<&'a IpAddr>> {
        if self.networks.len() != new.networks.len() || self.start != new.start {
            return None;
        }

        let mut changed = BTreeSet::new();
        for (old, new) in self.networks.iter().zip(&new.networks) {
            changed.extend(old.changed_keys(new));
        }
        if self.removed != new.removed {
            changed.extend(self.removed.iter().chain(&new.removed));
        }

        // The first VIP of an IP version creates a table, which an update cannot do.
        (changed.is_empty() || self.ip_versions() == new.ip_versions()).then_some(changed)
    }

    /// If several networks have the same VIP, the last one wins.
    fn find(&self, addr: &IpAddr) -> Option<&VirtualIp> {
        let vip = self.networks.iter().rev().find_map(|vips| vips.get(addr))?;
        Some(vip)
    }

    fn servers(&self, vip: &VirtualIp) -> VipServers {
        let mut slots = vip.slots.clone();
        match vip.policy {
            ServicePolicy::PerConnection | ServicePolicy::PreferLocal => {
                let first = (u64::from(self.start) * slots.len() as u64) >> 32;
                slots.rotate_left(usize::try_from(first).expect("it is below the length"));
                VipServers::RoundRobin(slots)
            }
            ServicePolicy::ClientAddress => VipServers::ByClientAddress(slots),
        }
    }

    /// Whether there are any IPv4 entries and any IPv6 entries. IPv4 sorts first, so checking both ends of each
    /// network is enough.
    fn ip_versions(&self) -> [bool; 2] {
        let mut addresses: Vec<_> = self.removed.iter().collect();
        for vips in &self.networks {
            addresses.extend(
                vips.keys()
                    .next()
                    .into_iter()
                    .chain(vips.keys().next_back()),
            );
        }

        [
            addresses.iter().any(|addr| addr.is_ipv4()),
            addresses.iter().any(|addr| addr.is_ipv6()),
        ]
    }
}

/// Each namespace counts its own connections, so if all began with the first server, that one would get every
/// client that keeps a single connection.
///
/// A host gives out its gateway addresses in turn. Multiplying them by the golden ratio spreads any run of them
/// almost evenly, even if only every second or third belongs to a client of the service.
fn start_of_round_robin(state: &DesiredState, namespace: &LocalNamespace) -> u32 {
    let hash = fnv1a(state.topology.host.as_str().as_bytes());
    let [.., a, b, c, d] = hash.to_be_bytes();

    let turn = u32::from_be_bytes([a, b, c, d]).wrapping_add(namespace.bridge_addr.to_bits());
    turn.wrapping_mul(GOLDEN_RATIO)
}

/// 2^32 divided by the golden ratio.
const GOLDEN_RATIO: u32 = 0x9e37_79b9;
/// Enough for the removal of a large stack.
const MAX_REMOVED: usize = 128;
