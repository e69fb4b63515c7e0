//! Enters a swarm by restoring its backup.

use ipnet::IpNet;
use swarm_io::{blocking, files};
use swarm_state::{NodeId, RequestError, State, epochs::Takeover};

use super::{
    Membership, RawNode, Subject, Transition,
    active::READY_TIMEOUT,
    advertise,
    force_new_cluster::with_addresses,
    host_check::check_host,
    recovery_check::{LiveManagers, RecoverySource, check_closed},
};
use crate::{
    clock,
    config::InitRequest,
    errors::{internal, invalid_argument},
    manager::{
        backup::{self, Backup, BackupStorage},
        bootstrap,
        sole_member::{begin_epoch, sole_member},
    },
    security::NodeIdentity,
    state_file::{StateFile, delete_incomplete, delete_membership},
};

/// What a restore means for the cluster that the backup comes from.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum RestoreMode {
    /// Continues it, provided that its managers are lost.
    Recover,
    /// Continues it even if it works. Nodes that have a leader then need a `join`.
    Replace,
    /// Nothing: the result is a separate cluster with the same content, and runs no tasks.
    Rehearse,
}

impl RawNode {
    /// Creates a backup for [`restore`](Self::restore), including all secrets and the CA's private key.
    /// Without a leader, it contains what this manager has applied.
    ///
    /// # Errors
    /// This node is not a manager, or the swarm has autolock.
    pub async fn backup(&self) -> Result<Vec<u8>, RequestError> {
        self.backup_for(BackupStorage::Plain).await
    }

    /// Like [`backup`](Self::backup), but also for a swarm with autolock. The caller must encrypt the result
    /// before it stores it.
    ///
    /// # Errors
    /// This node is not a manager.
    #[cfg(feature = "unstable")]
    pub async fn backup_for_encryption(&self) -> Result<Vec<u8>, RequestError> {
        self.require_manager_role().await?;
        self.call("backup", self.backup_for(BackupStorage::Encrypted))
            .await
    }

    async fn backup_for(&self, storage: BackupStorage) -> Result<Vec<u8>, RequestError> {
        let barrier = self.read_barrier().await;
        let manager = self.manager()?;

        // A manager that is still joining has nothing worth saving.
        if !manager.has_vote() {
            barrier.clone()?;
        }
        manager.replay_log().await;
        backup::create(
            &manager,
            &self.inner.config.data_dir,
            barrier.is_ok(),
            storage,
        )
        .await
    }

    /// Restores a swarm from a backup, with this node as its only manager.
    ///
    /// `advertise_addr` is a local address or interface. If it is empty, the node uses the address in the
    /// backup, falling back to the host's only address.
    ///
    /// # Errors
    /// This node is already in a swarm, the backup is corrupt, the address is not on this host, or one of
    /// the swarm's managers is alive.
    #[cfg(feature = "unstable")]
    pub async fn restore(
        &self,
        backup: Vec<u8>,
        advertise_addr: String,
        mode: RestoreMode,
    ) -> Result<NodeId, RequestError> {
        let addresses = InitRequest {
            advertise_addr,
            ..InitRequest::default()
        };
        self.in_turn(Subject::Membership, async move |node| {
            let transition = node.begin_transition().await?;
            node.restore_now(&transition, backup, &addresses, None, mode)
                .await
        })
        .await
    }

    /// Like [`restore`](Self::restore), but with all address options, and not on a node that was removed.
    pub(crate) async fn restore_unless_removed(
        &self,
        backup: Vec<u8>,
        addresses: InitRequest,
        manager_port: Option<u16>,
        mode: RestoreMode,
    ) -> Result<NodeId, RequestError> {
        self.in_turn(Subject::Entry, async move |node| {
            let transition = node.begin_transition().await?;
            node.membership().check_not_removed()?;
            node.restore_now(&transition, backup, &addresses, manager_port, mode)
                .await
        })
        .await
    }

    async fn restore_now(
        &self,
        transition: &Transition,
        backup: Vec<u8>,
        addresses: &InitRequest,
        manager_port: Option<u16>,
        mode: RestoreMode,
    ) -> Result<NodeId, RequestError> {
        self.membership().check_not_in_swarm()?;
        check_host(&self.inner.config).await?;

        let backup = blocking(move || backup::parse(&backup)).await?;

        let config = &self.inner.config;
        let stored = if addresses.advertise_addr.is_empty() {
            advertise::on_this_host(&backup.header.membership).await?
        } else {
            backup.header.membership.clone()
        };
        let mut state = with_addresses(config, stored, addresses).await?;
        state.swarm_networks.extend(networks_of(&backup.state));

        let port = state.manager_addr().port();
        if manager_port.is_some_and(|wanted| wanted != port) {
            return Err(invalid_argument(format!(
                "the backup has the manager port {port}; to change it, also set the address to advertise"
            )));
        }

        // If another node already runs on this host, the restored one would take over its networks. We can tell
        // by the gossip port, which that node has bound.
        advertise::check_gossip_port(&state.addresses, config.gossip_port).await?;

        delete_incomplete(&config.data_dir).await?;
        let restored = self.start_restored(transition, backup, state, mode).await;

        // Roll back, so that a failed restore leaves the node outside any swarm.
        if restored.is_err() {
            if let Some(active) = self.active() {
                active.remove().await;
            }
            self.stop_standby().await;
            delete_membership(&config.data_dir).await;
            transition.set_membership(Membership::Inactive);
        }
        self.wait_for_data_plane(READY_TIMEOUT).await?;
        restored
    }

    async fn start_restored(
        &self,
        transition: &Transition,
        backup: Backup,
        mut state: StateFile,
        mode: RestoreMode,
    ) -> Result<NodeId, RequestError> {
        let (stand_in, predecessor) = if mode == RestoreMode::Rehearse {
            (Some(bootstrap::stand_in(&backup.cluster)?), None)
        } else {
            (None, predecessor(&backup.state, &state))
        };
        let cluster = stand_in.as_ref().unwrap_or(&backup.cluster);
        let node = predecessor.unwrap_or_else(|| NodeId::from_random(clock::random()));
        let generation = backup
            .state
            .node(node)
            .map_or(0, |node| node.renewal.generation_after_loss(clock::now()));
        let identity = backup::create_identity(cluster, node, generation).map_err(internal)?;

        if mode == RestoreMode::Recover {
            self.check_managers_are_lost(&backup.state, &state, identity.clone())
                .await?;
        }
        begin_epoch(&mut state, Takeover::Restored);

        let data_dir = &self.inner.config.data_dir;
        let sole_member = sole_member(node, &state, stand_in)?;
        files::with(data_dir, move |dir| {
            backup::store_log(dir, &identity, sole_member, backup)
        })
        .await?;

        // Save the state file last, because it is what makes the node a member.
        state.save(data_dir).await?;

        self.resume(transition).await;
        self.lead_alone().await
    }

    async fn check_managers_are_lost(
        &self,
        backup: &State,
        state: &StateFile,
        identity: NodeIdentity,
    ) -> Result<(), RequestError> {
        let nodes = || backup.nodes().values();
        let managers: Vec<_> = nodes()
            .filter_map(|node| Some(node.manager.as_ref()?.addr))
            .collect();
        let hosts = nodes().filter_map(|node| node.status.addr).collect();

        let (live, are_closed) = tokio::join!(
            LiveManagers::find(self.config(), state, identity, managers.clone(), hosts),
            check_closed(&managers)
        );
        live?.check_nothing_is_lost(&state.epoch, RecoverySource::Backup)?;
        are_closed
    }
}

/// The subnets of the backup's networks and the addresses of its nodes, which the gateway bridge must avoid.
fn networks_of(backup: &State) -> Vec<IpNet> {
    let mut networks = Vec::new();
    for network in backup.networks().values() {
        networks.extend(network.subnets.iter().map(|subnet| subnet.net));
    }
    for node in backup.nodes().values() {
        let addresses = [node.host_address(), node.data_path_addr];
        networks.extend(addresses.into_iter().flatten().map(IpNet::from));
    }
    networks
}

/// Returns the manager in the backup whose address this host has, and whose id it can therefore take over. Any
/// other manager may still be running, and two hosts must not share an id.
fn predecessor(backup: &State, state: &StateFile) -> Option<NodeId> {
    backup
        .nodes()
        .values()
        .find(|node| {
            node.manager
                .as_ref()
                .is_some_and(|manager| manager.addr == state.manager_addr())
        })
        .map(|node| node.id)
}
