//! Enters a swarm by restoring its backup.

use overlay_raft::Snapshot;
use swarm_io::files;
use swarm_state::{NodeId, RequestError};

use super::{Membership, RawNode, advertise, force_new_cluster::with_addresses};
use crate::{
    config::InitRequest,
    errors::invalid_argument,
    manager::{
        backup,
        sole_member::{in_next_epoch, sole_member},
    },
    state_file::{StateFile, delete_incomplete, delete_membership},
    untrusted_text::check_hostname,
};

impl RawNode {
    /// Creates a backup for [`restore`](Self::restore). It contains everything committed before the call,
    /// including all secrets and the CA's private key.
    ///
    /// # Errors
    /// This node is not a manager, or the managers have no quorum.
    pub async fn backup(&self) -> Result<Vec<u8>, RequestError> {
        self.read_barrier().await?;
        let manager = self.manager()?;
        backup::create(&manager, &self.inner.config.data_dir).await
    }

    /// Restores a swarm from a backup, with this node as its only manager.
    ///
    /// `advertise_addr` is a local address or interface. If it is empty, the node uses the address in the
    /// backup, falling back to the host's only address.
    ///
    /// # Errors
    /// This node is already in a swarm, the backup is corrupt, or the address is not on this host.
    #[cfg(feature = "unstable")]
    pub async fn restore(
        &self,
        backup: Vec<u8>,
        advertise_addr: String,
    ) -> Result<NodeId, RequestError> {
        let addresses = InitRequest {
            advertise_addr,
            ..InitRequest::default()
        };
        self.transition(async move |node| node.restore_now(&backup, &addresses, None).await)
            .await
    }

    /// Like [`restore`](Self::restore), but with all address options, and not on a node that was removed.
    pub(crate) async fn restore_unless_removed(
        &self,
        backup: Vec<u8>,
        addresses: InitRequest,
        manager_port: Option<u16>,
    ) -> Result<NodeId, RequestError> {
        self.enter_swarm(async move |node| {
            node.membership().check_not_removed()?;
            node.restore_now(&backup, &addresses, manager_port).await
        })
        .await
    }

    async fn restore_now(
        &self,
        backup: &[u8],
        addresses: &InitRequest,
        manager_port: Option<u16>,
    ) -> Result<NodeId, RequestError> {
        self.membership().check_not_in_swarm()?;
        check_hostname(&self.inner.config.hostname)?;

        let (header, snapshot) = backup::parse(backup)?;

        let config = &self.inner.config;
        let stored = if addresses.advertise_addr.is_empty() {
            advertise::on_this_host(&header.membership).await?
        } else {
            header.membership
        };
        let on_this_host = with_addresses(config, stored, addresses).await?;

        let port = on_this_host.manager_addr().port();
        if manager_port.is_some_and(|wanted| wanted != port) {
            return Err(invalid_argument(format!(
                "the backup has the manager port {port}; to change it, also set the address to advertise"
            )));
        }

        delete_incomplete(&config.data_dir).await?;
        let state = in_next_epoch(config, on_this_host).await?;
        let restored = self.start_restored(header.node, &state, snapshot).await;

        // Roll back, so that a failed restore leaves the node outside any swarm.
        if restored.is_err() {
            if let Some(active) = self.active() {
                active.remove().await;
            }
            delete_membership(&config.data_dir).await;
            self.set_membership(Membership::Inactive);
        }
        restored
    }

    async fn start_restored(
        &self,
        node: NodeId,
        state: &StateFile,
        snapshot: Snapshot,
    ) -> Result<NodeId, RequestError> {
        let data_dir = &self.inner.config.data_dir;
        let sole_member = sole_member(node, state)?;
        files::with(data_dir, move |dir| {
            backup::store_log(dir, node, sole_member, snapshot)
        })
        .await?;

        // Save the state file last, because it is what makes the node a member.
        state.save(data_dir).await?;

        self.resume().await;
        self.lead_alone().await
    }
}
