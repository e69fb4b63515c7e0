//! Backups, and the calls that continue a cluster whose managers are lost.

use std::time::SystemTime;

use super::{Cluster, Error};
use crate::{clock, manager::backup, model::Id, node::RestoreMode};

/// Options for [`Cluster::restore`] and [`Cluster::force_new_cluster`].
///
/// ```
/// let options = swarm_node::RecoveryOptions::default().replace();
/// ```
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct RecoveryOptions {
    /// Whether to go ahead even if other managers work or have a newer state.
    pub replace: bool,
}

impl RecoveryOptions {
    /// Skips the check for managers that are alive. Nodes that have a leader still come over only by
    /// [`join`](crate::Node::join). Set this only at an operator's request.
    #[must_use]
    pub const fn replace(mut self) -> Self {
        self.replace = true;
        self
    }
}

/// What a backup contains.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct BackupSummary {
    /// The cluster.
    pub cluster: Id,
    /// When it was made, by that manager's clock.
    pub created_at: SystemTime,
    /// False if it was made without a leader, so that it may lack changes which had been acknowledged.
    pub is_complete: bool,
    /// The number of nodes.
    pub nodes: usize,
    /// The number of networks, including the ingress network.
    pub networks: usize,
    /// The number of services.
    pub services: usize,
    /// The number of keys in the store.
    pub keys: usize,
}

impl BackupSummary {
    /// Reads a whole backup as [`Cluster::restore`] would. This needs no node, and does no I/O.
    ///
    /// # Errors
    /// `InvalidArgument` if the backup is damaged or from an incompatible version.
    pub fn check(backup: &[u8]) -> Result<Self, Error> {
        let backup = backup::parse(backup).map_err(Error::from_request)?;
        Ok(Self {
            cluster: Id(backup.cluster.id.into()),
            created_at: clock::system_time(backup.header.created_at),
            is_complete: backup.header.is_complete,
            nodes: backup.state.nodes().len(),
            networks: backup.state.networks().len(),
            services: backup.state.services().len(),
            keys: backup.state.store().list("").count(),
        })
    }
}

/// Recovery.
impl Cluster {
    /// Returns everything that was committed before the call, including the store. **The backup is not
    /// encrypted**, and contains the keys that control the cluster.
    ///
    /// Without a leader it contains what this manager has, and [says so](BackupSummary::is_complete).
    ///
    /// - **Repeating** and **cancelling:** safe, because it changes nothing.
    /// - **Needs:** a manager, but no leader.
    ///
    /// # Errors
    /// `Host` if the data directory cannot be read; `FailedPrecondition` if the managers are locked with an unlock
    /// key, which only the daemon and the `unstable` feature can do.
    pub async fn backup(&self) -> Result<Vec<u8>, Error> {
        let raw = &self.node.raw;
        raw.require_manager_role()
            .await
            .map_err(Error::from_request)?;
        raw.call("backup", raw.backup())
            .await
            .map_err(Error::from_request)
    }

    /// Brings a cluster back from a [`backup`](Self::backup) after all its managers are lost. Call it on any
    /// host, instead of [`Node::init`](crate::Node::init).
    ///
    /// This node becomes the only manager. It takes the id of the manager whose address it has, or else a new one.
    /// The other nodes follow with their attachments, either by themselves or after one
    /// [`join`](crate::Node::join). Everything else since the backup is undone, including removals and the
    /// rotations of tickets, keys and the certificate authority, so repeat those. A node that uses a newer network
    /// or service reports `CannotReturn` until you declare that again. Managers that are alive keep their state and
    /// their workers.
    ///
    /// - **Repeating:** fails.
    /// - **Cancelling:** runs to completion, ahead of any later `init`, `join` or `leave`.
    /// - **Needs:** nothing.
    ///
    /// # Errors
    /// `FailedPrecondition` if one of the cluster's managers answers; `InOtherCluster` if the node is in any
    /// cluster; `Removed`; `InvalidArgument` if the backup is damaged or from an incompatible version, or the
    /// builder's addresses do not fit this host.
    pub async fn restore(&self, backup: Vec<u8>, options: RecoveryOptions) -> Result<(), Error> {
        let mode = if options.replace {
            RestoreMode::Replace
        } else {
            RestoreMode::Recover
        };
        self.restore_as(backup, mode).await
    }

    /// Like [`restore`](Self::restore), but creates a separate cluster with the backup's content. That has
    /// its own id and CA, runs no tasks, and sends nothing to the original's nodes, which it lists as down.
    ///
    /// - **Repeating:** fails, until the node has left that cluster.
    /// - **Cancelling:** runs to completion, ahead of any later `init`, `join` or `leave`.
    /// - **Needs:** nothing.
    ///
    /// # Errors
    /// As [`restore`](Self::restore), except that the original may be running.
    pub async fn rehearse(&self, backup: Vec<u8>) -> Result<(), Error> {
        self.restore_as(backup, RestoreMode::Rehearse).await
    }

    /// Makes this manager the only one, after a majority of the managers has been lost for good. Workloads keep
    /// running, and changes that had not reached this manager are lost, even acknowledged ones.
    ///
    /// Leave the decision to an operator, because a network partition looks just like lost managers. Those
    /// that have a quorum or a newer state keep it, and both sides report the conflict. The others become
    /// workers if they return.
    ///
    /// - **Repeating:** safe while this is the only manager.
    /// - **Cancelling:** runs to completion, ahead of any later `init`, `join` or `leave`.
    /// - **Needs:** a manager, even one that has failed to start, but no leader.
    ///
    /// # Errors
    /// `FailedPrecondition` if another manager has a leader or a newer state; `Host` if this manager's log is
    /// damaged, in which case [`restore`](Self::restore) a backup.
    pub async fn force_new_cluster(&self, options: RecoveryOptions) -> Result<(), Error> {
        let raw = &self.node.raw;
        let mut request = self.node.addresses.to_init_request();
        request.replace = options.replace;

        let forced = raw.call("force_new_cluster", raw.recover_quorum(request));
        forced.await.map(drop).map_err(Error::from_request)
    }

    async fn restore_as(&self, backup: Vec<u8>, mode: RestoreMode) -> Result<(), Error> {
        let raw = &self.node.raw;
        let addresses = self.node.addresses;
        let restored = raw.restore_unless_removed(
            backup,
            addresses.to_init_request(),
            addresses.manager_port,
            mode,
        );
        raw.call("restore", restored)
            .await
            .map(drop)
            .map_err(Error::from_entry)
    }
}
