//! The difference between two topologies, which tells a pass what it has to rebuild.

use std::collections::BTreeSet;

use crate::{
    NetworkId,
    model::topology::{LocalWorkload, Topology},
};

/// What differs between two versions of the [`Topology`].
#[derive(Debug, Default, Eq, PartialEq)]
pub(crate) struct TopologyChanges {
    /// Whether something has changed on which all links and rules may depend. The other fields are
    /// filled in either way.
    pub(crate) host_wide: bool,
    /// The namespaces that were added or removed, or whose workloads or networks have changed.
    pub(crate) namespaces: BTreeSet<u64>,
    /// The networks that were added, removed or changed, apart from the ingress network.
    pub(crate) overlays: BTreeSet<NetworkId>,
}

impl Topology {
    /// Skips whatever the two versions share, so the cost depends on the size of the change.
    pub(crate) fn changes_since(&self, earlier: &Self) -> TopologyChanges {
        let overlays = self.overlays.changed_keys(&earlier.overlays);
        let namespaces = self.namespaces.changed_keys(&earlier.namespaces);

        let mut namespaces: BTreeSet<u64> = namespaces.into_iter().copied().collect();
        namespaces.extend(
            self.changed_workloads(earlier)
                .map(|workload| workload.netns.inode()),
        );
        for network in &overlays {
            namespaces.extend(self.namespaces_in(network));
        }

        TopologyChanges {
            host_wide: !self.has_same_host(earlier),
            namespaces,
            overlays: overlays.into_iter().cloned().collect(),
        }
    }

    /// Both versions of each workload that differs from `earlier`, as far as they exist.
    pub(crate) fn changed_workloads<'t>(
        &'t self,
        earlier: &'t Self,
    ) -> impl Iterator<Item = &'t LocalWorkload> {
        let ids = self.workloads.changed_keys(&earlier.workloads).into_iter();
        ids.flat_map(move |id| [self, earlier].map(|topology| topology.workloads.get(id)))
            .filter_map(|workload| Some(&**workload?))
    }

    /// The workloads of `earlier` that are gone.
    pub(crate) fn removed_workloads<'t>(
        &'t self,
        earlier: &'t Self,
    ) -> impl Iterator<Item = &'t LocalWorkload> {
        self.changed_workloads(earlier)
            .filter(|workload| !self.workloads.contains_key(&workload.id))
    }

    fn has_same_host(&self, other: &Self) -> bool {
        self.host == other.host
            && self.host_netns == other.host_netns
            && self.underlay == other.underlay
            && self.vtep == other.vtep
            && self.vxlan_port == other.vxlan_port
            && self.control_ports == other.control_ports
            && self.peers == other.peers
            && self.ingress == other.ingress
            && self.gateway == other.gateway
            && self.seal_session == other.seal_session
    }
}
