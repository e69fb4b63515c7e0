//! Backup and restore. A backup holds enough state to bring the swarm back with one manager, on any machine.
//!
//! ```text
//!   one line of JSON: format, time, node, addresses, digest of the rest
//!   the snapshot of the Raft log: the state with all keys and secrets, and the members of the group
//! ```
//!
//! The restored manager takes the id of the one that made the backup, so it keeps its labels and tasks. It is
//! issued a new certificate, since the old one may have expired. The other managers become workers, as with
//! `--force-new-cluster`.

use std::path::Path;

use overlay_raft::{Snapshot, SoleMember, StateMachine as _};
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use swarm_io::files;
use swarm_state::{NodeId, RequestError, Timestamp, object::Cluster};

use super::{
    force_new_cluster::{in_next_epoch, sole_member, with_addresses},
    raft_group::open_log,
};
use crate::{
    clock,
    config::InitRequest,
    manager::{ReplicatedState, issue_certificate},
    node::{
        Membership, RawNode, advertise,
        errors::{internal, invalid_argument},
        state_file::{StateFile, VersionStamp, delete_incomplete, delete_membership, identity_dir},
    },
    security::{CertRole, NodeIdentity, NodeKey, store},
    untrusted_text::check_hostname,
};

/// The first line of a backup.
#[derive(Debug, Deserialize, Serialize)]
struct Header {
    format: u32,
    created_at: Timestamp,
    node: NodeId,
    /// The contents of the node's `node.json`.
    membership: StateFile,
    /// The snapshot's digest, in hex.
    sha256: String,
}

/// The part of a [`Header`] that tells which version wrote it.
#[derive(Deserialize)]
struct HeaderStamp {
    membership: VersionStamp,
}

const FORMAT: u32 = 1;

impl RawNode {
    /// Creates a backup for [`restore`](Self::restore). It contains everything committed before the call,
    /// including all secrets and the CA's private key.
    ///
    /// # Errors
    /// This node is not a manager, or the managers have no quorum.
    pub async fn backup(&self) -> Result<Vec<u8>, RequestError> {
        self.read_barrier().await?;
        let manager = self.manager()?;

        let snapshot = manager.raft.snapshot().await.map_err(internal)?.to_bytes();
        let header = Header {
            format: FORMAT,
            created_at: clock::now(),
            node: manager.node,
            membership: StateFile::load_existing(&self.inner.config.data_dir).await?,
            sha256: sha256(&snapshot),
        };

        let mut backup = serde_json::to_vec(&header).map_err(internal)?;
        backup.push(b'\n');
        backup.extend_from_slice(&snapshot);

        tracing::info!(
            bytes = backup.len(),
            "exported a backup with all secrets and keys of the swarm"
        );
        Ok(backup)
    }

    /// Restores a swarm from a backup, with this node as its only manager.
    ///
    /// `advertise_addr` is a local address or interface. If it is empty, the node uses the address in the
    /// backup, falling back to the host's only address.
    ///
    /// # Errors
    /// This node is already in a swarm, the backup is corrupt, or the address is not on this host.
    pub async fn restore(
        &self,
        backup: Vec<u8>,
        advertise_addr: String,
    ) -> Result<NodeId, RequestError> {
        self.transition(async move |node| node.restore_now(&backup, advertise_addr).await)
            .await
    }

    async fn restore_now(
        &self,
        backup: &[u8],
        advertise_addr: String,
    ) -> Result<NodeId, RequestError> {
        self.membership().check_not_in_swarm()?;
        check_hostname(&self.inner.config.hostname)?;

        let (header, snapshot) = parse(backup)?;

        let config = &self.inner.config;
        let on_this_host = if advertise_addr.is_empty() {
            advertise::on_this_host(&header.membership).await?
        } else {
            let request = InitRequest {
                advertise_addr,
                ..InitRequest::default()
            };
            with_addresses(config, header.membership, &request).await?
        };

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
            store_log(dir, node, sole_member, snapshot)
        })
        .await?;

        // Save the state file last, because it is what makes the node a member.
        state.save(data_dir).await?;

        self.resume().await;
        self.lead_alone().await
    }
}

/// Checks a backup before anything is changed.
fn parse(backup: &[u8]) -> Result<(Header, Snapshot), RequestError> {
    let end_of_line = backup
        .iter()
        .position(|byte| *byte == b'\n')
        .ok_or_else(not_a_backup)?;
    let (first_line, snapshot) = backup.split_at(end_of_line + 1);

    // Check the version first, or the backup of a distant one would be reported as corrupt.
    let stamp: HeaderStamp = serde_json::from_slice(first_line).map_err(|_| not_a_backup())?;
    if let Err(error) = stamp.membership.check() {
        return Err(invalid_argument(format!(
            "cannot restore the backup: {error}"
        )));
    }

    let header: Header = serde_json::from_slice(first_line).map_err(|_| not_a_backup())?;

    if header.format != FORMAT {
        let format = header.format;
        return Err(invalid_argument(format!(
            "the backup has format {format}, but this version requires format {FORMAT}"
        )));
    }
    if header.sha256 != sha256(snapshot) {
        return Err(invalid_argument(
            "the backup is damaged: its digest is wrong",
        ));
    }

    let snapshot = Snapshot::from_bytes(snapshot.to_vec().into()).map_err(internal)?;
    Ok((header, snapshot))
}

/// Parses the input as a backup and as the Raft snapshot inside one. The fuzzer could not get past
/// the digest otherwise.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz(input: &[u8]) {
    let _ = parse(input);
    if let Ok(snapshot) = Snapshot::from_bytes(input.to_vec().into()) {
        let _ = ReplicatedState::detached().restore(&snapshot.data);
    }
}

fn not_a_backup() -> RequestError {
    invalid_argument("this is not a backup of a swarm")
}

/// Writes the certificate and the Raft log of the restored manager. This blocks.
fn store_log(
    data_dir: &Path,
    node: NodeId,
    sole_member: SoleMember,
    snapshot: Snapshot,
) -> Result<(), RequestError> {
    // Load the snapshot to get at the CA key, which signs the new certificate.
    let mut replayed = ReplicatedState::detached();
    replayed.restore(&snapshot.data).map_err(internal)?;
    let cluster = replayed
        .state()
        .cluster()
        .ok_or_else(|| internal("the backup contains no cluster"))?;
    let identity = create_identity(cluster, node).map_err(internal)?;
    store::save(&identity_dir(data_dir), &identity).map_err(internal)?;

    let (_, mut log) = open_log(data_dir, None).map_err(internal)?;
    sole_member
        .restore(snapshot, &mut log, ReplicatedState::detached())
        .map_err(internal)
}

fn create_identity(
    cluster: &Cluster,
    node: NodeId,
) -> Result<NodeIdentity, Box<dyn std::error::Error>> {
    let key = NodeKey::generate()?;
    let issued = issue_certificate(cluster, node, CertRole::Manager, &key.csr()?)?;
    let identity = NodeIdentity::new(issued.ca_pem, issued.cert_pem, key.pem())?;
    Ok(identity)
}

fn sha256(bytes: &[u8]) -> String {
    digest(&SHA256, bytes)
        .as_ref()
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_in_the_format_of_a_later_version_is_rejected_for_its_version() {
        let installed = serde_json::json!({
            "version": {"release": [99, 1, 0], "oldest": [99, 0, 0]},
            "since": "2030-01-01T00:00:00Z",
        });
        let header = serde_json::json!({"format": 2, "membership": {"installed": installed}});

        let error = parse(format!("{header}\nsnapshot").as_bytes()).unwrap_err();
        assert!(
            error.message.contains("99.1.0, which is too new"),
            "{error}"
        );
    }
}
