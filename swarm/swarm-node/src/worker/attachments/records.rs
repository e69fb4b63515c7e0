//! One file for each attachment, from which the next daemon adopts it.
//!
//! The files are not synced: after a power cut, the devices that they describe are gone.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};
use swarm_state::TaskId;

use super::device::DeviceIdentity;
use crate::{AttachmentStatus, durable_file};

/// The directory with the files.
#[derive(Clone, Debug)]
pub(crate) struct Records(PathBuf);

#[derive(Debug, Deserialize, Serialize)]
pub(super) struct Record {
    pub(super) status: AttachmentStatus,
    pub(super) device: DeviceIdentity,
}

impl Records {
    pub(crate) fn new(data_dir: &Path) -> Self {
        Self(data_dir.join("attachments"))
    }

    /// Forgets an attachment while no worker runs. The next one removes its interface.
    pub(crate) fn remove_of(&self, owner: &str, network: &str) {
        for record in self.load() {
            if record.status.is_of(owner, network) {
                self.remove(record.status.id);
            }
        }
    }

    pub(crate) fn remove_all(&self) {
        let _ = fs::remove_dir_all(&self.0);
    }

    /// Reads all records, and deletes the files that a crash has left incomplete.
    pub(super) fn load(&self) -> Vec<Record> {
        let mut records = Vec::new();
        for file in fs::read_dir(&self.0).into_iter().flatten().flatten() {
            let path = file.path();
            let Ok(bytes) = fs::read(&path) else {
                continue;
            };

            match serde_json::from_slice::<Record>(&bytes) {
                Ok(record) if path == self.file(record.status.id) => records.push(record),
                Ok(_) | Err(_) => drop(fs::remove_file(path)),
            }
        }
        records
    }

    pub(super) fn save(&self, record: &Record) -> io::Result<()> {
        let file = self.file(record.status.id);
        let draft = file.with_extension("draft");

        fs::create_dir_all(&self.0)?;
        fs::write(&draft, serde_json::to_vec(record)?)?;
        fs::rename(&draft, file)
    }

    pub(super) fn remove(&self, id: TaskId) {
        if let Err(error) = durable_file::remove(&self.file(id)) {
            tracing::warn!(attachment = %id, %error, "cannot delete the record of an attachment");
        }
    }

    fn file(&self, id: TaskId) -> PathBuf {
        self.0.join(format!("{id}.json"))
    }
}
