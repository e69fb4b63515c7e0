//! What a worker keeps in the data directory for its next start.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use swarm_state::{Assignment, NodeId, Timestamp};
use tokio::{task::spawn_blocking, time::timeout};

use super::shared::Worker;
use crate::{clock, durable_file};

const MIN_PAUSE: Duration = Duration::from_millis(50);
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// The last assignment of this node, with which it continues while no manager is reachable. An
/// assignment of another membership is ignored.
pub(crate) fn load_assignment(data_dir: &Path, node: NodeId) -> Option<Assignment> {
    load_any_assignment(data_dir).filter(|assignment| assignment.node == node)
}

/// The same for a locked node, which cannot read its own id.
pub(super) fn load_any_assignment(data_dir: &Path) -> Option<Assignment> {
    let bytes = fs::read(assignment_file(data_dir)).ok()?;
    serde_json::from_slice(&bytes).ok()
}

/// Saves each new assignment, without delaying its use. Changes that affect only services and other nodes' attachments are
/// collected for a while: they are frequent, and the list can be long.
pub(super) async fn run(worker: Arc<Worker>) {
    let mut assignments = worker.cluster.assignment.subscribe();
    let mut saved: Option<Arc<Assignment>> = None;
    let mut pause = MIN_PAUSE;
    while assignments.changed().await.is_ok() {
        let urgent = assignments.wait_for(|present| match (&saved, present) {
            (Some(saved), Some(present)) => !saved.eq_ignore_endpoints(present),
            _ => true,
        });
        let _ = timeout(pause, urgent).await;

        saved = assignments.borrow_and_update().clone();
        let worker = Arc::clone(&worker);
        let start = clock::instant();
        let _ = spawn_blocking(move || save_assignment(&worker)).await;
        pause = pause_after(start.elapsed());
    }
}

/// The time for which changes are collected after a write of this duration. After a crash the next
/// daemon answers DNS queries from these files, so it is short; but writing takes little of the time.
pub(super) fn pause_after(write: Duration) -> Duration {
    (write * 50).clamp(MIN_PAUSE, MAX_PAUSE)
}

/// Saves the present assignment.
pub(super) fn save_assignment(worker: &Worker) {
    static SAVING: Mutex<()> = Mutex::new(());
    let _saving = SAVING.lock().unwrap_or_else(PoisonError::into_inner);
    let Some(assignment) = worker.cluster.assignment() else {
        return;
    };

    let file = assignment_file(&worker.config.node.data_dir);
    if let Err(error) = write_assignment(&file, &assignment.without_secrets()) {
        tracing::warn!(file = %file.display(), %error, "cannot save the assignment for the next start");
    }
    worker
        .cluster
        .saved_assignment
        .send_replace(Some(assignment));
}

fn write_assignment(file: &Path, assignment: &Assignment) -> io::Result<()> {
    let draft = file.with_extension("draft");
    durable_file::create(&draft, &serde_json::to_vec(assignment)?, 0o600)?;

    // The new name need not be on disk yet: after a power cut, the former assignment is good
    // enough, because it starts no task.
    fs::rename(&draft, file)
}

pub(super) fn delete_assignment(data_dir: &Path) {
    let _ = fs::remove_file(assignment_file(data_dir));
}

/// The generation of this run in the gossip: greater than all earlier ones, also if the clock was
/// set back. Otherwise other nodes would prefer the records of an earlier run.
pub(super) fn next_generation(data_dir: &Path, now: Timestamp) -> u64 {
    let path = data_dir.join("generation");
    let last = fs::read_to_string(&path)
        .ok()
        .and_then(|text| text.trim().parse::<u64>().ok());
    let generation = now.as_millis().max(last.unwrap_or(0).saturating_add(1));

    // Overwritten in place, which needs no free space.
    let saved = File::options()
        .write(true)
        .create(true)
        .truncate(false)
        .open(&path)
        .and_then(|file| {
            file.write_all_at(format!("{generation:20}\n").as_bytes(), 0)?;
            durable_file::wait_for_disk(|| file.sync_all())
        });
    if let Err(error) = saved {
        tracing::warn!(file = %path.display(), %error, "cannot save the generation; the gossip relies on the clock at the next start");
    }
    generation
}

fn assignment_file(data_dir: &Path) -> PathBuf {
    data_dir.join("assignment.json")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generations_increase_although_the_clock_is_set_back() {
        let dir = tempfile::tempdir().unwrap();
        let generations = [5000, 10, 10, 9000]
            .map(|now| next_generation(dir.path(), Timestamp::from_millis(now)));
        assert_eq!(generations, [5000, 5001, 5002, 9000]);
    }
}
