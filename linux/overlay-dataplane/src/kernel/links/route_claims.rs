//! Decides which namespace gets a [host route](crate::kernel::host_access) that several of them want.

use std::collections::BTreeSet;

use ipnet::IpNet;

use crate::{kernel::host_access::wanted_routes, model::topology::Topology};

/// Each destination with the inodes of the namespaces that want it.
#[derive(Debug, Default)]
pub(crate) struct RouteClaims(BTreeSet<(IpNet, u64)>);

impl RouteClaims {
    pub(crate) fn of(topology: &Topology) -> Self {
        Self(claims(topology, topology.namespaces.keys()).collect())
    }

    /// The namespace that gets the route.
    pub(crate) fn owner(&self, dest: IpNet) -> Option<u64> {
        self.claimants(dest).next()
    }

    /// The namespaces that may gain or lose a route when the `changed` ones go from one topology to another.
    pub(crate) fn rivals(&self, topologies: [&Topology; 2], changed: &BTreeSet<u64>) -> Vec<u64> {
        let contested = topologies
            .into_iter()
            .flat_map(|topology| claims(topology, changed));
        contested
            .flat_map(|(dest, _)| self.claimants(dest))
            .collect()
    }

    pub(crate) fn update(&mut self, [before, after]: [&Topology; 2], changed: &BTreeSet<u64>) {
        for claim in claims(before, changed) {
            self.0.remove(&claim);
        }
        self.0.extend(claims(after, changed));
    }

    fn claimants(&self, dest: IpNet) -> impl Iterator<Item = u64> {
        let claims = self.0.range((dest, 0)..=(dest, u64::MAX));
        claims.map(|(_, inode)| *inode)
    }
}

fn claims<'a>(
    topology: &'a Topology,
    inodes: impl IntoIterator<Item = &'a u64>,
) -> impl Iterator<Item = (IpNet, u64)> {
    let namespaces = inodes
        .into_iter()
        .filter_map(|inode| topology.namespaces.get(inode));
    namespaces.flat_map(|namespace| {
        let destinations = wanted_routes(topology, namespace).into_keys();
        destinations.map(|dest| (dest, namespace.netns.inode()))
    })
}
