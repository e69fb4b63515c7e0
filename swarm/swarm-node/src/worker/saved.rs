//! What a worker keeps in the data directory for its next start.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use nix::{errno::Errno, unistd::truncate};
use swarm_io::files::{self, LoadError};
use swarm_io::is_new_failure;
use swarm_state::{Assignment, NodeId, Timestamp, worker::batch_interval};
use tokio::time::timeout;

use super::cluster::ClusterWatch;
use crate::clock;

const MIN_PAUSE: Duration = Duration::from_millis(50);
const MAX_PAUSE: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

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
    files::load(&assignment_file(data_dir)).await
}

/// Saves each new assignment in the background. Changes that only affect services and other nodes are
/// batched, because they are frequent and the file can be large.
pub(super) async fn run(data_dir: PathBuf, cluster: ClusterWatch) {
    let mut assignments = cluster.assignment.subscribe();

    // The first assignment may have arrived before this task started.
    assignments.mark_changed();
    let mut saved: Option<Arc<Assignment>> = None;
    let mut pause = MIN_PAUSE;
    while assignments.changed().await.is_ok() {
        // Wait out the pause, unless a change that concerns this node itself cuts it short.
        let urgent = assignments.wait_for(|present| match (&saved, present) {
            (Some(saved), Some(present)) => !saved.eq_ignore_other_nodes(present),
            _ => true,
        });
        let _ = timeout(pause, urgent).await;

        saved = assignments.borrow_and_update().clone();
        let start = clock::instant();
        let is_saved = save(&data_dir, &cluster).await;
        pause = pause_after(start.elapsed(), saved.as_deref());

        // Retry even if no further assignment arrives.
        if !is_saved {
            let _ = timeout(RETRY_INTERVAL, assignments.changed()).await;
            assignments.mark_changed();
        }
    }
}

/// Returns how long to batch changes after a write that took `write`. The delay is kept short because the
/// next daemon answers DNS from these files after a crash, but grows so that writing takes only a small share
/// of the time.
pub(super) fn pause_after(write: Duration, assignment: Option<&Assignment>) -> Duration {
    let for_swarm = batch_interval(assignment.map_or(0, |assignment| assignment.nodes.len())) * 4;
    (write * 50).clamp(MIN_PAUSE, MAX_PAUSE).max(for_swarm)
}

/// Saves the current assignment. Returns false on failure.
pub(super) async fn save(data_dir: &Path, cluster: &ClusterWatch) -> bool {
    let Some(assignment) = cluster.assignment() else {
        return true;
    };

    let file = assignment_file(data_dir);
    let content = Arc::clone(&assignment);
    let written = files::with(&file, move |file| {
        write_assignment(file, &content.without_secrets())
            .inspect_err(|_| invalidate_if_outdated(file, &content))
    })
    .await;
    if let Err(error) = &written
        && is_new_failure(&file, error)
    {
        tracing::warn!(file = %file.display(), %error, "cannot save the assignment for the next start");
    }

    cluster.saved_assignment.send_replace(Some(assignment));
    written.is_ok()
}

/// After a failed write, truncates the old file if the next daemon would do harm with it. An unparsable file
/// makes that daemon leave the kernel alone.
fn invalidate_if_outdated(file: &Path, current: &Assignment) {
    let saved = files::sync::load::<Assignment>(file).ok().flatten();
    if saved.is_some_and(|saved| can_stand_in(&saved, current)) {
        return;
    }

    // `truncate` works even if the write failed for lack of disk space or file descriptors.
    match truncate(file, 0) {
        Ok(()) | Err(Errno::ENOENT) => {}
        Err(error) => {
            if is_new_failure(file, &error) {
                tracing::warn!(file = %file.display(), %error, "cannot empty the outdated assignment");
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

fn write_assignment(file: &Path, assignment: &Assignment) -> io::Result<()> {
    let draft = file.with_extension("draft");
    files::sync::create(&draft, &serde_json::to_vec(assignment)?, 0o600)?;

    // The rename needs no fsync. Getting the previous assignment back after a power failure is harmless,
    // because a saved assignment never starts tasks.
    fs::rename(&draft, file)
}

pub(super) async fn delete(data_dir: &Path) {
    files::discard(&assignment_file(data_dir)).await;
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
    let generation = now.as_millis().max(last.unwrap_or(0).saturating_add(1));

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

fn assignment_file(data_dir: &Path) -> PathBuf {
    data_dir.join("assignment.json")
}

#[cfg(test)]
mod tests {
    use swarm_state::spec::AccessPolicy;

    use super::*;

    #[test]
    #[tokio::main(flavor = "current_thread")]
    async fn the_files_of_version_0_3_are_loaded() {
        let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/0.3");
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
    fn a_file_that_lacks_a_workload_or_a_policy_is_made_unusable() {
        let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/0.3");
        let load = files::sync::load::<Assignment>;
        let current = load(&assignment_file(&fixtures)).unwrap().unwrap();
        let dir = tempfile::tempdir().unwrap();
        let file = assignment_file(dir.path());

        write_assignment(&file, &current).unwrap();
        invalidate_if_outdated(&file, &current);
        assert!(load(&file).is_ok());

        let mut older = current.clone();
        older.tasks.clear();
        write_assignment(&file, &older).unwrap();
        invalidate_if_outdated(&file, &current);
        assert!(load(&file).is_err());

        let [mut for_task, mut for_service] = [current.clone(), current.clone()];
        for_task.tasks[0].access = AccessPolicy::closed();
        Arc::make_mut(&mut for_service.services[0]).access = AccessPolicy::closed();
        for stricter in [for_task, for_service] {
            write_assignment(&file, &current).unwrap();
            invalidate_if_outdated(&file, &stricter);
            assert!(load(&file).is_err());
        }
    }

    #[test]
    fn generations_increase_although_the_clock_is_set_back() {
        let dir = tempfile::tempdir().unwrap();
        let generations = [5000, 10, 10, 9000].map(|now| {
            advance_generation(&dir.path().join("generation"), Timestamp::from_millis(now))
        });
        assert_eq!(generations, [5000, 5001, 5002, 9000]);
    }
}
