//! Collects the [`Finding`]s of a node, and logs their changes.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use tokio::{task::spawn_blocking, time::sleep};

use super::{Inner, Node, duplicate, lock};
use crate::findings::{Finding, disk, log::FindingLog, raft_health};

/// The log lags at most this long behind [`Node::findings`], and that behind the disk.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl Node {
    /// The present problems of this node, each with its remedy; empty on a healthy node. The node
    /// also logs them when they begin and when they end.
    #[must_use]
    pub fn findings(&self) -> Vec<Finding> {
        let mut findings = Vec::new();
        findings.extend(lock(&self.inner.disk_finding).clone());

        if let Some(node) = self.active() {
            let identity = node.worker.managers.credentials().identity;
            findings.extend(node.worker.managers.contact.finding(identity.subject()));
            findings.extend(node.manager.as_ref().and_then(|it| it.replacement()));

            if let Some(manager) = &node.manager {
                let data_dir = &self.inner.config.data_dir;
                findings.extend(raft_health::examine(&manager.raft.health(), data_dir));
            }

            // A manager hears of its own copies in two ways.
            let mut copies = node.worker.duplicates.findings();
            for copy in node.manager.iter().flat_map(|it| it.duplicates.findings()) {
                if !copies.contains(&copy) {
                    copies.push(copy);
                }
            }
            findings.append(&mut copies);
        } else {
            findings.extend(duplicate::finding(&self.inner.config.data_dir));
        }

        findings
    }

    /// Starts the background tasks for findings. They end with the last handle of the node.
    pub(super) fn watch_findings(&self) {
        // The disk has its own task, so that a file system that hangs delays no other finding.
        tokio::spawn(watch_disk(Arc::downgrade(&self.inner)));
        tokio::spawn(log_changes(Arc::downgrade(&self.inner)));
    }
}

async fn watch_disk(node: Weak<Inner>) {
    while let Some(data_dir) = node.upgrade().map(|node| node.config.data_dir.clone()) {
        let examined = spawn_blocking(move || disk::examine(&data_dir)).await;
        if let (Ok(finding), Some(node)) = (examined, node.upgrade()) {
            *lock(&node.disk_finding) = finding;
        }
        sleep(CHECK_INTERVAL).await;
    }
}

async fn log_changes(node: Weak<Inner>) {
    let mut log = FindingLog::default();
    while let Some(findings) = node.upgrade().map(|inner| Node { inner }.findings()) {
        log.update(findings);
        sleep(CHECK_INTERVAL).await;
    }
}
