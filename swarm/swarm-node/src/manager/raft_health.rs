//! Whether a manager's disk and state machine keep up with the Raft log.

use std::{path::Path, time::Duration};

use overlay_raft::Health;
use swarm_diagnosis::findings::{Cause, Finding};

/// Leaves room for a busy disk, where an occasional write takes a second.
const LONG_WAIT: Duration = Duration::from_secs(2);

/// Reports a manager that is stuck. A full disk is reported separately.
pub(crate) fn examine(health: &Health, data_dir: &Path) -> Option<Finding> {
    let dir = data_dir.display();
    if health.apply_wait >= LONG_WAIT {
        let seconds = health.apply_wait.as_secs();
        return Some(Finding::new(
            Cause::StuckManager,
            format!(
                "this manager has applied no change for {seconds} s, although changes are pending"
            ),
            "Check the CPU and memory of this host. If this persists, restart the daemon",
        ));
    }

    // On a disk that is known to be slow, a write may take longer.
    if health.is_disk_full || health.disk_wait < LONG_WAIT.max(health.write_time * 2) {
        return None;
    }

    let seconds = health.disk_wait.as_secs();
    let problem = format!(
        "the disk of {dir} hangs: a write has not finished for {seconds} s, so this manager does not count towards the quorum"
    );
    Some(Finding::new(
        Cause::SlowDisk,
        problem,
        "Look for disk errors with \"dmesg\" and for other load with \"iostat -x\"; the manager recovers automatically",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_write_is_a_hang_unless_the_disk_is_known_to_be_slow() {
        assert_eq!(problem(900, 100), None);
        assert!(problem(3000, 0).unwrap().contains("hangs"));
        assert_eq!(problem(3000, 4000), None);
    }

    /// For these milliseconds of the present write and of the last one.
    fn problem(present: u64, last: u64) -> Option<String> {
        let mut health = Health::default();
        health.disk_wait = Duration::from_millis(present);
        health.write_time = Duration::from_millis(last);
        examine(&health, Path::new("/data")).map(|finding| finding.problem)
    }
}
