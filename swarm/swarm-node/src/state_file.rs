//! What a node stores about its membership in a swarm.

use std::{
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
    sync::Arc,
};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use swarm_diagnosis::wording::wording;
use swarm_io::{addresses::NodeAddresses, files};
use swarm_state::{
    InstalledVersion, NodeId, RequestError, Version, VersionError, leader::Move, object::Epoch,
};

use crate::{
    config::NodeConfig,
    credentials::Credentials,
    epoch::{Epochs, StoredEpoch},
    errors::{already_in_swarm, cannot, host_problem},
    security::{DataKey, NodeIdentity, store},
    worker::{
        WorkerConfig,
        attachments::{Records, exposed},
    },
};

/// The contents of `node.json`, whose presence makes a node resume its membership at startup. It is written
/// once the node has joined or, on a manager, before it asks to become a Raft voter.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct StateFile {
    /// The version that used the data directory last.
    pub(crate) installed: InstalledVersion,
    pub(crate) addresses: NodeAddresses,
    /// The interface that held the local control address when the node joined. If the address disappears, the
    /// node switches to this interface's new one.
    pub(crate) interface: String,
    /// Like `interface`, but for the data path address.
    pub(crate) data_path_interface: String,
    /// The previous advertised address. If the node is still running there, this host is a clone.
    pub(crate) moved_from: Option<IpAddr>,
    /// Whether this very process ran at `moved_from`, which rules out a clone.
    #[serde(skip)]
    pub(crate) has_moved_running: bool,
    /// Networks that the swarm used when the node joined. The gateway bridge avoids them.
    pub(crate) swarm_networks: Vec<IpNet>,
    /// Id in the Raft group, if the node is a manager.
    pub(crate) raft_id: Option<u64>,
    pub(crate) epoch: StoredEpoch,
    /// Managers known when the node joined.
    pub(crate) managers: Vec<SocketAddr>,
}

impl StateFile {
    /// Returns `None` if the node is not in a swarm.
    pub(crate) async fn load(data_dir: &Path) -> Result<Option<Self>, RequestError> {
        let state: Option<Self> = files::load(&path(data_dir))
            .await
            .map_err(cannot("load the node's membership"))?;
        if let Some(state) = &state {
            Version::current()
                .check_files(state.installed.version)
                .map_err(cannot("use the data directory"))?;
        }
        Ok(state)
    }

    /// Like `load`, but a missing file is an error.
    #[cfg(feature = "manager")]
    pub(crate) async fn load_existing(data_dir: &Path) -> Result<Self, RequestError> {
        let state = Self::load(data_dir).await?;
        state.ok_or_else(|| host_problem("node.json is missing in the data directory"))
    }

    pub(crate) async fn save(&self, data_dir: &Path) -> Result<(), RequestError> {
        files::save(&path(data_dir), self)
            .await
            .map_err(cannot("save the node's membership"))
    }

    /// Saves the certificate and the unencrypted private key, and then this file.
    pub(crate) async fn save_with_identity(
        &self,
        data_dir: &Path,
        identity: &Arc<NodeIdentity>,
    ) -> Result<(), RequestError> {
        let identity = Arc::clone(identity);
        files::with(&identity_dir(data_dir), move |dir| {
            store::save(dir, &identity)
        })
        .await
        .map_err(cannot("save the node's certificate"))?;

        self.save(data_dir).await
    }

    /// Whether the file names a manager other than this node.
    #[cfg(feature = "manager")]
    pub(crate) fn has_other_managers(&self) -> bool {
        self.managers
            .iter()
            .any(|addr| *addr != self.manager_addr())
    }

    /// The advertised address of this node's manager.
    pub(crate) fn manager_addr(&self) -> SocketAddr {
        self.addresses.manager_addr()
    }

    pub(crate) async fn credentials(
        &self,
        config: &NodeConfig,
        identity: NodeIdentity,
    ) -> Result<Credentials, RequestError> {
        let epochs = Epochs::load(self.epoch.clone(), contest_file(&config.data_dir)).await;
        Credentials::new(identity, self.addresses, Arc::new(epochs))
            .map_err(cannot("use the node's certificate"))
    }

    pub(crate) fn worker_config(&self, node: &NodeConfig) -> WorkerConfig {
        WorkerConfig {
            node: node.clone(),
            installed: self.installed,
            addresses: self.addresses,
            moved: self.moved_from.map(|from| Move {
                from,
                while_running: self.has_moved_running,
            }),
            swarm_networks: self.swarm_networks.clone(),
        }
    }
}

/// The only part of a [`StateFile`] that every version is sure to understand.
#[derive(Deserialize)]
pub(crate) struct VersionStamp {
    installed: Option<InstalledVersion>,
}

impl VersionStamp {
    pub(crate) fn check(&self) -> Result<(), VersionError> {
        let files = self
            .installed
            .map_or(Version::unknown(), |installed| installed.version);
        Version::current().check_files(files)
    }
}

/// Checks that this version may use the data directory. This blocks.
pub(crate) fn check_version(data_dir: &Path) -> Result<(), VersionError> {
    match files::sync::load(&path(data_dir)) {
        Ok(Some(stamp)) => VersionStamp::check(&stamp),
        // A file that cannot be loaded is reported, and checked again, when the node resumes.
        Ok(None) | Err(_) => Ok(()),
    }
}

pub(crate) async fn load_identity(
    data_dir: &Path,
    state: &StateFile,
    data_key: Option<DataKey>,
) -> Result<NodeIdentity, RequestError> {
    let has_lost_key = state.raft_id.is_some() && data_key.is_none();
    let loaded = files::with(&identity_dir(data_dir), move |dir| {
        store::load_locked(dir, data_key.as_ref())
    })
    .await;

    match loaded {
        Ok(Some(identity)) => Ok(identity),
        Ok(None) => Err(host_problem("the node's certificate is missing")),
        Err(error) if has_lost_key => {
            let summary = wording().lost_data_key(&"cannot load the node's certificate");
            Err(host_problem(wording().lost_data_key(&error)).summarised_as(summary, &error))
        }
        Err(error) => Err(cannot("load the node's certificate")(error)),
    }
}

fn path(data_dir: &Path) -> PathBuf {
    data_dir.join("node.json")
}

pub(crate) fn raft_dir(data_dir: &Path) -> PathBuf {
    data_dir.join("raft")
}

/// On a clone, contains the address of the original.
pub(crate) fn verdict_file(data_dir: &Path) -> PathBuf {
    data_dir.join("clone-of")
}

/// The highest revision of the store that the program may have seen.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
pub(crate) struct Shown {
    pub(crate) node: NodeId,
    pub(crate) revision: u64,
    /// Whether this was saved after the node had stopped, so that it cannot be out of date.
    pub(crate) is_final: bool,
    /// The epoch in which this process has last shown content that was not stale.
    #[serde(skip)]
    pub(crate) current_in: Option<Epoch>,
}

/// On a manager, contains a [`Shown`].
pub(crate) fn shown_revision_file(data_dir: &Path) -> PathBuf {
    data_dir.join("store-revision.json")
}

fn contest_file(data_dir: &Path) -> PathBuf {
    data_dir.join("contested")
}

pub(crate) fn identity_dir(data_dir: &Path) -> PathBuf {
    data_dir.join("certificates")
}

/// Returns false only if the state file is definitely missing. A read error proves nothing.
pub(crate) async fn may_have_membership(data_dir: &Path) -> bool {
    let stored = files::with(&path(data_dir), files::sync::read).await;
    !matches!(stored, Ok(None))
}

/// Ends the membership of a node that the managers have removed, and leaves a marker in its place.
pub(crate) async fn record_removal(data_dir: &Path) {
    // Renaming is atomic and needs no free space, so the host cannot end up looking like a new one.
    let renamed = files::with(data_dir, |data_dir| {
        files::sync::rename(&path(data_dir), &removal_marker(data_dir))
    });

    match renamed.await {
        Ok(()) => delete_membership(data_dir).await,
        // The next start resumes the membership, and hears of the removal again.
        Err(error) => tracing::warn!(%error, "cannot record the node's removal"),
    }
}

/// Whether the last membership ended with a removal. The answer means nothing while there is a state file.
pub(crate) async fn was_removed(data_dir: &Path) -> bool {
    let marker = files::with(&removal_marker(data_dir), files::sync::read).await;
    !matches!(marker, Ok(None))
}

pub(crate) async fn forget_removal(data_dir: &Path) -> Result<(), RequestError> {
    let marker = removal_marker(data_dir);
    files::remove(&marker).await.map_err(|error| {
        host_problem(format!("cannot delete {}", marker.display())).with_source(error)
    })
}

fn removal_marker(data_dir: &Path) -> PathBuf {
    data_dir.join("removed")
}

/// Deletes what an interrupted `init` or `join` has left.
///
/// # Errors
/// The node belongs to a swarm: only `leave` and the removal of the node may delete that state.
pub(crate) async fn delete_incomplete(data_dir: &Path) -> Result<(), RequestError> {
    if may_have_membership(data_dir).await {
        return Err(already_in_swarm());
    }

    delete_membership(data_dir).await;
    Ok(())
}

/// Deletes everything that belongs to a membership: state file, assignment, Raft log and certificate.
pub(crate) async fn delete_membership(data_dir: &Path) {
    // Delete the state file first, so that a crash halfway leaves a non-member rather than a broken member.
    files::with(data_dir, |data_dir| {
        files::sync::discard(&path(data_dir));
        files::sync::discard(&data_dir.join("assignment.json"));
        files::sync::discard(&data_dir.join("endpoints.json"));
        files::sync::discard(&data_dir.join("last-gateway.json"));
        files::sync::discard(&data_dir.join("declarations.json"));
        files::sync::discard(&verdict_file(data_dir));
        files::sync::discard(&raft_dir(data_dir));
        if let Err(error) = store::remove(&identity_dir(data_dir)) {
            tracing::warn!(%error, "cannot delete the node's certificate and key");
        }
        files::sync::discard(&contest_file(data_dir));
        Records::new(data_dir).remove_all();
        exposed::remove_all(data_dir);
    })
    .await;
}

/// Writes the node's certificate and private key, which is encrypted on managers of a locked swarm.
pub(crate) async fn save_identity(
    config: &NodeConfig,
    data_key: Option<DataKey>,
    identity: &Arc<NodeIdentity>,
) -> Result<(), store::StoreError> {
    let raft_dir = raft_dir(&config.data_dir);
    let identity = Arc::clone(identity);

    // Ask the disk whether this manager is locked, because its state may be stale without a quorum.
    files::with(&identity_dir(&config.data_dir), move |dir| match data_key {
        Some(key) if DataKey::is_locked(&raft_dir) => store::save_locked(dir, &identity, &key),
        Some(_) | None => store::save(dir, &identity),
    })
    .await
}
