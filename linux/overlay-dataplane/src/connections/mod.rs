//! The data behind the connection map. This module reads the kernel's counters and sums them up by
//! service.

mod departures;
mod ledger;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::Duration,
};

use overlay_linux::nft::{Nft, NftError};

pub(crate) use self::departures::Departures;
pub use self::ledger::{Connections, Transport};
use self::ledger::{Edge, Ledger, Traffic};
use crate::{
    AccessRule, NetworkId, Peer, State,
    kernel::boundary::tally::{self, Observation, Outcome, Path},
    model::{
        tables::{Members, Tables},
        topology::{LocalNamespace, Topology},
    },
};

/// The connections that this host has seen.
#[derive(Debug, Default)]
pub(crate) struct ConnectionMap {
    ledger: Ledger,
    /// The counters at the last reading, by the inode of their namespace.
    counted: BTreeMap<u64, BTreeMap<Observation, u64>>,
    /// Who had the overlay addresses that were released since the last reading.
    released: BTreeMap<(NetworkId, IpAddr), Peer>,
}

/// A namespace's inode, one of its counters, and how much that counter has grown.
pub(crate) type Increase = (u64, Observation, u64);

impl ConnectionMap {
    /// The counters are read at least this often, so that none expires unseen.
    pub(crate) const READ_INTERVAL: Duration = Duration::from_secs(tally::TIMEOUT.as_secs() / 3);

    /// Reads the counters of the host and of the namespaces with these inodes. Blocks the calling thread.
    pub(crate) fn read(&mut self, topology: &Topology, inodes: &BTreeSet<u64>) -> Vec<Increase> {
        let host = &topology.host_netns;
        let workloads = inodes
            .iter()
            .filter_map(|inode| Some(&topology.namespaces.get(inode)?.netns));

        // Drop the readings of namespaces that are gone, because the kernel reuses their inode numbers.
        self.counted
            .retain(|inode, _| *inode == host.inode() || topology.namespaces.contains_key(inode));

        // A single throwaway thread visits all namespaces, which is cheaper than one for each.
        let mut increases = Vec::new();
        let read_all = || {
            for netns in workloads.chain([host]) {
                if netns.enter().is_ok()
                    && let Ok(counters) = read_current_namespace(netns == host)
                {
                    increases.extend(self.advance(netns.inode(), counters));
                }
            }
        };
        if let Err(error) = host.run(read_all) {
            tracing::debug!(%error, "cannot read the connection counters");
        }
        increases
    }

    /// Notes the addresses that a pass releases. Returns the networks in which it gives one to another peer.
    /// Their counters must be read first, because they only know the address.
    pub(crate) fn note_owners(&mut self, before: &Tables, after: &Tables) -> BTreeSet<NetworkId> {
        let mut with_reuse = BTreeSet::new();
        let none = Members::default();
        for network in before.members.changed_keys(&after.members) {
            let old = before.members.get(network).unwrap_or(&none);
            let new = after.members.get(network).unwrap_or(&none);
            let changed = old.changed_keys(new);

            for key in &changed {
                if let Some(member) = old.get(key) {
                    self.released
                        .insert((network.clone(), key.0), member.peer.clone());
                }
            }
            for key in &changed {
                if let Some(member) = new.get(key)
                    && let Some(former) = self.released.get(&(network.clone(), key.0))
                    && *former != member.peer
                {
                    with_reuse.insert(network.clone());
                }
            }
        }
        with_reuse
    }

    /// Call this once a [`read`](Self::read) has been recorded, since former owners then have their due.
    pub(crate) fn forget_released(&mut self, was_read: impl Fn(&NetworkId) -> bool) {
        self.released.retain(|(network, _), _| !was_read(network));
    }

    /// Takes a final reading of the host's counters for departed ports and workloads, and deletes them.
    pub(crate) fn retire(
        &mut self,
        nft: &mut Nft,
        departures: &Departures,
        topology: &Topology,
    ) -> Result<Vec<Increase>, NftError> {
        let mut stale = if departures.includes_ports() {
            tally::read(nft, true)?
        } else {
            tally::read_outgoing(nft, topology.gateway.ip_versions())?
        };
        stale.retain(|key, _| departures.includes(key, topology));
        if stale.is_empty() {
            return Ok(Vec::new());
        }
        tally::delete(nft, &Vec::from_iter(stale.keys().copied()))?;

        // Forget the last values of the deleted counters too, because a new counter with the same key starts at zero.
        let host = topology.host_netns.inode();
        let counted = self.counted.entry(host).or_default();
        let increases = stale
            .into_iter()
            .filter_map(|(key, count)| Some((host, key, growth(counted.remove(&key), count)?)));
        Ok(increases.collect())
    }

    /// Stores a new reading of a namespace, and returns how it differs from the previous one.
    fn advance(&mut self, inode: u64, counters: BTreeMap<Observation, u64>) -> Vec<Increase> {
        let before = self.counted.entry(inode).or_default();

        let mut increases = Vec::new();
        for (observation, &count) in &counters {
            if let Some(increase) = growth(before.get(observation).copied(), count) {
                increases.push((inode, *observation, increase));
            }
        }

        *before = counters;
        increases
    }

    /// Adds what [`read`](Self::read) has returned.
    pub(crate) fn record(&mut self, increases: &[Increase], state: &State, topology: &Topology) {
        for &(namespace, observation, count) in increases {
            for edge in edges(namespace, observation, state, topology, &self.released) {
                self.ledger.add(edge, observation.outcome, count);
            }
        }
    }

    pub(crate) fn expire(&mut self) {
        self.ledger.expire();
    }

    pub(crate) fn totals(&self) -> Vec<Connections> {
        self.ledger.totals()
    }
}

/// How much a counter has grown since its last reading, if at all.
fn growth(known: Option<u64>, count: u64) -> Option<u64> {
    // A counter that has shrunk must have expired and restarted from zero.
    let increase = count.checked_sub(known.unwrap_or(0)).unwrap_or(count);
    (increase > 0).then_some(increase)
}

fn read_current_namespace(is_host: bool) -> Result<BTreeMap<Observation, u64>, NftError> {
    let mut nft = Nft::open()?;

    // A workload with `NET_ADMIN` can replace our sets with larger ones.
    if !is_host {
        nft = nft.with_read_limit();
    }
    tally::read(&mut nft, is_host)
}

/// Attributes an observation to the policies that govern it. A connection from a workload to a
/// published port yields two edges, for the client's `allow_to` and the server's `allow_from`.
fn edges(
    namespace: u64,
    seen: Observation,
    state: &State,
    topology: &Topology,
    released: &BTreeMap<(NetworkId, IpAddr), Peer>,
) -> Vec<Edge> {
    // Kernels announce their multicast groups to every neighbour, but nothing depends on that.
    if seen.protocol == IGMP {
        return Vec::new();
    }

    match seen.path {
        Path::Overlay | Path::UnknownSender | Path::RoutedDestination | Path::RoutedSource => {
            let namespace = topology.namespaces.get(&namespace);
            Vec::from_iter(
                namespace.and_then(|namespace| overlay_edge(namespace, seen, state, released)),
            )
        }
        Path::Outgoing | Path::WorkloadToPort => outgoing_edges(seen, state, topology),
        Path::Published => {
            let server = seen.port().and_then(|port| state.last_peer_at_port(port));
            let client = Peer::Address(seen.client.into());
            Vec::from_iter(
                server.map(|(server, _)| edge(AccessRule::PublishFrom, client, server, seen)),
            )
        }
    }
}

/// Attributes what was counted in a workload's namespace. One end is always the workload, because its
/// policy applies even if the packet is addressed to a group, or is only passing through.
fn overlay_edge(
    namespace: &LocalNamespace,
    seen: Observation,
    state: &State,
    released: &BTreeMap<(NetworkId, IpAddr), Peer>,
) -> Option<Edge> {
    let local = namespace
        .workload_for([seen.server, seen.client])?
        .peer
        .clone();
    let is_routed = matches!(seen.path, Path::RoutedDestination | Path::RoutedSource);
    let addr = if is_routed { seen.server } else { seen.client };
    let holder = state.peer_in_networks_of(namespace, addr, released);

    if seen.path == Path::Overlay {
        let client = holder
            .or_else(|| state.former_peer(addr))
            .unwrap_or_else(|| Peer::Address(addr.into()));
        return Some(edge(AccessRule::AllowFrom, client, local, seen));
    }

    // If an unknown address is known by now, its endpoint was merely starting up. The retry is counted
    // separately.
    if holder.is_some() && seen.path != Path::RoutedSource {
        return None;
    }

    let unknown = Peer::Address(addr.into());
    if !is_routed {
        return Some(edge(AccessRule::AllowFrom, unknown, local, seen));
    }
    let mut routed = edge(AccessRule::AllowTo, local, unknown, seen);
    routed.traffic.is_routed = true;
    Some(routed)
}

fn outgoing_edges(seen: Observation, state: &State, topology: &Topology) -> Vec<Edge> {
    let Some(client) = state.peer_on_bridge(seen.client) else {
        return Vec::new();
    };

    // Only ports with a policy are counted as `WorkloadToPort`. Any other connection to a published port has to
    // be recognised by its destination.
    let published = if seen.path == Path::WorkloadToPort {
        seen.port().and_then(|port| state.last_peer_at_port(port))
    } else if seen.outcome == Outcome::Opened && topology.is_host_address(seen.server) {
        seen.port().and_then(|port| state.peer_at_port(port))
    } else {
        None
    };

    let mut edges = Vec::new();
    if let Some((server, target)) = published {
        let mut to_target = edge(AccessRule::AllowFrom, client.clone(), server, seen);
        to_target.traffic.port = target;
        edges.push(to_target);
    }
    if seen.path == Path::Outgoing {
        let server = Peer::Address(seen.server.into());
        edges.push(edge(AccessRule::AllowTo, client, server, seen));
    }
    edges
}

fn edge(rule: AccessRule, client: Peer, server: Peer, seen: Observation) -> Edge {
    let traffic = Traffic {
        protocol: seen.protocol,
        port: seen.port().map_or(0, |port| port.port),
        is_routed: false,
    };
    Edge {
        rule,
        client,
        server,
        traffic,
    }
}

const IGMP: u8 = 2;

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use overlay_core::MacAddr;

    use super::*;
    use crate::model::tables::Member;

    #[test]
    fn counters_are_read_before_an_address_passes_to_another_peer() {
        let [job, idle, free] = [Some("job"), Some("idle"), None].map(|owner| {
            let member = owner.map(|id| Member {
                peer: Peer::Service(id.into()),
                service_name: None,
            });
            let mut members = Members::default();
            members.set(([10, 0, 0, 5].into(), MacAddr::ZERO), member.map(Arc::new));
            Tables {
                members: [("net".into(), members)].into(),
                ..Tables::default()
            }
        });

        let mut map = ConnectionMap::default();
        assert_eq!(map.note_owners(&job, &free).len(), 0);
        assert_eq!(map.note_owners(&free, &job).len(), 0);
        assert_eq!(map.note_owners(&free, &idle).len(), 1);

        map.forget_released(|_| true);
        assert_eq!(map.note_owners(&free, &idle).len(), 0);
        assert_eq!(map.note_owners(&idle, &job).len(), 1);
    }
}
