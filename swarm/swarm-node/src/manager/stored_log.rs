//! Dumps a stopped manager's Raft log as JSON.

use std::path::{Path, PathBuf};

use overlay_raft::{
    Entry, LogStore as _, MemberChange, Members, Payload, RestoreError, Snapshot, StoreError,
};
use serde_json::{Value, json};
use swarm_diagnosis::wording::wording;
use swarm_state::VersionError;

use super::{MemberContext, state_machine::snapshot_to_json};
use crate::{
    security::{DataKey, DataKeyError, UnlockKey, UnlockKeyError},
    state_file::{check_version, raft_dir},
};

/// Why the log cannot be read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReadLogError {
    /// There is no log: the node has never been a manager.
    #[error("{} contains no Raft log; only managers have one", .data_dir.display())]
    NoLog {
        /// The data directory.
        data_dir: PathBuf,
    },
    /// The data directory belongs to a version that is too old or too new.
    #[error(transparent)]
    Version(#[from] VersionError),
    /// The log is encrypted with the unlock key of the swarm.
    #[error("{}", wording().locked_log())]
    Locked,
    /// The unlock key is malformed.
    #[error(transparent)]
    UnlockKey(#[from] UnlockKeyError),
    /// The data key is missing, corrupt, or encrypted with a different unlock key.
    #[error("{reason}")]
    Key {
        /// The error.
        reason: String,
    },
    /// The log is corrupt or in use by a daemon.
    #[error(transparent)]
    Log(#[from] StoreError),
    /// The snapshot is corrupt.
    #[error("snapshot: {0}")]
    Snapshot(#[from] RestoreError),
}

/// Reads the Raft log from a stopped manager's data directory. The snapshot, if any, comes first, followed by
/// the commands and membership changes. The output includes all secrets.
///
/// # Errors
/// See [`ReadLogError`].
pub fn read_log(data_dir: &Path, unlock_key: Option<&str>) -> Result<Vec<Value>, ReadLogError> {
    check_version(data_dir)?;

    let dir = raft_dir(data_dir);
    let unlock_key: Option<UnlockKey> = unlock_key.map(str::parse).transpose()?;
    let data_key = match DataKey::load(&dir, unlock_key.as_ref()) {
        Ok(key) => key,
        Err(DataKeyError::Locked) => return Err(ReadLogError::Locked),
        Err(error) => {
            let reason = error.to_string();
            return Err(ReadLogError::Key { reason });
        }
    };

    let stored = match data_key {
        Some(key) => key.open_log(&dir)?.load()?,
        None => None,
    };
    let Some(state) = stored else {
        let data_dir = data_dir.to_owned();
        return Err(ReadLogError::NoLog { data_dir });
    };

    let mut records = Vec::new();
    if let Some(snapshot) = state.snapshot {
        records.push(snapshot_record(&snapshot)?);
    }
    records.extend(state.entries.iter().map(entry_record));
    Ok(records)
}

fn snapshot_record(snapshot: &Snapshot) -> Result<Value, RestoreError> {
    Ok(json!({
        "index": snapshot.index,
        "term": snapshot.term,
        "members": members(&snapshot.membership),
        "state": snapshot_to_json(&snapshot.data)?,
    }))
}

fn members(membership: &Members) -> Value {
    membership
        .members
        .iter()
        .map(|(id, context)| (id.to_string(), json!(MemberContext::from_bytes(context))))
        .collect()
}

fn entry_record(entry: &Entry) -> Value {
    let mut record = json!({ "index": entry.index, "term": entry.term });
    let (name, content) = match &entry.payload {
        Payload::Empty => return record,
        Payload::Command(command) | Payload::Forwarded { command, .. } => {
            let command: Option<Value> = serde_json::from_slice(command).ok();
            ("command", json!(command))
        }
        Payload::Change(MemberChange::Add { id, context }) => (
            "add_member",
            json!({ "id": id.get(), "context": MemberContext::from_bytes(context) }),
        ),
        Payload::Change(MemberChange::Remove { id }) => {
            ("remove_member", json!({ "id": id.get() }))
        }
        Payload::Promotion(id) => ("promote_member", json!({ "id": id.get() })),
    };

    if let Some(fields) = record.as_object_mut() {
        fields.insert(name.to_owned(), content);
    }
    record
}
