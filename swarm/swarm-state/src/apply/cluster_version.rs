//! Raises the [`ClusterVersion`] when an upgrade has reached all nodes.

use crate::{ClusterVersion, State, Version, VersionError};

impl State {
    /// Checks that a node with this version is not older than the cluster version.
    ///
    /// # Errors
    /// The swarm may be using features that the node lacks.
    pub fn check_cluster_version(&self, node: Version) -> Result<(), VersionError> {
        match &self.cluster {
            Some(cluster) => node.check_cluster(cluster.version),
            None => Ok(()),
        }
    }

    /// Call this after a node has registered or was removed.
    pub(super) fn raise_cluster_version(&mut self) {
        if let Some(reached) = self.version_of_all_nodes()
            && let Some(cluster) = &mut self.cluster
        {
            cluster.version = cluster.version.max(reached);
        }
    }

    /// Nodes that are down count too, because they could not come back otherwise.
    fn version_of_all_nodes(&self) -> Option<ClusterVersion> {
        // A node that has never registered runs nothing, and is refused later if it is too old. But a member
        // of the Raft group may be needed for the quorum, so wait until it has stated its version.
        self.nodes
            .values()
            .filter_map(|node| match node.description.installed {
                Some(installed) => Some(installed.version),
                None => node.manager.is_some().then(Version::unknown),
            })
            .min()
            .map(ClusterVersion::from)
    }
}
