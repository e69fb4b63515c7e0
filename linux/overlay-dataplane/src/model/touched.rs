//! The parts of the desired state whose links, tunnels and neighbours a pass has to look at.

use std::collections::BTreeSet;

use crate::{
    NetworkId,
    model::topology::{DesiredState, Topology},
};

/// The namespaces and networks that an update concerns, including those that it removes.
#[derive(Debug, Default)]
pub(crate) struct Touched {
    /// Whether it concerns the host itself, in which case the other fields list everything.
    pub(crate) is_everything: bool,
    pub(crate) namespaces: BTreeSet<u64>,
    /// The networks that have changed, or whose local or remote interfaces have. This may include the
    /// ingress network.
    pub(crate) networks: BTreeSet<NetworkId>,
}

impl Touched {
    pub(crate) fn between(earlier: Option<&DesiredState>, later: &DesiredState) -> Self {
        let Some(earlier) = earlier else {
            return Self::everything_in(&later.topology);
        };
        let changes = later.topology.changes_since(&earlier.topology);
        if changes.host_wide {
            return Self::everything_between(Some(earlier), later);
        }

        let mut networks = changes.overlays;
        let with_other_remotes = later.tables.remote.changed_keys(&earlier.tables.remote);
        networks.extend(with_other_remotes.into_iter().cloned());

        for topology in [&earlier.topology, &later.topology] {
            let inodes = changes.namespaces.iter();
            for namespace in inodes.filter_map(|inode| topology.namespaces.get(inode)) {
                networks.extend(namespace.interfaces().map(|link| link.network.clone()));
                if namespace.mesh_endpoints().next().is_some() {
                    networks.extend(topology.ingress.iter().map(|ingress| ingress.id.clone()));
                }
            }
        }

        Self {
            is_everything: false,
            namespaces: changes.namespaces,
            networks,
        }
    }

    pub(crate) fn everything_in(topology: &Topology) -> Self {
        Self {
            is_everything: true,
            namespaces: topology.namespaces.keys().copied().collect(),
            networks: topology.networks().map(|(id, _)| id.clone()).collect(),
        }
    }

    /// All that either state has.
    pub(crate) fn everything_between(earlier: Option<&DesiredState>, later: &DesiredState) -> Self {
        let mut all = Self::everything_in(&later.topology);
        if let Some(mut former) = earlier.map(|earlier| Self::everything_in(&earlier.topology)) {
            all.namespaces.append(&mut former.namespaces);
            all.networks.append(&mut former.networks);
        }
        all
    }
}
