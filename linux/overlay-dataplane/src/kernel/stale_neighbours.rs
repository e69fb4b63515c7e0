//! Flushes stale entries from workloads' neighbour caches when an IP address moves to a new MAC
//! address.
//!
//! The kernel would keep using such an entry for up to a minute, and gratuitous ARP does not help
//! because ARP and neighbour discovery never leave the host. Each host therefore remembers the
//! IP/MAC pairs that have left a network, and scans its workloads' caches when one of those IP
//! addresses comes back with a different MAC address.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    net::IpAddr,
};

use ipnet::IpNet;
use overlay_linux::link::{LinkError, Netlink, RemoteEndpoint};

use crate::{
    MacAddr, NetworkId,
    kernel::{multicast, netlink},
    model::{
        link_names::{GUEST_LINK, name},
        tables::{self, RemoteEndpoints},
        topology::{DesiredState, LocalInterface, LocalWorkload, Topology},
    },
};

/// What the workloads of this host may have learned in each of their networks.
#[derive(Debug, Default)]
pub(crate) struct StaleNeighbours(BTreeMap<NetworkId, History>);

#[derive(Debug, Default)]
struct History {
    present: Neighbours,
    /// The pairs that have left since the entries of the workloads were last read.
    former: BTreeSet<Pair>,
}

/// All interfaces in a network.
#[derive(Debug, Default)]
struct Neighbours {
    local: BTreeSet<Pair>,
    remote: RemoteEndpoints,
}

type Pair = (IpAddr, MacAddr);

impl StaleNeighbours {
    /// Deletes stale entries. ARP and neighbour discovery must already be answered from `state`, or
    /// a workload could relearn the old MAC address.
    pub(crate) fn delete(&mut self, state: &DesiredState) {
        let mut known = mem::take(&mut self.0);

        for (id, local) in local_pairs(&state.topology) {
            let present = Neighbours {
                local,
                remote: state.tables.remote_of(id),
            };

            // With no history, assume that workloads have stale entries from before a restart.
            let (history, may_be_stale) = match known.remove(id) {
                Some(mut history) => {
                    let may_be_stale = history.advance(present);
                    (history, may_be_stale)
                }
                None => (History::new(present), true),
            };

            if may_be_stale {
                delete_in_network(&state.topology, id, &history.present);
            }
            self.0.insert(id.clone(), history);
        }
    }
}

impl History {
    const fn new(present: Neighbours) -> Self {
        Self {
            present,
            former: BTreeSet::new(),
        }
    }

    /// Records the current neighbours, and returns whether the workloads' caches need cleaning.
    fn advance(&mut self, present: Neighbours) -> bool {
        let changed = self.present.changed_pairs(&present);
        self.present = present;

        for &pair in &changed {
            if self.present.contains(pair) {
                self.former.remove(&pair);
            } else {
                self.former.insert(pair);
            }
        }

        // A pair that has left does no harm until its IP address comes back with another MAC
        // address. Cleaning removes all stale entries, so the history can then start over.
        let is_reused = changed
            .iter()
            .any(|&(ip, _)| has_ip(&self.former, ip) && self.present.has_ip(ip));
        let must_delete = is_reused || self.former.len() > MAX_FORMER_PAIRS;
        if must_delete {
            self.former.clear();
        }
        must_delete
    }
}

impl Neighbours {
    fn changed_pairs(&self, other: &Self) -> Vec<Pair> {
        let local = self.local.symmetric_difference(&other.local).copied();
        let remote = self.remote.changed_keys(&other.remote).into_iter();
        local
            .chain(remote.map(|remote| (remote.ip, remote.mac)))
            .collect()
    }

    fn contains(&self, (ip, mac): Pair) -> bool {
        self.local.contains(&(ip, mac)) || self.remote_with(ip).any(|remote| remote.mac == mac)
    }

    fn has_ip(&self, ip: IpAddr) -> bool {
        has_ip(&self.local, ip) || self.remote_with(ip).next().is_some()
    }

    fn remote_with(&self, ip: IpAddr) -> impl Iterator<Item = &RemoteEndpoint> {
        tables::remote_with_ip(&self.remote, ip)
    }
}

fn has_ip(pairs: &BTreeSet<Pair>, ip: IpAddr) -> bool {
    let next = pairs.range((ip, MacAddr::ZERO)..).next();
    next.is_some_and(|(other, _)| *other == ip)
}

/// The addresses of the workloads of this host, for each network that has any.
fn local_pairs(topology: &Topology) -> BTreeMap<&NetworkId, BTreeSet<Pair>> {
    let mut all: BTreeMap<_, BTreeSet<Pair>> = BTreeMap::new();
    for interface in topology
        .workloads
        .values()
        .flat_map(|workload| &workload.interfaces)
    {
        let addresses = interface.addresses.iter().map(IpNet::addr);
        let addresses = multicast::with_link_local(addresses, interface.mac);

        let pairs = all.entry(&interface.network).or_default();
        pairs.extend(addresses.map(|ip| (ip, interface.mac)));
    }
    all
}

/// Failures are only logged, because stale entries eventually expire anyway.
fn delete_in_network(topology: &Topology, network: &NetworkId, present: &Neighbours) {
    for workload in topology.workloads.values() {
        let Some(interface) = workload
            .interfaces
            .iter()
            .find(|interface| interface.network == *network)
        else {
            continue;
        };

        match delete_in_workload(workload, interface, present) {
            Ok(()) | Err(LinkError::NoLink { .. }) => {}
            Err(error) => {
                let workload = &workload.id;
                tracing::warn!(%workload, %error, "cannot delete stale neighbour entries");
            }
        }
    }
}

fn delete_in_workload(
    workload: &LocalWorkload,
    interface: &LocalInterface,
    present: &Neighbours,
) -> Result<(), LinkError> {
    let netlink = Netlink::open_in(&workload.netns).map_err(netlink::open_error)?;

    // A guest only ever sees its router's MAC address, so it is the router's two links that need
    // cleaning.
    let guest_link = workload.tap.as_ref().map(|_| name(GUEST_LINK));
    for link in [&interface.name].into_iter().chain(&guest_link) {
        netlink.retain_learned_neighbours(link, |ip, mac| present.contains((ip, mac)))?;
    }
    Ok(())
}

/// Caps each network's history at about 100 KB. On overflow, the caches are cleaned and it starts over.
const MAX_FORMER_PAIRS: usize = 2048;

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn only_another_mac_address_makes_the_host_read_its_workloads() {
        let mut history = History::new(neighbours(&[(5, 5)]));
        assert!(!history.advance(neighbours(&[(6, 6)])));
        assert!(!history.advance(neighbours(&[(5, 5), (7, 99)])));
        assert!(history.advance(neighbours(&[(5, 5), (6, 99)])));

        // While two interfaces have an address, workloads can learn either MAC address.
        assert!(!history.advance(neighbours(&[(5, 5), (5, 98)])));
        assert!(history.advance(neighbours(&[(5, 98)])));
    }

    #[test]
    fn the_history_is_limited() {
        let mut history = History::default();
        let deletions =
            (0..3000).filter(|&number| history.advance(neighbours(&[(number, number)])));
        assert_eq!(deletions.count(), 1);
        assert!(history.former.len() < 1000);
    }

    fn neighbours(pairs: &[(u32, u32)]) -> Neighbours {
        let mut neighbours = Neighbours::default();
        for &(ip, mac) in pairs {
            let mac = MacAddr::from_ipv4(mac.into());
            neighbours.local.insert((Ipv4Addr::from(ip).into(), mac));
        }
        neighbours
    }
}
