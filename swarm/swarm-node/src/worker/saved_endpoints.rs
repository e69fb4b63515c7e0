//! Keeps the endpoints of other nodes over a restart of this daemon.
//!
//! The gossip brings them back only if a node that has them runs. While their own daemon is away
//! too, there may be none. A saved endpoint counts until its node's daemon has had time to speak
//! for itself.

use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use overlay_gossip::tokio::Agent;
use serde::{Deserialize, Serialize};
use swarm_state::{NetworkId, NodeId, TaskId};
use tokio::{task::spawn_blocking, time::sleep};

use super::{session::members, shared::Worker};

/// An endpoint of another node.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(super) struct SavedEndpoint {
    pub(super) node: NodeId,
    pub(super) workload: TaskId,
    pub(super) network: NetworkId,
    pub(super) is_ready: bool,
}

/// The endpoints that the earlier daemon knew; none if the file is missing or damaged.
pub(super) fn load(data_dir: &Path) -> Vec<SavedEndpoint> {
    let bytes = fs::read(file(data_dir)).unwrap_or_default();
    serde_json::from_slice(&bytes).unwrap_or_default()
}

/// Saves the endpoints after changes, and ends the use of those that were loaded.
pub(super) async fn run(worker: &Worker, agent: &Agent) {
    let mut changes = worker.network.changes();
    let mut saved = None;

    loop {
        let were_up = running_daemons(agent);
        sleep(INTERVAL).await;
        let stayed_up = &were_up & &running_daemons(agent);
        let has_saved_endpoints = worker.network.forget_saved_endpoints(&stayed_up);

        changes.mark_unchanged();
        let endpoints = worker.network.remote_endpoints();
        if saved.as_ref() != Some(&endpoints) {
            saved = Some(endpoints.clone());
            let data_dir = worker.config.node.data_dir.clone();
            let _ = spawn_blocking(move || save(&data_dir, &endpoints)).await;
        }

        if !has_saved_endpoints && changes.changed().await.is_err() {
            return;
        }
    }
}

/// Replaces the file.
pub(super) fn save(data_dir: &Path, endpoints: &[SavedEndpoint]) {
    if let Err(error) = write(&file(data_dir), endpoints) {
        tracing::debug!(%error, "cannot save the endpoints of other nodes for the next start");
    }
}

pub(super) fn delete(data_dir: &Path) {
    let _ = fs::remove_file(file(data_dir));
}

/// Without fsync: after a power cut, this node has no connections to protect.
fn write(file: &Path, endpoints: &[SavedEndpoint]) -> io::Result<()> {
    let draft = file.with_extension("draft");
    fs::write(&draft, serde_json::to_vec(endpoints)?)?;
    fs::rename(&draft, file)
}

fn running_daemons(agent: &Agent) -> BTreeSet<NodeId> {
    let members = members(agent).into_iter();
    members.filter(|it| it.is_up).map(|it| it.node).collect()
}

fn file(data_dir: &Path) -> PathBuf {
    data_dir.join("endpoints.json")
}

/// Time between two writes, and for the records of a daemon to arrive: two comparisons of the
/// gossip's tables.
const INTERVAL: Duration = Duration::from_secs(2);
