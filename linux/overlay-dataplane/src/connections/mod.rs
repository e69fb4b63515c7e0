//! Who has connected to whom: reads the kernel's counters, and adds them up by service.

mod ledger;

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

pub use self::ledger::Connections;
use self::ledger::{Edge, Ledger};
use crate::{
    AccessRule, Peer, PortKey, State,
    kernel::boundary::tally::{self, Observation, Outcome, Path},
    model::topology::Topology,
};

/// The connections that this host has seen.
#[derive(Debug, Default)]
pub(crate) struct ConnectionMap {
    ledger: Ledger,
    /// The counters at the last reading, by the inode of their namespace.
    counted: BTreeMap<u64, BTreeMap<Observation, u64>>,
}

/// A namespace, one of its counters, and by how much that has grown.
pub(crate) type Increase = (u64, Observation, u64);

impl ConnectionMap {
    /// The counters are read at least this often, so that none expires unseen.
    pub(crate) const READ_INTERVAL: Duration = Duration::from_secs(tally::TIMEOUT.as_secs() / 3);

    /// Reads the counters of the host and of all workloads. It blocks.
    pub(crate) fn read(&mut self, topology: &Topology) -> Vec<Increase> {
        let host = &topology.host_netns;
        let workloads = topology.namespaces.values().map(|it| &it.netns);
        let mut before = std::mem::take(&mut self.counted);
        let mut increases = Vec::new();

        // One thread enters all namespaces, and ends afterwards.
        let read_all = || {
            for netns in workloads.chain([host]) {
                let inode = netns.inode();
                let before = before.remove(&inode).unwrap_or_default();
                let counters = netns
                    .enter()
                    .ok()
                    .and_then(|()| tally::read(netns == host).ok());

                for (observation, &count) in counters.iter().flatten() {
                    // A counter that has become smaller has expired and begun again.
                    let known = before.get(observation).copied().unwrap_or(0);
                    let increase = count.checked_sub(known).unwrap_or(count);
                    increases.extend((increase > 0).then_some((inode, *observation, increase)));
                }
                self.counted.insert(inode, counters.unwrap_or(before));
            }
        };
        if let Err(error) = host.run(read_all) {
            tracing::debug!(%error, "cannot read the counters of connections");
        }
        increases
    }

    /// Adds what [`read`](Self::read) has returned.
    pub(crate) fn record(&mut self, increases: &[Increase], state: &State, topology: &Topology) {
        for &(namespace, observation, count) in increases {
            for edge in edges(namespace, observation, state, topology) {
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

/// What an observation means for the policies. A connection from a workload to a published port
/// concerns those of both ends.
fn edges(namespace: u64, seen: Observation, state: &State, topology: &Topology) -> Vec<Edge> {
    let edge = |rule, client, server, port| Edge {
        rule,
        client,
        server,
        port,
    };
    let address = |addr: IpAddr| Peer::Address(addr.into());
    let mut edges = Vec::new();

    match seen.path {
        Path::Overlay | Path::UnknownSender => {
            // A sender that has become known since was only starting, and has tried again.
            let client = state.peer_in_networks_of(namespace, seen.client);
            if (seen.path == Path::Overlay || client.is_none())
                && let Some(server) = state.peer_in_networks_of(namespace, seen.server)
            {
                let client = client.unwrap_or_else(|| address(seen.client));
                edges.push(edge(AccessRule::AllowFrom, client, server, seen.port));
            }
        }
        Path::Outgoing | Path::WorkloadToPort => {
            let Some(client) = state.peer_on_bridge(seen.client) else {
                return edges;
            };

            let has_reached_port =
                seen.outcome == Outcome::Opened && topology.is_host_address(seen.server);
            if (seen.path == Path::WorkloadToPort || has_reached_port)
                && let Some((server, target)) = state.peer_at_port(seen.port)
            {
                let port = PortKey::new(seen.port.protocol, target);
                edges.push(edge(AccessRule::AllowFrom, client.clone(), server, port));
            }
            if seen.path == Path::Outgoing {
                edges.push(edge(
                    AccessRule::AllowTo,
                    client,
                    address(seen.server),
                    seen.port,
                ));
            }
        }
        Path::Published => {
            if let Some((server, _)) = state.peer_at_port(seen.port) {
                edges.push(edge(
                    AccessRule::PublishFrom,
                    address(seen.client),
                    server,
                    seen.port,
                ));
            }
        }
    }
    edges
}
