//! Stores a record for each attachment, so that the next daemon can adopt it.
//!
//! The record is the only link between an attachment and its namespace or TAP device, and the data plane
//! deletes interfaces that it isn't told about. A corrupt record would therefore cost a workload its network,
//! so each has a backup. If neither copy loads, the worker refuses to start.
//!
//! Records are not fsynced, because the devices they describe don't survive a power failure either.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use overlay_dataplane::{LinkName, host};
use serde::{Deserialize, Serialize};
use swarm_io::files::{self, LoadError};
use swarm_state::{
    Assignment, RequestError, TaskId,
    worker::{Grants, VoidGrants},
};

use super::{
    AttachmentStatus,
    device::{DeviceIdentity, OpenDevice, OpenError},
};

/// The on-disk locations of the records.
#[derive(Clone, Debug)]
pub(crate) struct Records {
    dir: PathBuf,
    backup_dir: PathBuf,
    /// Unlike the records, this file matters after a power cut, so it is synced.
    void_grants: PathBuf,
}

#[derive(Debug, Deserialize, Serialize)]
pub(super) struct Record {
    pub(super) status: AttachmentStatus,
    pub(super) device: DeviceIdentity,
}

/// We could not determine whether an attachment still exists, so it was left untouched.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AdoptError {
    #[error(transparent)]
    Directory(#[from] LoadError),
    #[error("{0}; restore that file, or delete it to disconnect its attachment")]
    Record(LoadError),
    #[error("cannot adopt attachment {name}: {source}")]
    Device { name: String, source: RequestError },
}

impl Record {
    /// `None` if the device is gone, even if another one has its path or name.
    fn open_device(&self) -> Result<Option<OpenDevice>, AdoptError> {
        let options = &self.status.options;
        match OpenDevice::open(options) {
            Ok(device) => Ok((*device.identity() == self.device).then_some(device)),
            Err(OpenError::Missing(_)) => Ok(None),
            // After a reboot, a `/proc` path may belong to another user's process, but our device is
            // certainly gone.
            Err(_) if self.device.is_of_earlier_boot() => Ok(None),
            Err(OpenError::Inaccessible(source)) => Err(AdoptError::Device {
                name: options.name.clone(),
                source,
            }),
        }
    }
}

impl Records {
    pub(crate) fn new(data_dir: &Path) -> Self {
        Self {
            dir: data_dir.join("attachments"),
            backup_dir: data_dir.join("attachments.backup"),
            void_grants: data_dir.join("void-grants.json"),
        }
    }

    /// Opens the devices of all records, and deletes the records whose devices are gone.
    pub(super) async fn adopt(
        &self,
        saved: Option<Arc<Assignment>>,
    ) -> Result<Vec<(AttachmentStatus, OpenDevice)>, AdoptError> {
        self.with_all(move |records| {
            let mut adopted = Vec::new();
            for id in records.ids()? {
                adopted.extend(records.adopt_one(id, saved.as_deref())?);
            }
            Ok(adopted)
        })
        .await
    }

    pub(super) async fn save(&self, record: Record) -> io::Result<()> {
        let records = self.clone();
        files::with(&file(&self.dir, record.status.id), move |_| {
            records.write(&record)
        })
        .await
    }

    pub(super) async fn remove(&self, id: TaskId) {
        let records = self.clone();
        files::with(&file(&self.dir, id), move |_| records.delete(id)).await;
    }

    /// Deletes the records of attachments that no running data plane has connected. The next data plane
    /// removes their interfaces.
    pub(crate) async fn abandon(
        &self,
        is_selected: impl Fn(&AttachmentStatus) -> bool + Send + 'static,
    ) {
        self.with_all(move |records| records.delete_with_rules(is_selected))
            .await;
    }

    /// Deletes all records. No worker may be running. Does blocking I/O.
    pub(crate) fn remove_all(&self) {
        self.delete_with_rules(|_| true);
        files::sync::discard(&self.dir);
        files::sync::discard(&self.backup_dir);
        files::sync::discard(&self.void_grants);
    }

    /// Loads which grants of the `saved` assignment the node may still use.
    pub(super) async fn load_grants(&self, saved: Option<&Assignment>) -> Grants {
        match files::load(&self.void_grants).await {
            Ok(void) => Grants::new(void.unwrap_or_default()),
            Err(error) => {
                tracing::warn!(%error, "stopped workloads need a leader for their next start");
                saved.map(Grants::distrusting).unwrap_or_default()
            }
        }
    }

    pub(super) async fn save_void_grants(&self, void: &VoidGrants) -> io::Result<()> {
        files::save(&self.void_grants, void).await
    }

    async fn with_all<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> T {
        let records = self.clone();
        files::with(&self.dir, move |_| work(&records)).await
    }

    fn adopt_one(
        &self,
        id: TaskId,
        saved: Option<&Assignment>,
    ) -> Result<Option<(AttachmentStatus, OpenDevice)>, AdoptError> {
        let record = match self.load(id) {
            Ok(Some(record)) => record,
            Ok(None) => return Ok(None),
            Err(error) if may_have_interface(id, saved) => return Err(AdoptError::Record(error)),
            Err(error) => {
                tracing::warn!(%error, "deleting the record of an attachment that has no interface");
                self.delete(id);
                return Ok(None);
            }
        };

        let attachment = &record.status.options.name;
        let Some(device) = record.open_device()? else {
            tracing::info!(attachment, "removing an attachment whose device is gone");
            self.delete(id);
            return Ok(None);
        };

        // This repairs a corrupt record or backup.
        if let Err(error) = self.write(&record) {
            tracing::warn!(attachment, %error, "cannot rewrite the record of an attachment");
        }
        Ok(Some((record.status, device)))
    }

    fn ids(&self) -> Result<Vec<TaskId>, LoadError> {
        let paths = files::sync::list(&self.dir)?;
        let names = paths.iter().filter_map(|path| path.file_name()?.to_str());
        Ok(names
            .filter_map(|name| name.strip_suffix(".json")?.parse().ok())
            .collect())
    }

    fn load(&self, id: TaskId) -> Result<Option<Record>, LoadError> {
        files::sync::load(&file(&self.dir, id)).or_else(|error| {
            let Ok(Some(backup)) = files::sync::load(&file(&self.backup_dir, id)) else {
                return Err(error);
            };
            tracing::warn!(%error, "using the backup of an attachment's record");
            Ok(Some(backup))
        })
    }

    fn write(&self, record: &Record) -> io::Result<()> {
        let content = serde_json::to_vec(record)?;
        // `ids` only lists the main directory, so write the backup first. A listed record then always has
        // one.
        for dir in [&self.backup_dir, &self.dir] {
            let file = file(dir, record.status.id);
            let draft = file.with_extension("draft");

            fs::create_dir_all(dir)?;
            if let Err(error) = fs::write(&draft, &content).and_then(|()| fs::rename(&draft, file))
            {
                let _ = fs::remove_file(&draft); // the first error is the one to report
                return Err(error);
            }
        }
        Ok(())
    }

    /// Deletes the selected records along with the rules in their namespaces, since a data plane only cleans
    /// up namespaces that it connected itself. Rules stay if another attachment shares the namespace.
    fn delete_with_rules(&self, is_selected: impl Fn(&AttachmentStatus) -> bool) {
        let ids = self.ids().unwrap_or_default();
        let (selected, kept): (Vec<_>, Vec<_>) = ids
            .into_iter()
            .filter_map(|id| self.load(id).ok()?)
            .partition(|record| is_selected(&record.status));

        for record in selected {
            if !kept.iter().any(|other| other.device == record.device)
                && let Ok(Some(device)) = record.open_device()
                && let Some(netns) = device.netns()
                && let Err(failure) = overlay_dataplane::clear_namespace(netns)
            {
                tracing::warn!(%failure, "cannot remove the rules of a former attachment");
            }
            self.delete(record.status.id);
        }
    }

    fn delete(&self, id: TaskId) {
        for dir in [&self.dir, &self.backup_dir] {
            if let Err(error) = files::sync::remove(&file(dir, id)) {
                tracing::warn!(attachment = %id, %error, "cannot delete the record of an attachment");
            }
        }
    }
}

/// Whether an attachment with an unreadable record could still have an interface. It cannot if it was never
/// granted or if the host has rebooted, which often leaves empty files behind. A missing gateway bridge
/// indicates a reboot.
fn may_have_interface(id: TaskId, saved: Option<&Assignment>) -> bool {
    let has_rebooted = LinkName::new(host::GATEWAY_BRIDGE)
        .is_ok_and(|bridge| matches!(host::link_index(&bridge), Ok(None)));
    !has_rebooted && saved.is_none_or(|saved| saved.attachment(id).is_some())
}

fn file(dir: &Path, id: TaskId) -> PathBuf {
    dir.join(format!("{id}.json"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{AttachOptions, HostPort, rpc::samples::assert_file_is_kept};

    #[test]
    fn a_failed_write_leaves_no_draft() {
        let samples =
            Records::new(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/0.3"));
        let id = samples.ids().unwrap()[0];
        let record = samples.load(id).unwrap().unwrap();

        let dir = tempfile::tempdir().unwrap();
        let records = Records::new(dir.path());
        let backup = file(&records.backup_dir, id);
        fs::create_dir_all(&backup).unwrap();

        assert!(records.write(&record).is_err());
        assert!(!backup.with_extension("draft").exists());
    }

    #[test]
    fn the_void_grants_of_version_0_3_are_loaded() {
        assert_file_is_kept::<VoidGrants>("void-grants.json");
    }

    #[test]
    fn a_record_of_version_0_3_is_loaded() {
        let records =
            Records::new(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/0.3"));
        let id = records.ids().unwrap()[0];
        let status = records.load(id).unwrap().unwrap().status;
        assert_file_is_kept::<Record>(&format!("attachments/{id}.json"));

        let mut options = AttachOptions::namespace("db", "/run/netns/db", "app")
            .alias("postgres")
            .member_of("web")
            .host_port(HostPort::tcp(5432, 5432));
        options.ready = Some(true);
        assert_eq!(status.options, options);
        assert_eq!(status.interface, "eth0");
        assert!(status.is_ready);
    }
}
