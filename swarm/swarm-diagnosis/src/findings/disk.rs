//! Whether the node can write to its data directory.

use std::{
    fs::File,
    path::Path,
    time::{Duration, Instant},
};

use nix::{
    sys::statvfs::{FsFlags, Statvfs, statvfs},
    unistd::geteuid,
};
use overlay_dataplane::health::Pace;
use swarm_io::files;
use tokio::time::timeout;

use super::{Cause, Finding};
use crate::clock;

/// With less free space, the next write of the Raft log or of an assignment may fail.
const MIN_FREE_BYTES: u128 = 1 << 20;
/// Below this, a single image or a day of logs can fill the disk.
const LOW_FREE_BYTES: u128 = 500 << 20;

/// A busy disk can take a second for an occasional write, so one slow write is not reported.
const SLOW_WRITES_IN_A_ROW: u32 = 3;

/// The durations of the last calls of [`write_and_sync`].
#[derive(Debug, Default)]
pub struct WriteTimes {
    last: Duration,
    slow_in_a_row: u32,
    tested: Option<Instant>,
    log_write: Option<Duration>,
}

impl WriteTimes {
    /// Adds the duration of a write.
    pub fn record(&mut self, duration: Duration) {
        self.last = duration;
        self.tested = Some(clock::instant());
        if duration < files::SLOW_OPERATION {
            self.slow_in_a_row = 0;
        } else {
            self.slow_in_a_row = self.slow_in_a_row.saturating_add(1);
        }
    }

    /// Whether real writes or the last test give reason for another. `log_write` is the duration of a manager's
    /// last write to its Raft log.
    pub fn is_test_due(&mut self, log_write: Option<Duration>) -> bool {
        let is_new = std::mem::replace(&mut self.log_write, log_write) != log_write;
        match self.slow_in_a_row {
            0 => {
                (is_new && log_write >= Some(files::SLOW_OPERATION))
                    || files::were_slow_within(Pace::LONG_ROUND)
            }
            1..SLOW_WRITES_IN_A_ROW => true,
            SLOW_WRITES_IN_A_ROW.. => self
                .tested
                .is_none_or(|at| at + Pace::SLOW <= clock::instant()),
        }
    }

    /// Reports a disk whose recent writes were slow.
    pub fn finding(&self, data_dir: &Path) -> Option<Finding> {
        if self.slow_in_a_row < SLOW_WRITES_IN_A_ROW {
            return None;
        }

        let dir = data_dir.display();
        let seconds = self.last.as_secs_f32();
        Some(Finding::new(
            Cause::SlowDisk,
            format!(
                "the disk of {dir} is slow: an fsync takes {seconds:.1} s, which delays each change on this node"
            ),
            "Look for disk errors with \"dmesg\" and for other load with \"iostat -x\"",
        ))
    }
}

/// Checks the file system of the data directory. This blocks if a network file system is unreachable.
pub fn examine(data_dir: &Path) -> Option<Finding> {
    let file_system = statvfs(data_dir).ok()?;
    let dir = data_dir.display();

    if file_system.flags().contains(FsFlags::ST_RDONLY) {
        return Some(Finding::new(
            Cause::ReadOnlyDisk,
            format!("the disk of {dir} is read-only, so this node cannot save its state"),
            "Look for disk errors with \"dmesg\", and remount the file system read-write",
        ));
    }

    let Some(missing) = missing_resource(&file_system) else {
        let left = scarce_resource(&file_system)?;
        return Some(Finding::new(
            Cause::NearlyFullDisk,
            format!(
                "the disk of {dir} is nearly full ({left} left); once it is full, this node cannot save its state"
            ),
            "Enlarge that disk, or free space on it outside the data directory",
        ));
    };
    Some(Finding::new(
        Cause::FullDisk,
        format!("the disk of {dir} is full ({missing}), so this node cannot save its state"),
        "Free space on that disk outside the data directory; the node then recovers automatically",
    ))
}

/// Measures how long it takes to update and fsync the directory's timestamp, which works even on a full
/// disk. Blocks while the disk hangs. Errors are ignored because [`examine`] reports their usual causes.
pub fn write_and_sync(data_dir: &Path) -> Duration {
    let start = clock::instant();
    let now = clock::system_now();
    if let Ok(dir) = File::open(data_dir) {
        let _ = dir.set_modified(now);
        let _ = dir.sync_all();
    }
    clock::instant() - start
}

/// Waits for `access` to finish, and calls `report` in the meantime if it takes longer than `time_limit`.
pub async fn report_if_hanging<T>(
    data_dir: &Path,
    time_limit: Duration,
    mut access: impl Future<Output = T> + Unpin,
    report: impl FnOnce(Finding),
) -> T {
    if let Ok(result) = timeout(time_limit, &mut access).await {
        return result;
    }

    let dir = data_dir.display();
    report(Finding::new(
        Cause::SlowDisk,
        format!("the disk of {dir} hangs, so this node cannot save its state or start tasks"),
        "Look for disk errors with \"dmesg\" and for other load with \"iostat -x\"; the node recovers automatically",
    ));
    access.await
}

/// What the file system has run out of, if anything.
fn missing_resource(file_system: &Statvfs) -> Option<&'static str> {
    // A file system without a limit reports a total of 0.
    if file_system.blocks() > 0 && free_bytes(file_system) < MIN_FREE_BYTES {
        Some("no space left")
    } else if file_system.files() > 0 && file_system.files_free() == 0 {
        Some("no inodes left")
    } else {
        None
    }
}

/// The remaining space or inodes, if they are low both in absolute terms and relative to the disk's size.
fn scarce_resource(file_system: &Statvfs) -> Option<String> {
    let total_bytes = u128::from(file_system.blocks()) * u128::from(file_system.fragment_size());
    let free_bytes = free_bytes(file_system);
    let free_inodes = file_system.files_free();

    if free_bytes < LOW_FREE_BYTES.min(total_bytes / 10) {
        Some(format!("{} MiB", free_bytes >> 20))
    } else if free_inodes < (file_system.files() / 10).min(1000) {
        Some(format!("{free_inodes} inodes"))
    } else {
        None
    }
}

fn free_bytes(file_system: &Statvfs) -> u128 {
    // Root may also use the blocks that the file system reserves.
    let free_blocks = if geteuid().is_root() {
        file_system.blocks_free()
    } else {
        file_system.blocks_available()
    };
    u128::from(free_blocks) * u128::from(file_system.fragment_size())
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use tokio::sync::oneshot;

    use super::*;

    #[test]
    fn a_disk_is_slow_only_while_its_writes_stay_slow() {
        let mut times = WriteTimes::default();
        let slow = [900, 900, 5, 900, 900, 900, 5].map(|millis| {
            times.record(Duration::from_millis(millis));
            times.finding(Path::new("/data")).is_some()
        });
        assert_eq!(slow, [false, false, false, false, false, true, false]);
    }

    #[test]
    fn a_disk_is_tested_from_a_slow_write_until_the_matter_is_settled() {
        let slow = Duration::from_secs(1);
        for (result, expected) in [(Duration::ZERO, 1), (slow, SLOW_WRITES_IN_A_ROW)] {
            let mut times = WriteTimes::default();
            assert!(!times.is_test_due(None));

            let mut tests = 0;
            while tests < 10 && times.is_test_due(Some(slow)) {
                times.record(result);
                tests += 1;
            }
            assert_eq!(tests, expected);
        }
    }

    #[test]
    fn only_an_access_that_does_not_finish_is_reported() {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_time().build().unwrap();
        let dir = Path::new("/data");
        let limit = Duration::from_millis(1);

        let finished = report_if_hanging(dir, limit, ready(()), |finding| panic!("{finding}"));
        runtime.block_on(finished);

        // This access ends only after the report.
        let (reports, access) = oneshot::channel();
        let hanging =
            report_if_hanging(dir, limit, access, |finding| reports.send(finding).unwrap());
        assert_eq!(runtime.block_on(hanging).unwrap().cause, Cause::SlowDisk);
    }
}
