//! Collects the [`Finding`]s of a node, and logs their changes.

use std::{pin::pin, time::Duration};

use overlay_dataplane::health::Pace;
use swarm_diagnosis::{
    findings::{Cause, Finding, disk, host, log::FindingLog},
    wording::wording,
};
use swarm_io::{Publisher, Subscriber, files, tick};
use swarm_state::{RequestError, spec::NodeRole};

use super::{ActiveNode, RawNode, replaced_logs};

/// A disk is reported as hung after this long. An fsync can take a few seconds on one that is merely busy.
const HANG_TIME: Duration = Duration::from_secs(5);

/// The results of the checks that run for as long as the node does.
#[derive(Debug, Default)]
pub(super) struct LatestFindings {
    /// All findings, as of the last check.
    all: Publisher<Vec<Finding>>,
    /// The result of the last check of the data directory and its file system.
    disk: Publisher<Vec<Finding>>,
}

impl RawNode {
    /// Returns this node's current problems, each with a suggested fix. The list is empty on a healthy node.
    /// Findings are also logged when they appear and when they clear.
    #[must_use]
    pub fn findings(&self) -> Vec<Finding> {
        let mut findings = Vec::new();
        findings.extend(self.inner.findings.disk.get());
        let engine = self.inner.config.container_engine();
        findings.extend(engine.as_ref().and_then(host::examine_engine));
        #[cfg(feature = "unstable")]
        if let Some(engine) = self.engine().filter(|engine| engine.is_in_swarm_mode) {
            findings.push(host::engine_swarm_mode(&engine.socket));
        }

        if let Some(node) = self.active() {
            findings.extend(node.credentials().epochs.conflict());
            findings.extend(node.worker.session_finding());
            findings.extend(node.worker.diagnostics().host_findings());
            findings.extend(node.worker.gateway_finding());
            findings.extend(node.worker.attachments().cni_findings.get());
            findings.extend(node.worker.network().obstacle().as_ref().map(obstructed));
            findings.extend(self.stuck_promotion(&node));

            let keeper_failure = node.worker.data_plane().keeper_failure();
            findings.extend(keeper_failure.as_deref().map(unkept_sockets));

            if let Some(agent) = node.worker.gossip() {
                findings.extend(full_gossip(&agent.stats()));
            }

            findings.extend(node.worker.diagnostics().duplicates.findings());
            findings.extend(node.worker.diagnostics().network_findings());

            if let Some(manager) = &node.manager {
                manager.add_findings(&self.inner.config, &mut findings);
            }
        }

        findings.extend(self.clone_finding());
        findings
    }

    pub(crate) fn subscribe_to_findings(&self) -> Subscriber<Vec<Finding>> {
        self.inner.findings.all.subscribe()
    }

    fn stuck_promotion(&self, node: &ActiveNode) -> Option<Finding> {
        if !self.is_changing_to(NodeRole::Manager) {
            // The next promotion must not be blamed for this one's failure.
            node.forget_role_failure();
            return None;
        }

        let reason = if cfg!(feature = "manager") {
            node.role_failure()?
        } else {
            "it was built without the feature `manager`".to_owned()
        };
        Some(Finding::new(
            Cause::StuckPromotion,
            format!("this node was promoted, but is still a worker: {reason}"),
            "Fix that cause, or make the node a worker again",
        ))
    }

    /// Starts the background tasks for findings.
    pub(super) fn watch_findings(&self) {
        // The disk has its own task, so that a file system that hangs delays no other finding.
        let tasks = &self.inner.tasks;
        tasks.spawn_loop("disk checks", watch_disk(self.unowned()));
        tasks.spawn_loop("findings", log_changes(self.unowned()));
        tasks.spawn_loop("swarm findings", log_swarm_changes(self.unowned()));
    }
}

fn obstructed(obstacle: &RequestError) -> Finding {
    Finding::new(
        Cause::DataPlaneFailure,
        format!(
            "this node cannot connect workloads or hear of those on other nodes: {}",
            wording().message(obstacle)
        ),
        "Fix that cause; the node tries again every second",
    )
}

fn unkept_sockets(reason: &str) -> Finding {
    Finding::new(
        Cause::SocketsNotKept,
        format!(
            "the socket-keeper helper failed ({reason}), so restarting the daemon may drop DNS \
             queries and encrypted traffic"
        ),
        "Check that the daemon has /bin/sh, sleep, CAP_SYS_PTRACE, free disk space and a high enough open-file limit, then restart it",
    )
}

fn full_gossip(stats: &overlay_gossip::Stats) -> Option<Finding> {
    let problem = if stats.are_tables_full {
        "gossip has reached its memory limit and refuses new records, so this node may not reach \
         new workloads of other nodes"
    } else if stats.is_member_list_full {
        "gossip has reached its limit of members, so this node may not reach new nodes"
    } else {
        return None;
    };

    Some(Finding::new(
        Cause::FullGossip,
        problem,
        "If the swarm has thousands of nodes or tens of thousands of workloads, make it smaller. \
         Otherwise a node may be compromised: remove that node, then stop every daemon before \
         you start any again",
    ))
}

async fn watch_disk(node: RawNode) {
    let data_dir = &node.inner.config.data_dir;
    let set_findings = |findings| drop(node.inner.findings.disk.set(findings));
    let mut write_times = disk::WriteTimes::default();

    // Queue the checks under their own path, so that they hold up no other file but shutdown still waits for
    // the last one before releasing the directory.
    let turn = data_dir.join("disk-check");

    loop {
        let is_write_due = needs_write_test(&node, &mut write_times);
        let dir = data_dir.clone();
        let access = files::with(&turn, move |_| {
            let write_time = is_write_due.then(|| disk::write_and_sync(&dir));
            (
                write_time,
                disk::examine(&dir),
                replaced_logs::findings(&dir),
            )
        });

        let report_hang = |finding| set_findings(vec![finding]);
        let (write_time, finding, mut findings) =
            disk::report_if_hanging(data_dir, HANG_TIME, pin!(access), report_hang).await;

        if let Some(duration) = write_time {
            write_times.record(duration);
        }
        findings.extend(finding.or_else(|| write_times.finding(data_dir)));
        set_findings(findings);
        tick(Pace::LONG_ROUND).await;
    }
}

/// Every fsync wears an SD card, so the disk is only tested on request or under suspicion.
fn needs_write_test(node: &RawNode, write_times: &mut disk::WriteTimes) -> bool {
    let Some(node) = node.active() else {
        return write_times.is_test_due(None);
    };

    let log_write = node.manager.as_ref().map(|manager| manager.write_time());
    node.worker.diagnostics().take_was_asked() || write_times.is_test_due(log_write)
}

async fn log_changes(node: RawNode) {
    let mut log = FindingLog::default();
    loop {
        log.update(publish(&node));
        let slowdown = node
            .active()
            .and_then(|node| node.worker.gossip())
            .map_or(1, |gossip| gossip.stats().slowdown);
        tick(Pace::ROUND * slowdown.max(1)).await;
    }
}

async fn log_swarm_changes(node: RawNode) {
    let mut log = FindingLog::default();
    loop {
        let manager = node.active().and_then(|node| node.manager.clone());
        match manager.and_then(|manager| manager.findings_to_log()) {
            Some(findings) => log.update(findings),
            None => log = FindingLog::default(),
        }
        tick(Pace::LONG_ROUND).await;
    }
}

/// Passes the current findings to subscribers and to the worker, which reports them to the managers.
fn publish(node: &RawNode) -> Vec<Finding> {
    let findings = node.findings();
    node.inner.findings.all.set_if_different(findings.clone());
    if let Some(node) = node.active() {
        node.worker.diagnostics().findings.set(findings.clone());
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gossip_is_reported_for_as_long_as_it_is_full() {
        let mut stats = overlay_gossip::Stats::default();
        for (tables, members) in [(true, false), (false, true), (false, false)] {
            stats.are_tables_full = tables;
            stats.is_member_list_full = members;

            let cause = full_gossip(&stats).map(|finding| finding.cause);
            assert_eq!(cause, (tables || members).then_some(Cause::FullGossip));
        }
    }
}
