//! The table of containers in overlay networks. Each has a record in `<data dir>/attached/<key>/record.json`, and
//! a worker that takes jobs in order.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use axum::http::StatusCode;
use axum::response::Response;
use futures_util::future::{BoxFuture, join_all};
use swarm_api::{ContainerConfig, EndpointSettings};
use swarm_io::{Lock, Publisher, files};
use swarm_node::HostPort;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::records::{Record, Request, cannot_write};
use crate::api::error::ApiError;

#[derive(Debug)]
pub(crate) struct Workers {
    dir: PathBuf,
    entries: Lock<BTreeMap<String, Entry>>,
    entry_added: Publisher<()>,
    /// The directories that the last [`load`](Self::load) could not read, with the reasons.
    failures: Publisher<BTreeMap<PathBuf, String>>,
    /// The latest records that were deleted before their containers had turned up.
    unfinished: Lock<VecDeque<Record>>,
}

#[derive(Debug)]
struct Entry {
    record: Record,
    /// `None` if the container may exist, but its worker has not seen it.
    status: Option<Status>,
    jobs: mpsc::Sender<Job>,
}

/// What a worker has last seen of its container.
#[derive(Clone, Debug, Default)]
pub(crate) struct Status {
    pub(crate) name: String,
    /// The addresses in the engine's networks.
    pub(crate) networks: BTreeMap<String, EndpointSettings>,
    /// The ports that the engine has published for the pause container.
    pub(crate) engine_ports: Vec<HostPort>,
    /// The engine leaves these out of its list of containers.
    pub(crate) exposed_ports: BTreeSet<String>,
    /// Whether the worker would release an address or a port if the container were not running.
    pub(crate) can_release: bool,
    /// The path and the inode of the namespace of the container's process, if that is running and we can see it.
    pub(crate) namespace: Option<(PathBuf, u64)>,
    /// Texts that change with the container, its pause container and its attachments.
    pub(crate) outlines: [String; 3],
}

/// A reason for a worker to run a pass. The default only wakes it.
#[derive(Default)]
pub(crate) struct Job {
    pub(crate) request: Option<Request>,
    pub(crate) call: Option<EngineCall>,
    pub(crate) reply: Option<oneshot::Sender<Answer>>,
}

/// The part of a client's request that goes to the engine.
pub(crate) type EngineCall = BoxFuture<'static, Result<Response, ApiError>>;

/// The response is the engine's, if the request has needed one and it was not lost.
type Answer = Result<Option<Response>, ApiError>;

impl Job {
    /// Also returns the worker's answer, which comes at the end of the pass.
    pub(crate) fn new(
        request: Option<Request>,
        call: Option<EngineCall>,
    ) -> (Self, impl Future<Output = Answer>) {
        let (reply, answer) = oneshot::channel();
        let job = Self {
            request,
            call,
            reply: Some(reply),
        };

        let text = "the container is busy, or the daemon is stopping; try again";
        let dropped = Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, text));
        (job, async { answer.await.unwrap_or(dropped) })
    }
}

impl Workers {
    /// Creates an empty table.
    pub(crate) fn new(data_dir: &Path) -> Self {
        // The engine mounts files from this directory, and needs absolute paths for that.
        let data_dir = std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.to_owned());
        Self {
            dir: data_dir.join("attached"),
            entries: Lock::default(),
            entry_added: Publisher::default(),
            failures: Publisher::default(),
            unfinished: Lock::default(),
        }
    }

    /// Reads the records that are not in the table. Also returns false if one could not be loaded: nothing
    /// touches its container, pause container or files until a later call succeeds.
    pub(crate) async fn load(&self) -> (Vec<Record>, bool) {
        let mut records = Vec::new();
        let mut failures = BTreeMap::new();
        let dirs = files::list(&self.dir).await.unwrap_or_else(|error| {
            failures.insert(self.dir.clone(), error.to_string());
            Vec::new()
        });

        for dir in dirs {
            let key = dir
                .file_name()
                .unwrap_or_default()
                .to_string_lossy()
                .into_owned();
            if self.entries.lock().contains_key(&key) {
                continue;
            }

            match files::load(&dir.join(FILE)).await {
                Ok(Some(record)) => records.push(Record { key, ..record }),

                // A directory without a record is left over from an interrupted create or remove. Give it a
                // placeholder with no container, so that its worker removes the pause container and the files.
                Ok(None) => records.push(Record {
                    key,
                    settings: Some(ContainerConfig::default()),
                    ..Record::default()
                }),
                Err(error) => drop(failures.insert(dir, error.to_string())),
            }
        }

        // Loading is retried regularly, so only log the failures that are new.
        let known = self.failures.set(failures.clone());
        for (dir, error) in &failures {
            if !known.contains_key(dir) {
                tracing::warn!(
                    error,
                    "cannot load the record of a container; its network is left as it is"
                );
            }
        }
        (records, failures.is_empty())
    }

    /// Fails if a record with this key may exist without being loaded, so that it is not overwritten.
    pub(crate) fn check_loaded(&self, key: &str) -> Result<(), ApiError> {
        let failures = self.failures.get();
        match failures
            .get(&self.dir.join(key))
            .or(failures.get(&self.dir))
        {
            Some(error) => Err(ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, error)),
            None => Ok(()),
        }
    }

    /// The record of the container with this ID.
    pub(crate) fn of(&self, container: &str) -> Option<Record> {
        let entries = self.entries.lock();
        entries
            .values()
            .map(|entry| &entry.record)
            .find(|record| record.container == container && !container.is_empty())
            .cloned()
    }

    pub(crate) fn with_key(&self, key: &str) -> Option<Record> {
        Some(self.entries.lock().get(key)?.record.clone())
    }

    pub(crate) fn status(&self, key: &str) -> Option<Status> {
        self.entries.lock().get(key)?.status.clone()
    }

    pub(crate) fn all(&self) -> Vec<(Record, Option<Status>)> {
        self.select(|_, _| true)
    }

    pub(crate) fn unobserved(&self) -> Vec<(Record, Option<Status>)> {
        self.select(|_, status| status.is_none())
    }

    pub(crate) fn select(
        &self,
        is_wanted: impl Fn(&Record, Option<&Status>) -> bool,
    ) -> Vec<(Record, Option<Status>)> {
        let entries = self.entries.lock();
        entries
            .values()
            .filter(|entry| is_wanted(&entry.record, entry.status.as_ref()))
            .map(|entry| (entry.record.clone(), entry.status.clone()))
            .collect()
    }

    pub(crate) async fn wait_for_any(&self) {
        self.entry_added
            .wait_until(|()| !self.entries.lock().is_empty())
            .await;
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    pub(crate) fn dir_of(&self, record: &Record) -> PathBuf {
        self.dir.join(&record.key)
    }

    /// Has a worker carry out a request, after all earlier ones.
    pub(crate) async fn request(
        &self,
        key: &str,
        request: Request,
        call: Option<EngineCall>,
    ) -> Answer {
        let (job, answer) = Job::new(Some(request), call);

        // If the record has just been removed, the container is the engine's alone.
        match self.send(key, job).map(|unsent| unsent.call) {
            None => answer.await,
            Some(Some(call)) => call.await.map(Some),
            Some(None) => Ok(None),
        }
    }

    /// Waits for a pass that begins after this call.
    pub(crate) async fn look(&self, key: &str) {
        let (job, answer) = Job::new(None, None);
        self.send(key, job);
        let _ = answer.await; // the worker logs its errors, and tries again
    }

    /// Does so for all these containers, but gives up after a short time. Their workers then carry on.
    pub(crate) async fn look_at_all(&self, all: &[(Record, Option<Status>)]) {
        let passes = all.iter().map(|(record, _)| self.look(&record.key));
        let _ = timeout(MAX_WAIT, join_all(passes)).await;
    }

    pub(crate) fn wake(&self, key: &str) {
        if self.entries.lock().get(key).is_some_and(Entry::has_no_jobs) {
            self.send(key, Job::default());
        }
    }

    /// Returns the job if there is no such worker. One that does not fit is dropped, which its client notices.
    fn send(&self, key: &str, job: Job) -> Option<Job> {
        let entries = self.entries.lock();
        let Some(entry) = entries.get(key) else {
            return Some(job);
        };
        let _ = entry.jobs.try_send(job);
        None
    }

    /// Queues a job under the record's key. If that key is new, the caller must start a worker for the returned queue.
    pub(crate) fn send_or_add(&self, record: &Record, job: Job) -> Option<mpsc::Receiver<Job>> {
        let mut added = None;
        let mut entries = self.entries.lock();
        let entry = entries.entry(record.key.clone()).or_insert_with(|| {
            let (jobs, receiver) = mpsc::channel(MAX_JOBS);
            added = Some(receiver);
            Entry {
                record: record.clone(),
                status: job.request.is_some().then(Status::default),
                jobs,
            }
        });
        let _ = entry.jobs.try_send(job);
        drop(entries);

        self.entry_added.notify();
        added
    }

    /// Returns false if a job has arrived in the meantime, in which case the worker must go on.
    pub(crate) fn remove_if_idle(&self, key: &str) -> bool {
        let mut entries = self.entries.lock();
        entries.get(key).is_some_and(Entry::has_no_jobs) && entries.remove(key).is_some()
    }

    pub(crate) fn set_status(&self, key: &str, status: Option<Status>) {
        self.modify(key, |entry| entry.status = status);
    }

    pub(crate) fn publish(&self, record: &Record) {
        self.modify(&record.key, |entry| entry.record = record.clone());
    }

    fn modify(&self, key: &str, change: impl FnOnce(&mut Entry)) {
        let mut entries = self.entries.lock();
        let entry = entries.get_mut(key);
        change(entry.expect("only a record's own worker changes it"));
    }

    /// Publishes a record, and returns when it is on disk.
    pub(crate) async fn save(&self, record: &Record) -> Result<(), ApiError> {
        self.publish(record);

        let saved = record.clone();
        let saved = files::with(&self.dir_of(record), move |dir| {
            fs::create_dir_all(dir)?;
            files::sync::save(&dir.join(FILE), &saved)
        })
        .await;
        saved.map_err(cannot_write)
    }

    pub(crate) async fn delete(&self, record: &Record) -> Result<(), ApiError> {
        let removed = files::with(&self.dir_of(record), files::sync::remove).await;
        removed.map_err(cannot_write)?;

        if record.container.is_empty() && !record.endpoints.is_empty() {
            let mut records = self.unfinished.lock();
            records.truncate(MAX_UNFINISHED - 1);
            records.push_front(record.clone());
        }
        Ok(())
    }

    /// Returns the deleted record of a container that the engine has created after we had stopped waiting for it.
    pub(crate) fn unfinished(&self, key: &str) -> Option<Record> {
        let records = self.unfinished.lock();
        let record = records.iter().find(|record| record.key == key)?;
        Some(Record {
            request: Some(Request::Create),
            ..record.clone()
        })
    }
}

impl Entry {
    fn has_no_jobs(&self) -> bool {
        self.jobs.capacity() == MAX_JOBS
    }
}

/// The longest delay that a hanging engine or another container adds to a request.
pub(crate) const MAX_WAIT: Duration = Duration::from_secs(3);
const FILE: &str = "record.json";
const MAX_JOBS: usize = 256;
const MAX_UNFINISHED: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn the_record_of_version_0_3_is_loaded() {
        let record = load_sample("0.3").await;
        assert_eq!(record.request, Some(Request::Restart));
    }

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn the_record_of_version_0_4_is_loaded() {
        let record = load_sample("0.4").await;
        assert_eq!(record.request, Some(Request::StopAgain));
        assert_eq!(record.former_endpoints, record.endpoints);
    }

    /// Also checks what the samples of all versions have in common.
    async fn load_sample(version: &str) -> Record {
        let records = Workers::new(&Path::new(FIXTURES).join(version));
        let (mut loaded, is_complete) = records.load().await;
        assert!(is_complete);

        let record = loaded.remove(0);
        assert!(record.has_pause());
        assert_eq!(record.container, CONTAINER);
        assert_eq!(record.endpoints[0].network.name, "app");
        assert_eq!(record.endpoints[0].aliases, ["www"]);
        assert_eq!(record.engine_endpoints["local"].aliases, ["site"]);
        assert_eq!(record.stopped_after.as_ref(), Some(&record.requested_after));
        record
    }

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn a_record_that_cannot_be_loaded_is_left_alone_until_it_can() {
        let data_dir = tempfile::tempdir().unwrap();
        let records = Workers::new(data_dir.path());
        let file = records.dir().join(KEY).join(FILE);

        // A worker would remove everything that belongs to a record without a container.
        fs::create_dir_all(&file).unwrap();
        assert_eq!(records.load().await, (Vec::new(), false), "unreadable");
        fs::remove_dir(&file).unwrap();
        fs::write(&file, "{").unwrap();
        assert_eq!(records.load().await, (Vec::new(), false), "unparsable");
        assert!(records.check_loaded(KEY).is_err());

        fs::write(&file, format!(r#"{{"container":"{CONTAINER}"}}"#)).unwrap();
        assert_eq!(records.load().await.0[0].key, KEY);
        assert!(records.check_loaded(KEY).is_ok());
    }

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn the_latest_records_without_a_container_can_be_taken_up_again() {
        let mut record = load_sample("0.4").await;
        let data_dir = tempfile::tempdir().unwrap();
        let workers = Workers::new(data_dir.path());
        workers.delete(&record).await.unwrap();
        assert_eq!(workers.unfinished(KEY), None);

        record.container.clear();
        for key in 0..=MAX_UNFINISHED {
            record.key = key.to_string();
            workers.delete(&record).await.unwrap();
        }
        assert_eq!(workers.unfinished("0"), None);
        assert_eq!(
            workers.unfinished("1").unwrap().request,
            Some(Request::Create)
        );
    }

    const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures");
    const KEY: &str = "3f9c1e7a52b4";
    const CONTAINER: &str = "8d1b6f0c4e2a97355c0de7a1b3f49c6e2d8a70b15f3e9c4d6a2b8e0f7c1d5a93";
}
