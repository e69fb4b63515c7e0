//! Saves the endpoints across daemon restarts.
//!
//! DNS queries and packets queue up during a restart, so the new daemon needs the endpoints immediately.
//! Gossip takes time to restore them, and cannot do so at all if every daemon that had them is also down. A
//! saved endpoint is used until its own node's daemon has been up long enough to have republished it.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use overlay_dataplane::HostProfile;
use overlay_gossip::tokio::Agent;
use serde::{Deserialize, Serialize};
use swarm_io::files;
use swarm_state::{
    ListChanges, ListItem, NetworkId, NodeId, TaskId,
    worker::{AbsentMembers, PeerState},
};
use tokio::time::sleep;

use super::{NodeNetwork, endpoints::SavedEndpoint};
use crate::{
    clock,
    gossip::members,
    worker::{
        cluster::ClusterWatch,
        incremental_file::{Incremental, IncrementalFile},
        saved::pause_after,
    },
};

/// The content of the file.
#[derive(Debug, Deserialize, Serialize)]
pub(in crate::worker) struct Saved {
    /// Sorted by id.
    endpoints: Vec<SavedEndpoint>,
    /// Saved so that failed nodes don't receive connections again until the next daemon has probed them.
    silent_nodes: BTreeSet<NodeId>,
    /// Saved because access policies would otherwise mistake peers for external hosts.
    profiles: BTreeMap<NodeId, HostProfile>,
}

/// Lets the data plane answer DNS queries and forward packets from the saved endpoints. Call this after
/// setting the assignment and adopting the workloads.
///
/// If the file is missing or unreadable, the data plane waits for gossip instead.
pub(in crate::worker) async fn restore(data_dir: &Path, network: &NodeNetwork) {
    let mut saved = match file(data_dir).load().await {
        Ok(Some(saved)) => saved,
        Ok(None) => return,
        Err(error) => {
            tracing::warn!(%error, "DNS queries wait until gossip has delivered the endpoints");
            return;
        }
    };

    let mut absent = AbsentMembers::default();
    for node in saved.silent_nodes {
        absent.set_state(node, PeerState::Unreachable);
    }
    network.set_absent_members(&absent);

    network.set_saved_profiles(saved.profiles);
    saved
        .endpoints
        .retain(|endpoint| !network.has_lost(endpoint));
    network.set_saved_endpoints(saved.endpoints);
    network.data_plane.serve();
}

/// Drops each node's restored endpoints once its daemon has been up for `RECORDS_TIMEOUT`.
pub(in crate::worker) async fn expire(cluster: ClusterWatch, network: Arc<NodeNetwork>) {
    let agent = cluster.wait_for_gossip().await;
    loop {
        // A daemon that is up both before and after the pause has had time to republish its records.
        let were_up = running_daemons(&agent);
        sleep(RECORDS_TIMEOUT).await;

        let stayed_up = &were_up & &running_daemons(&agent);
        if !network.forget_saved_endpoints(&stayed_up) {
            return;
        }
    }
}

/// Saves the endpoints after changes, until the worker stops.
pub(in crate::worker) async fn save_changes(data_dir: PathBuf, network: Arc<NodeNetwork>) {
    let mut file = file(&data_dir);
    let mut changes = network.changes();
    network.wait_until_enabled().await;

    loop {
        let start = clock::instant();
        save(&mut file, &network).await;

        let assignment = network.described().assignment.clone();
        sleep(pause_after(start.elapsed(), assignment.as_deref())).await;
        changes.changed().await;
    }
}

/// Updates the file, unless gossip hasn't filled its tables yet, in which case the old file is more complete.
pub(in crate::worker) async fn save(file: &mut IncrementalFile<Saved>, network: &NodeNetwork) {
    if !network.is_enabled() {
        return;
    }

    let endpoints = network.endpoints_to_save();
    let profiles = network.described().profiles.to_save();
    let saved = Saved {
        endpoints,
        silent_nodes: network.nodes_without_traffic(),
        profiles,
    };

    // No file is better than a stale one, which would make the next daemon deny that new names exist.
    if let Err(error) = file.save(Arc::new(saved)).await {
        tracing::debug!(%error, "cannot save the endpoints for the next start");
        files::discard(&file.path).await;
    }
}

pub(in crate::worker) async fn delete(data_dir: &Path) {
    files::discard(&file(data_dir).path).await;
}

impl Incremental for Saved {
    type Changes = ListChanges<(TaskId, NetworkId), SavedEndpoint>;

    /// No connection survives a power failure anyway.
    const IS_DURABLE: bool = false;

    fn changes_since(&self, saved: &Self) -> Option<Self::Changes> {
        let has_same_nodes =
            self.silent_nodes == saved.silent_nodes && self.profiles == saved.profiles;
        has_same_nodes.then(|| ListChanges::between(&saved.endpoints, &self.endpoints))
    }

    fn apply(&mut self, changes: Self::Changes) {
        changes.apply(&mut self.endpoints);
    }

    fn create(&self, path: &Path) -> io::Result<()> {
        fs::write(path, serde_json::to_vec(self)?)
    }
}

impl ListItem<(TaskId, NetworkId)> for SavedEndpoint {
    fn id(&self) -> (TaskId, NetworkId) {
        (self.workload, self.network)
    }
}

fn running_daemons(agent: &Agent) -> BTreeSet<NodeId> {
    members(agent)
        .into_iter()
        .filter(|member| member.is_up)
        .map(|member| member.node)
        .collect()
}

pub(in crate::worker) fn file(data_dir: &Path) -> IncrementalFile<Saved> {
    IncrementalFile::new(data_dir.join("endpoints.json"))
}

/// Time allowed for a daemon's records to arrive: two rounds of gossip's table sync.
const RECORDS_TIMEOUT: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rpc::samples::{assert_file_is_kept, fixtures};

    #[test]
    fn the_file_of_version_0_3_is_loaded() {
        assert_sample_is_loaded("0.3");
    }

    #[test]
    fn the_file_of_version_0_4_is_loaded() {
        assert_sample_is_loaded("0.4");
    }

    fn assert_sample_is_loaded(version: &str) {
        assert_file_is_kept::<Saved>(version, "endpoints.json");

        let saved: Saved = files::sync::load(&file(&fixtures(version)).path)
            .unwrap()
            .unwrap();
        assert_eq!(
            saved
                .endpoints
                .iter()
                .filter(|endpoint| endpoint.is_ready)
                .count(),
            2
        );
    }

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn changed_endpoints_are_appended_once() {
        let sample = file(&fixtures("0.3"));
        let first = sample.load().await.unwrap().unwrap();
        let mut second = sample.load().await.unwrap().unwrap();
        second.endpoints.remove(0);
        second.endpoints[0].is_ready = false;
        let second = Arc::new(second);

        let dir = tempfile::tempdir().unwrap();
        let mut file = file(dir.path());
        for content in [&Arc::new(first), &second, &second] {
            file.save(Arc::clone(content)).await.unwrap();
        }

        assert_eq!(fs::read_to_string(&file.path).unwrap().lines().count(), 2);
        assert_eq!(
            file.load().await.unwrap().unwrap().endpoints,
            second.endpoints
        );
    }
}
