//! Backup and restore. A backup holds enough state to bring the swarm back with one manager, on any machine.
//!
//! ```text
//!   one line of JSON: time, version, addresses, digest of the rest
//!   the snapshot of the Raft log: the state with all keys and secrets, and the members of the group
//! ```

use std::path::Path;

use aws_lc_rs::digest::{SHA256, digest};
use overlay_raft::{Snapshot, SoleMember, StateMachine as _};
use serde::{Deserialize, Serialize};
use swarm_state::{Command, NodeId, RequestError, State, Timestamp, object::Cluster};

use super::{
    Manager, ReplicatedState, autolock,
    certificates::issue_certificate,
    edited_file::candidate_originals,
    raft_group::{log_error, open_log},
};
use crate::{
    clock,
    errors::{cannot, internal, invalid_argument, plain_backup},
    security::{CertRole, NodeIdentity, NodeKey, store},
    state_file::{StateFile, VersionStamp, identity_dir},
};

/// How the receiver of a backup is going to store it.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum BackupStorage {
    Plain,
    #[cfg(feature = "unstable")]
    Encrypted,
}

/// A backup that has been checked.
pub(crate) struct Backup {
    pub(crate) header: BackupHeader,
    pub(crate) state: State,
    pub(crate) cluster: Cluster,
    snapshot: Snapshot,
}

/// The first line of a backup.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct BackupHeader {
    pub(crate) created_at: Timestamp,
    /// Whether a leader has confirmed that nothing is missing.
    pub(crate) is_complete: bool,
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
pub(crate) async fn create(
    manager: &Manager,
    data_dir: &Path,
    is_complete: bool,
    storage: BackupStorage,
) -> Result<Vec<u8>, RequestError> {
    let snapshot = manager
        .raft
        .snapshot()
        .await
        .map_err(|error| manager.request_error(&error))?
        .to_bytes();

    // The snapshot has everything that autolock protects, and the unlock key as well. Checking afterwards also
    // covers a swarm that was locked in the meantime.
    if storage == BackupStorage::Plain && autolock::unlock_key(manager).is_some() {
        return Err(plain_backup());
    }

    let header = BackupHeader {
        created_at: clock::now(),
        is_complete,
        membership: StateFile::load_existing(data_dir).await?,
        sha256: sha256(&snapshot),
    };

    let mut backup = serde_json::to_vec(&header).map_err(internal)?;
    backup.push(b'\n');
    backup.extend_from_slice(&snapshot);

    tracing::info!(
        bytes = backup.len(),
        is_complete,
        "exported a backup with all secrets and keys of the swarm"
    );
    Ok(backup)
}

/// Checks a backup before anything is changed.
pub(crate) fn parse(file: &[u8]) -> Result<Backup, RequestError> {
    let (header, snapshot) = find_intact(file)?;

    let snapshot = Snapshot::from_bytes(snapshot.into())
        .map_err(|error| invalid_argument(error.to_string()))?;
    let mut replayed = ReplicatedState::detached();
    replayed
        .restore(&snapshot.data)
        .map_err(|error| invalid_argument(error.to_string()))?;

    let state = replayed.state().clone();
    let cluster = state.cluster().cloned().ok_or_else(not_a_backup)?;
    Ok(Backup {
        header,
        state,
        cluster,
        snapshot,
    })
}

/// Returns the header, and the snapshot that has its digest.
fn find_intact(file: &[u8]) -> Result<(BackupHeader, Vec<u8>), RequestError> {
    for mut first_line in candidate_originals(file) {
        let end_of_line = first_line
            .iter()
            .position(|byte| *byte == b'\n')
            .ok_or_else(not_a_backup)?;
        let snapshot = first_line.split_off(end_of_line + 1);

        let header = parse_header(&first_line)?;
        if header.sha256 == sha256(&snapshot) {
            return Ok((header, snapshot));
        }
    }
    Err(invalid_argument(
        "the backup is damaged: its digest is wrong",
    ))
}

fn parse_header(line: &[u8]) -> Result<BackupHeader, RequestError> {
    // Check the version first, or the backup of a distant one would be reported as corrupt.
    let stamp: HeaderStamp = serde_json::from_slice(line).map_err(|_| not_a_backup())?;
    if let Err(error) = stamp.membership.check() {
        return Err(invalid_argument(format!(
            "cannot restore the backup: {error}"
        )));
    }

    serde_json::from_slice(line).map_err(|_| not_a_backup())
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
    identity: &NodeIdentity,
    sole_member: SoleMember,
    mut backup: Backup,
) -> Result<(), RequestError> {
    // Nobody would see it if the log's first command were rejected, for example by a full ingress network.
    let first = Command::from_json(&sole_member.command).map_err(internal)?;
    backup
        .state
        .apply(backup.snapshot.index.saturating_add(1), &first)?;

    store::save(&identity_dir(data_dir), identity)
        .map_err(cannot("save the node's certificate"))?;

    let (_, mut log) = open_log(data_dir, None).map_err(log_error)?;
    sole_member
        .restore(backup.snapshot, &mut log, ReplicatedState::detached())
        .map_err(cannot("write the Raft log"))
}

pub(crate) fn create_identity(
    cluster: &Cluster,
    node: NodeId,
    generation: u64,
) -> Result<NodeIdentity, Box<dyn std::error::Error>> {
    let key = NodeKey::generate()?;
    let issued = issue_certificate(cluster, node, CertRole::Manager, generation, &key.csr()?)?;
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

        let error = parse(format!("{header}\nsnapshot").as_bytes())
            .map(drop)
            .unwrap_err();
        assert!(
            error.message.contains("99.1.0, which is too new"),
            "{error}"
        );
    }
}
