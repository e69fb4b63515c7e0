//! Backup and restore. A backup holds enough state to bring the swarm back with one manager, on any machine.
//!
//! ```text
//!   one line of JSON: time, node, version, addresses, digest of the rest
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
use swarm_state::{NodeId, RequestError, Timestamp, object::Cluster};

use super::{Manager, ReplicatedState, raft_group::open_log, server::issue_certificate};
use crate::{
    clock,
    errors::{host_error, internal, invalid_argument},
    security::{CertRole, NodeIdentity, NodeKey, store},
    state_file::{StateFile, VersionStamp, identity_dir},
};

/// The first line of a backup.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct BackupHeader {
    created_at: Timestamp,
    pub(crate) node: NodeId,
    /// The contents of the node's `node.json`.
    pub(crate) membership: StateFile,
    /// The snapshot's digest, in hex.
    sha256: String,
}

/// The part of a [`BackupHeader`] that tells which version wrote it.
#[derive(Deserialize)]
struct HeaderStamp {
    membership: VersionStamp,
}

/// Returns a backup of everything that this manager has applied.
pub(crate) async fn create(manager: &Manager, data_dir: &Path) -> Result<Vec<u8>, RequestError> {
    let snapshot = manager
        .raft
        .snapshot()
        .await
        .map_err(|error| manager.request_error(&error))?
        .to_bytes();
    let header = BackupHeader {
        created_at: clock::now(),
        node: manager.node,
        membership: StateFile::load_existing(data_dir).await?,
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

/// Checks a backup before anything is changed.
pub(crate) fn parse(backup: &[u8]) -> Result<(BackupHeader, Snapshot), RequestError> {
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

    let header: BackupHeader = serde_json::from_slice(first_line).map_err(|_| not_a_backup())?;

    if header.sha256 != sha256(snapshot) {
        return Err(invalid_argument(
            "the backup is damaged: its digest is wrong",
        ));
    }

    let snapshot = Snapshot::from_bytes(snapshot.to_vec().into())
        .map_err(|error| invalid_argument(error.to_string()))?;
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
pub(crate) fn store_log(
    data_dir: &Path,
    node: NodeId,
    sole_member: SoleMember,
    snapshot: Snapshot,
) -> Result<(), RequestError> {
    // Load the snapshot to get at the CA key, which signs the new certificate.
    let mut replayed = ReplicatedState::detached();
    replayed
        .restore(&snapshot.data)
        .map_err(|error| invalid_argument(error.to_string()))?;
    let cluster = replayed
        .state()
        .cluster()
        .ok_or_else(|| invalid_argument("the backup contains no cluster"))?;
    let identity = create_identity(cluster, node).map_err(internal)?;
    store::save(&identity_dir(data_dir), &identity).map_err(host_error)?;

    let (_, mut log) = open_log(data_dir, None).map_err(host_error)?;
    sole_member
        .restore(snapshot, &mut log, ReplicatedState::detached())
        .map_err(host_error)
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
    hex::encode(digest(&SHA256, bytes))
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
        let header = serde_json::json!({"membership": {"installed": installed}});

        let error = parse(format!("{header}\nsnapshot").as_bytes()).unwrap_err();
        assert!(
            error.message.contains("99.1.0, which is too new"),
            "{error}"
        );
    }
}
