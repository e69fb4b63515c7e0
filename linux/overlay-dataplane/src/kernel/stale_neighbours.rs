//! Flushes stale entries from workloads' neighbour caches when an IP address moves to a new MAC
//! address.
//!
//! The kernel would keep using such an entry for up to a minute, and gratuitous ARP does not help
//! because ARP and neighbour discovery never leave the host. Each host therefore remembers the
//! IP/MAC pairs that have left a network, and scans its workloads' caches when one of those IP
//! addresses comes back with a different MAC address.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use overlay_linux::link::{LinkError, Netlink, RemoteEndpoint};

use crate::{
    MacAddr, NetworkId,
    kernel::{multicast, netlink},
    model::{
        link_names::{GUEST_LINK, name},
        shared_map::SharedMap,
        tables::{self, RemoteEndpoints},
        topology::{DesiredState, LocalInterface, LocalWorkload, Topology},
        touched::Touched,
    },
};

/// What the workloads of this host may have learned in each of their networks.
#[derive(Debug, Default)]
pub(crate) struct StaleNeighbours {
    histories: BTreeMap<NetworkId, History>,
    last: Option<DesiredState>,
}

#[derive(Debug, Default)]
struct History {
    present: Neighbours,
    /// The pairs that have left since the entries of the workloads were last read.
    former: BTreeSet<Pair>,
}

/// All interfaces in a network.
#[derive(Clone, Debug, Default)]
struct Neighbours {
    /// With the inodes of their namespaces.
    local: SharedMap<(Pair, u64), ()>,
    remote: RemoteEndpoints,
}

type Pair = (IpAddr, MacAddr);

impl StaleNeighbours {
    /// Deletes stale entries. ARP and neighbour discovery must already be answered from `state`, or
    /// a workload could relearn the old MAC address.
    pub(crate) fn delete(&mut self, state: &DesiredState) {
        let last = self.last.replace(state.clone());
        let touched = Touched::between(last.as_ref(), state);

        let mut networks = BTreeMap::new();
        for id in &touched.networks {
            let known = self
                .histories
                .get(id)
                .map(|history| history.present.clone());
            let present = Neighbours {
                remote: state.tables.remote_of(id),
                ..known.unwrap_or_default()
            };
            networks.insert(id, present);
        }
        if let Some(last) = &last {
            set_local_pairs(&mut networks, &last.topology, &touched, false);
        }
        set_local_pairs(&mut networks, &state.topology, &touched, true);

        for (id, present) in networks {
            if present.local.keys().next().is_none() {
                self.histories.remove(id);
                continue;
            }

            // The first links in a network have learned nothing yet, unless they are from before a restart.
            let may_be_stale = match self.histories.get_mut(id) {
                Some(history) => history.advance(present.clone()),
                None => {
                    self.histories
                        .insert(id.clone(), History::new(present.clone()));
                    last.is_none()
                }
            };
            if may_be_stale {
                delete_in_network(&state.topology, id, &present);
            }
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
        let local = self.local.changed_keys(&other.local).into_iter();
        let remote = self.remote.changed_keys(&other.remote).into_iter();
        local
            .map(|(pair, _)| *pair)
            .chain(remote.map(|remote| (remote.ip, remote.mac)))
            .collect()
    }

    fn contains(&self, (ip, mac): Pair) -> bool {
        self.first_local_from((ip, mac)) == Some((ip, mac))
            || self.remote_with(ip).any(|remote| remote.mac == mac)
    }

    fn has_ip(&self, ip: IpAddr) -> bool {
        let local = self.first_local_from((ip, MacAddr::ZERO));
        local.is_some_and(|(other, _)| other == ip) || self.remote_with(ip).next().is_some()
    }

    fn first_local_from(&self, pair: Pair) -> Option<Pair> {
        let ((found, _), ()) = self.local.iter_from(&(pair, 0)).next()?;
        Some(*found)
    }

    fn remote_with(&self, ip: IpAddr) -> impl Iterator<Item = &RemoteEndpoint> {
        tables::remote_with_ip(&self.remote, ip)
    }
}

fn has_ip(pairs: &BTreeSet<Pair>, ip: IpAddr) -> bool {
    let next = pairs.range((ip, MacAddr::ZERO)..).next();
    next.is_some_and(|(other, _)| *other == ip)
}

/// Adds or removes the addresses that the touched namespaces have in `topology`.
fn set_local_pairs(
    networks: &mut BTreeMap<&NetworkId, Neighbours>,
    topology: &Topology,
    touched: &Touched,
    is_present: bool,
) {
    for &inode in &touched.namespaces {
        let namespace = topology.namespaces.get(&inode);
        for interface in namespace
            .into_iter()
            .flat_map(|namespace| namespace.interfaces())
        {
            let Some(neighbours) = networks.get_mut(&interface.network) else {
                continue;
            };
            for ip in multicast::with_link_local(interface.ips(), interface.mac) {
                let key = ((ip, interface.mac), inode);
                neighbours.local.set(key, is_present.then_some(()));
            }
        }
    }
}

/// Failures are only logged, because stale entries eventually expire anyway.
fn delete_in_network(topology: &Topology, network: &NetworkId, present: &Neighbours) {
    for (workload, interface) in topology.interfaces_in(network) {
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
            neighbours
                .local
                .set(((Ipv4Addr::from(ip).into(), mac), 1), Some(()));
        }
        neighbours
    }
}
