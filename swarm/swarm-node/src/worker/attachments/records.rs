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

use overlay_dataplane::{DataPlaneFailure, LinkName, host};
use serde::{Deserialize, Serialize};
use swarm_io::files::{self, LoadError};
use swarm_state::{
    Assignment, RequestError, TaskId,
    worker::{Grants, VoidGrants},
};

use super::{
    AttachmentStatus,
    conversion::{from_status, to_status},
    device::{DeviceIdentity, OpenDevice, OpenError},
    entry::{Attached, Settings},
};
use crate::errors::{cause, host_problem};

/// The on-disk locations of the records.
#[derive(Clone, Debug)]
pub(crate) struct Records {
    data_dir: PathBuf,
    dir: PathBuf,
    backup_dir: PathBuf,
    /// Unlike the records, this file matters after a power cut, so it is synced.
    void_grants: PathBuf,
}

#[derive(Debug, Deserialize, Serialize)]
struct Record {
    status: AttachmentStatus,
    device: DeviceIdentity,
    /// Orders an owner's records, of which a replacement leaves two until it has succeeded.
    #[serde(default, skip_serializing_if = "is_zero")]
    serial: u64,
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
            data_dir: data_dir.to_owned(),
            dir: data_dir.join("attachments"),
            backup_dir: data_dir.join("attachments.backup"),
            void_grants: data_dir.join("void-grants.json"),
        }
    }

    /// Opens the devices of all records, and deletes the records whose devices are gone.
    pub(super) async fn adopt(
        &self,
        saved: Option<Arc<Assignment>>,
    ) -> Result<Vec<Attached>, AdoptError> {
        self.with_all(move |records| {
            let mut adopted = Vec::new();
            for id in records.ids()? {
                adopted.extend(records.adopt_one(id, saved.as_deref())?);
            }
            Ok(adopted)
        })
        .await
    }

    pub(super) async fn save(&self, attached: &Attached) -> Result<(), RequestError> {
        let record = Record {
            status: to_status(attached),
            device: attached.settings.device().identity().clone(),
            serial: attached.serial,
        };

        let records = self.clone();
        let path = file(&self.dir, attached.id());
        let written = files::with(&path, move |_| records.write(&record)).await;
        written.map_err(|error| cannot_write("save", error))
    }

    /// Fails only if the next daemon would adopt the attachment.
    pub(super) async fn erase(&self, attached: Arc<Attached>) -> Result<(), RequestError> {
        let records = self.clone();
        files::with(&file(&self.dir, attached.id()), move |_| {
            match records.delete(attached.id()) {
                Err(_) if attached.settings.device().is_gone() => Ok(()),
                result => result,
            }
        })
        .await
    }

    /// Detaches attachments while the node has no worker.
    pub(crate) async fn abandon(
        &self,
        is_selected: impl Fn(&AttachmentStatus) -> bool + Send + 'static,
    ) -> Result<(), RequestError> {
        self.with_all(move |records| records.abandon_now(is_selected))
            .await
    }

    /// Deletes an attachment's links and rules without a data plane. If its namespace `is_shared` with another
    /// attachment, only its own interface goes. Does blocking I/O.
    pub(super) fn cut_off(
        &self,
        settings: &Settings,
        is_shared: bool,
    ) -> Result<(), DataPlaneFailure> {
        let interface = if is_shared {
            settings.slot.interface.as_ref()
        } else {
            None
        };
        overlay_dataplane::disconnect(&self.data_dir, &settings.device().to_kind(), interface)?;

        // The rules include the policy, so they go only after the links.
        match settings.device().netns() {
            Some(netns) if !is_shared => overlay_dataplane::clear_namespace(netns),
            Some(_) | None => Ok(()),
        }
    }

    /// Deletes all records. No worker may be running. Does blocking I/O.
    pub(crate) fn remove_all(&self) {
        if let Err(error) = self.abandon_now(|_| true) {
            tracing::warn!(%error, "cannot remove a former attachment");
        }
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
    ) -> Result<Option<Attached>, AdoptError> {
        let record = match self.load(id) {
            Ok(Some(record)) => record,
            Ok(None) => return Ok(None),
            Err(error) if may_have_interface(id, saved) => return Err(AdoptError::Record(error)),
            Err(error) => {
                tracing::warn!(%error, "deleting the record of an attachment that has no interface");
                self.discard(id);
                return Ok(None);
            }
        };

        let attachment = &record.status.options.name;
        let Some(device) = record.open_device()? else {
            tracing::info!(attachment, "removing an attachment whose device is gone");
            self.discard(id);
            return Ok(None);
        };

        // This repairs a corrupt record or backup.
        if let Err(error) = self.write(&record) {
            tracing::warn!(attachment, %error, "cannot rewrite the record of an attachment");
        }
        Ok(Some(from_status(record.status, record.serial, device)))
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

    /// Goes on after an error, and returns the last one.
    fn abandon_now(
        &self,
        is_selected: impl Fn(&AttachmentStatus) -> bool,
    ) -> Result<(), RequestError> {
        let ids = self.ids().unwrap_or_default();
        let (selected, kept): (Vec<_>, Vec<_>) = ids
            .into_iter()
            .filter_map(|id| self.load(id).ok()?)
            .partition(|record| is_selected(&record.status));

        let mut outcome = Ok(());
        for record in selected {
            let is_shared = kept.iter().any(|other| other.device == record.device);
            outcome = self.abandon_one(record, is_shared).and(outcome);
        }
        outcome
    }

    fn abandon_one(&self, record: Record, is_shared: bool) -> Result<(), RequestError> {
        let id = record.status.id;
        let device = match record.open_device() {
            Ok(Some(device)) => device,
            Ok(None) => {
                self.discard(id);
                return Ok(());
            }
            // The next data plane removes its interfaces.
            Err(_) => return self.delete(id),
        };

        self.delete(id)?;
        let attached = from_status(record.status, record.serial, device);
        self.cut_off(&attached.settings, is_shared)
            .map_err(|failure| {
                let reason = cause(&failure.reason, failure.io_error_kind);
                host_problem("cannot disconnect the attachment").with_source(reason)
            })
    }

    /// A backup that is left over is never read, because `ids` does not list it.
    fn delete(&self, id: TaskId) -> Result<(), RequestError> {
        files::sync::remove(&file(&self.dir, id)).map_err(|error| cannot_write("delete", error))?;
        files::sync::discard(&file(&self.backup_dir, id));
        Ok(())
    }

    /// Deletes a record that no daemon could adopt.
    fn discard(&self, id: TaskId) {
        if let Err(error) = self.delete(id) {
            tracing::warn!(attachment = %id, %error, "leaving the record of a former attachment");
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

fn cannot_write(what: &str, error: io::Error) -> RequestError {
    let text = format!("cannot {what} the attachment's record in the data directory");
    host_problem(text).with_source(error)
}

const fn is_zero(number: &u64) -> bool {
    *number == 0
}

fn file(dir: &Path, id: TaskId) -> PathBuf {
    dir.join(format!("{id}.json"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        AttachOptions, HostPort,
        rpc::samples::{assert_file_is_kept, fixtures},
    };

    #[test]
    fn a_failed_write_leaves_no_draft() {
        let samples = Records::new(&fixtures("0.3"));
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
        assert_file_is_kept::<VoidGrants>("0.3", "void-grants.json");
    }

    #[test]
    fn the_void_grants_of_version_0_4_are_loaded() {
        assert_file_is_kept::<VoidGrants>("0.4", "void-grants.json");
    }

    #[test]
    fn a_record_of_version_0_3_is_loaded() {
        assert_sample_is_loaded("0.3");
    }

    #[test]
    fn a_record_of_version_0_4_is_loaded() {
        assert_sample_is_loaded("0.4");
    }

    fn assert_sample_is_loaded(version: &str) {
        let records = Records::new(&fixtures(version));
        let id = records.ids().unwrap()[0];
        let status = records.load(id).unwrap().unwrap().status;
        assert_file_is_kept::<Record>(version, &format!("attachments/{id}.json"));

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
