//! What a worker keeps in the data directory for its next start.

use std::{
    fs::File,
    io,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use nix::{errno::Errno, unistd::truncate};
use swarm_io::files::{self, LoadError};
use swarm_io::{DutyCycle, Publisher, is_new_failure};
use swarm_state::{
    Assignment, AssignmentChanges, ListChanges, NodeId, Timestamp, worker::batch_interval,
};
use tokio::time::{timeout, timeout_at};

use super::{
    cluster::ClusterWatch,
    incremental_file::{Incremental, IncrementalFile},
};
use crate::clock;

const WRITES: DutyCycle = DutyCycle {
    factor: 50,
    min_pause: Duration::from_millis(50),
    max_pause: Duration::from_secs(1),
};
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// How long the file may keep a key that the node no longer has.
const PURGE_DELAY: Duration = Duration::from_secs(30);

/// Loads the saved assignment, which the node runs on until it reaches a manager. One that was saved under a
/// different node id is ignored.
///
/// # Errors
/// The file exists but cannot be loaded, so the kernel may have networks that the node does not know.
pub(super) async fn load(data_dir: &Path, node: NodeId) -> Result<Option<Assignment>, LoadError> {
    let saved = load_any(data_dir).await?;
    Ok(saved.filter(|assignment| assignment.node == node))
}

/// Like [`load`], but without the id check, because a locked node cannot read its own id.
pub(super) async fn load_any(data_dir: &Path) -> Result<Option<Assignment>, LoadError> {
    file(data_dir).load().await
}

/// Saves each new assignment in the background. Changes that only affect services and other nodes are
/// batched, because they are frequent.
pub(super) async fn run(
    data_dir: PathBuf,
    cluster: ClusterWatch,
    publisher: Publisher<Option<Arc<Assignment>>>,
) {
    let mut file = file(&data_dir);
    let mut assignments = cluster.assignment.subscribe();

    // The first assignment may have arrived before this task started.
    assignments.mark_changed();
    let mut saved: Option<Arc<Assignment>> = None;
    let mut pause = WRITES.min_pause;
    let mut purge_at: Option<Instant> = None;
    loop {
        match purge_at {
            Some(due) => {
                if timeout_at(due.into(), assignments.changed()).await.is_err() {
                    file.forget_history();
                    purge_at = None;
                }
            }
            None => assignments.changed().await,
        }

        // Wait out the pause, unless a change that concerns this node itself cuts it short.
        let urgent = assignments.wait_until(|present| match (&saved, present) {
            (Some(saved), Some(present)) => !saved.eq_ignore_other_nodes(present),
            _ => true,
        });
        let _ = timeout(pause, urgent).await;

        let former = std::mem::replace(&mut saved, assignments.latest());
        let start = clock::instant();
        if let (Some(former), Some(present)) = (&former, &saved)
            && may_retire_keys(former, present)
        {
            purge_at.get_or_insert(start + PURGE_DELAY);
        }

        let is_saved = save(&mut file, saved.as_ref()).await;
        publisher.set(saved.clone());
        pause = pause_after(start.elapsed(), saved.as_deref());

        // Retry even if no further assignment arrives.
        if !is_saved {
            let _ = timeout(RETRY_INTERVAL, assignments.changed()).await;
            assignments.mark_changed();
        }
    }
}

fn may_retire_keys(former: &Assignment, present: &Assignment) -> bool {
    former.gossip_keys != present.gossip_keys
        || ListChanges::between(&former.networks, &present.networks)
            .ids()
            .filter_map(|id| former.network(id))
            .any(|network| network.keyring.is_some())
}

/// Returns how long to batch changes after a write that took `write`. The delay is kept short because the
/// next daemon answers DNS from these files after a crash, but grows so that writing takes only a small share
/// of the time.
pub(super) fn pause_after(write: Duration, assignment: Option<&Assignment>) -> Duration {
    let for_swarm = batch_interval(assignment.map_or(0, |assignment| assignment.nodes.len())) * 4;
    WRITES.pause_after(write).max(for_swarm)
}

/// Saves the assignment, if there is one. Returns false on failure.
pub(super) async fn save(
    file: &mut IncrementalFile<Assignment>,
    assignment: Option<&Arc<Assignment>>,
) -> bool {
    let Some(assignment) = assignment else {
        return true;
    };

    let written = file.save(Arc::clone(assignment)).await;
    if let Err(error) = &written {
        invalidate_if_outdated(file, assignment).await;
        if is_new_failure(&file.path, error) {
            tracing::warn!(file = %file.path.display(), %error, "cannot save the assignment for the next start");
        }
    }
    written.is_ok()
}

/// After a failed write, truncates the old file if the next daemon would do harm with it. An unparsable file
/// makes that daemon leave the kernel alone.
async fn invalidate_if_outdated(file: &IncrementalFile<Assignment>, current: &Assignment) {
    let saved = file.load().await.ok().flatten();
    if saved.is_some_and(|saved| can_stand_in(&saved, current)) {
        return;
    }

    // `truncate` works even if the write failed for lack of disk space or file descriptors.
    match files::with(&file.path, |path| truncate(path, 0)).await {
        Ok(()) | Err(Errno::ENOENT) => {}
        Err(error) => {
            if is_new_failure(&file.path, error) {
                tracing::warn!(file = %file.path.display(), %error, "cannot empty the outdated assignment");
            }
        }
    }
}

/// Whether a daemon that starts with `saved` would keep all `current` workloads connected, and enforce the
/// same policies.
fn can_stand_in(saved: &Assignment, current: &Assignment) -> bool {
    let has_tasks = current.tasks.iter().all(|task| {
        let saved = saved.task(task.task.id);
        saved.is_some_and(|saved| saved.access == task.access)
    });
    let has_attachments = current
        .own_attachments()
        .all(|attachment| saved.attachment(attachment.id).is_some());

    // Service policies cover members and published ports. A service that is missing from `saved` would have neither, so
    // it exposes nothing.
    let has_policies = current.services.iter().all(|service| {
        let saved = saved.service(service.id);
        saved.is_none_or(|saved| saved.access == service.access)
    });
    has_tasks && has_attachments && has_policies
}

impl Incremental for Assignment {
    type Changes = AssignmentChanges;

    const IS_DURABLE: bool = true;

    /// Leaves out the same as [`Assignment::to_saved`], and the pending releases, since the next session repeats
    /// them.
    fn changes_since(&self, saved: &Self) -> Option<AssignmentChanges> {
        let mut changes = AssignmentChanges {
            secrets: ListChanges::default(),
            configs: ListChanges::default(),
            ..Self::changes_since(self, saved)
        };
        for task in &mut changes.tasks.changed {
            task.registry_auth = None;
        }
        Some(changes)
    }

    /// News of other nodes and the end of an attachment need none. Losing them is no different from a power cut
    /// just before they arrived, and nobody is told that they were saved.
    fn needs_fsync(&self, changes: &AssignmentChanges) -> bool {
        let has_new_grant = changes.attachments.changed.iter().any(|grant| {
            grant.node_id == self.node && (grant.is_active() || self.attachment(grant.id).is_none())
        });
        let has_new_policy = changes.services.changed.iter().any(|service| {
            self.service(service.id)
                .is_some_and(|saved| saved.access != service.access)
        });

        has_new_grant
            || has_new_policy
            || changes.settings.is_some()
            || !changes.tasks.is_empty()
            || !changes.networks.changed.is_empty()
            || changes.nodes.ids().any(|node| node == self.node)
    }

    fn apply(&mut self, changes: AssignmentChanges) {
        self.update(changes);
    }

    fn create(&self, path: &Path) -> io::Result<()> {
        files::sync::create(path, &serde_json::to_vec(&self.to_saved())?, 0o600)
    }
}

pub(super) async fn delete(data_dir: &Path) {
    files::discard(&file(data_dir).path).await;
}

/// Returns a gossip generation greater than any before, even if the clock has been set back. Otherwise peers
/// would prefer the records of an earlier run.
pub(super) async fn next_generation(data_dir: &Path, now: Timestamp) -> u64 {
    files::with(&data_dir.join("generation"), move |path| {
        advance_generation(path, now)
    })
    .await
}

fn advance_generation(path: &Path, now: Timestamp) -> u64 {
    // The file contains a number padded with spaces, which is valid JSON.
    let last: Option<u64> = files::sync::load(path).unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot load the gossip generation; falling back to the clock");
        None
    });

    // Peers take a leap beyond the year 2109 for a forgery, and we could never go back.
    let by_clock = now.as_millis().min(1 << 42);
    let generation = by_clock.max(last.unwrap_or(0).saturating_add(1));

    // Overwrite in place with a fixed width, so that this works on a full disk.
    let saved = File::options()
        .write(true)
        .create(true)
        .truncate(false)
        .open(path)
        .and_then(|file| {
            file.write_all_at(format!("{generation:20}\n").as_bytes(), 0)?;
            file.sync_all()
        });
    if let Err(error) = saved {
        tracing::warn!(file = %path.display(), %error, "cannot save the gossip generation; the next start will rely on the clock");
    }
    generation
}

pub(super) fn file(data_dir: &Path) -> IncrementalFile<Assignment> {
    IncrementalFile::new(data_dir.join("assignment.json"))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use swarm_state::{object::Reservation, spec::AccessPolicy};

    use super::*;
    use crate::rpc::samples::fixtures;

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn the_files_of_version_0_3_are_loaded() {
        assert_samples_are_loaded("0.3").await;
    }

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn the_files_of_version_0_4_are_loaded() {
        assert_samples_are_loaded("0.4").await;
    }

    async fn assert_samples_are_loaded(version: &str) {
        let fixtures = fixtures(version);
        let assignment = load_any(&fixtures).await.unwrap().unwrap();
        assert_eq!(assignment.tasks[0].service_name, "job");
        assert_eq!(assignment.own_attachments().next().unwrap().name, "db");
        assert!(!assignment.gossip_keys.is_empty());

        let dir = tempfile::tempdir().unwrap();
        fs::copy(fixtures.join("generation"), dir.path().join("generation")).unwrap();
        let generation = next_generation(dir.path(), Timestamp::from_millis(0)).await;
        assert_eq!(generation, 1_798_367_149_928);
    }

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn changes_are_appended_and_a_torn_one_loses_no_other() {
        let dir = tempfile::tempdir().unwrap();
        let mut file = file(dir.path());
        let mut current = sample().await;
        let first = save_and_read(&mut file, &current).await;

        let mut released = current.clone();
        released.release_seq = Some(1000);
        assert_eq!(save_and_read(&mut file, &released).await, first);

        Arc::make_mut(&mut current.services[0]).name = "second".to_owned();
        let second = save_and_read(&mut file, &current).await;
        assert!(second.starts_with(&first));
        assert_eq!(file.load().await.unwrap().unwrap(), current);

        // A power cut has torn the last line.
        fs::write(&file.path, &second[..second.len() - 5]).unwrap();
        assert_eq!(file.load().await.unwrap().unwrap(), sample().await);

        Arc::make_mut(&mut current.services[0]).access = AccessPolicy::closed();
        file.forget_history();
        let mut text = save_and_read(&mut file, &current).await;
        assert_eq!(text.lines().count(), 1);

        let edits: [fn(&mut Assignment); 5] = [
            |next| next.tasks.clear(),
            |next| next.attachments.clear(),
            |next| next.data_path_port += 1,
            |next| drop(next.addresses.pop_last()),
            |next| drop(next.networks.pop()),
        ];
        for edit in edits {
            edit(&mut current);
            let longer = save_and_read(&mut file, &current).await;
            assert!(
                longer
                    .strip_prefix(&text)
                    .is_some_and(|line| !line.is_empty())
            );
            assert_eq!(file.load().await.unwrap().unwrap(), current);
            text = longer;
        }

        for number in 0..30 {
            Arc::make_mut(&mut current.services[0]).name = format!("{number:8000}");
            assert!(save_and_read(&mut file, &current).await.len() < 100_000);
        }
        assert_eq!(file.load().await.unwrap().unwrap(), current);
    }

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn whatever_connects_or_protects_a_workload_is_fsynced() {
        let current = sample().await;
        let needs_fsync =
            |saved: &Assignment, next: &Assignment| saved.needs_fsync(&next.changes_since(saved));

        let mut detached = current.clone();
        detached.attachments.clear();
        let mut dormant = current.clone();
        for grant in &mut dormant.attachments {
            Arc::make_mut(grant).reservation = Some(Reservation::Dormant);
        }
        for idle in [detached, dormant] {
            assert!(needs_fsync(&idle, &current));
            assert!(!needs_fsync(&current, &idle));
        }

        let mut stricter = current.clone();
        Arc::make_mut(&mut stricter.services[0]).access = AccessPolicy::closed();
        assert!(needs_fsync(&current, &stricter));
    }

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn registry_credentials_are_neither_written_nor_appended() {
        let dir = tempfile::tempdir().unwrap();
        let mut file = file(dir.path());
        let mut current = sample().await;

        for password in ["first-s3cr3t", "second-s3cr3t"] {
            current.tasks[0].registry_auth = serde_json::from_value(password.into()).unwrap();
            assert!(!save_and_read(&mut file, &current).await.contains("s3cr3t"));
        }
    }

    #[test]
    #[tokio::main(flavor = "current_thread", start_paused = true)]
    async fn a_retired_key_leaves_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let mut current = sample().await;
        let key = serde_json::to_string(&current.gossip_keys[0]).unwrap();
        let has_key = || {
            let text = fs::read_to_string(file(dir.path()).path).unwrap();
            text.contains(&key)
        };

        let (cluster, publishers) = ClusterWatch::new(Some(Arc::new(current.clone())));
        let mut saved = cluster.saved_assignment.subscribe();
        let test = async {
            saved.changed().await;
            assert!(has_key());

            current.gossip_keys.clear();
            publishers.session.assignment.set(Some(Arc::new(current)));
            tokio::time::sleep(PURGE_DELAY * 2).await;
            assert!(!has_key());
        };
        tokio::select! {
            () = run(dir.path().to_owned(), cluster, publishers.saved_assignment) => unreachable!(),
            () = test => {}
        }
    }

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn a_file_that_lacks_a_workload_or_a_policy_is_made_unusable() {
        let current = sample().await;
        let dir = tempfile::tempdir().unwrap();
        let file = file(dir.path());

        current.create(&file.path).unwrap();
        invalidate_if_outdated(&file, &current).await;
        assert!(file.load().await.is_ok());

        let mut older = current.clone();
        older.tasks.clear();
        older.create(&file.path).unwrap();
        invalidate_if_outdated(&file, &current).await;
        assert!(file.load().await.is_err());

        let [mut for_task, mut for_service] = [current.clone(), current.clone()];
        for_task.tasks[0].access = AccessPolicy::closed();
        Arc::make_mut(&mut for_service.services[0]).access = AccessPolicy::closed();
        for stricter in [for_task, for_service] {
            current.create(&file.path).unwrap();
            invalidate_if_outdated(&file, &stricter).await;
            assert!(file.load().await.is_err());
        }
    }

    #[test]
    fn generations_increase_although_the_clock_is_set_back() {
        let dir = tempfile::tempdir().unwrap();
        let generations = [5000, 10, 10, 9000, 1 << 43, 10].map(|now| {
            advance_generation(&dir.path().join("generation"), Timestamp::from_millis(now))
        });
        assert_eq!(
            generations,
            [5000, 5001, 5002, 9000, 1 << 42, (1 << 42) + 1]
        );
    }

    async fn sample() -> Assignment {
        load_any(&fixtures("0.3")).await.unwrap().unwrap()
    }

    async fn save_and_read(
        file: &mut IncrementalFile<Assignment>,
        assignment: &Assignment,
    ) -> String {
        file.save(Arc::new(assignment.clone())).await.unwrap();
        fs::read_to_string(&file.path).unwrap()
    }
}
