//! What the orchestrator keeps in the store.
//!
//! | key | value | written by |
//! |---|---|---|
//! | `jobs/NAME` | a [`Job`] in JSON | any manager |
//! | `placements/NAME` | the id of the job's host | the leader |
//! | `leader` | its host name | the leader |
//! | `private/outbox/ID/reports/NAME` | the job's address, or why it does not run | that host |

use std::time::Duration;

use serde::{Deserialize, Serialize};
use swarm_node::store::{KeyValue, Watch, outbox_prefix};
use swarm_node::{Id, Node};
use tokio::time::timeout;

use crate::Result;

pub(crate) const JOBS: &str = "jobs/";
pub(crate) const PLACEMENTS: &str = "placements/";
pub(crate) const LEADER: &str = "leader";
pub(crate) const NETWORKS: [&str; 2] = ["app", "batch"];

/// A program to keep running. Jobs named `web-…` join the service `web`, and those named `…-vm` get a TAP
/// device instead of a network namespace.
#[derive(Deserialize, Serialize)]
pub(crate) struct Job {
    pub(crate) network: String,
    pub(crate) command: Vec<String>,
}

/// Returns the prefix of a host's reports. They are in its outbox, which even a worker may write.
pub(crate) fn reports(host: Id) -> String {
    outbox_prefix(host) + "reports/"
}

/// Everything that this node may read. With a single watch, jobs and placements are from the same revision.
pub(crate) struct State {
    watch: Watch,
}

impl State {
    pub(crate) fn new(node: &Node) -> Self {
        Self {
            watch: node.store().watch(""),
        }
    }

    /// Waits for a change, but not for long, because hosts and programs fail without writing to the store.
    ///
    /// It does not return while this host is cut off from the leader. Its jobs keep running in that case,
    /// but it must not start any, since they may have been moved.
    pub(crate) async fn refresh(&mut self) -> Result<()> {
        if let Ok(update) = timeout(Duration::from_secs(2), self.watch.next()).await {
            update?;
        }
        while self.watch.is_stale() {
            self.watch.next().await?;
        }
        Ok(())
    }

    /// Returns the entries below a prefix, each with the name of its job.
    pub(crate) fn list(&self, prefix: &str) -> impl Iterator<Item = (&str, &KeyValue)> {
        self.watch
            .entries()
            .filter_map(move |entry| Some((entry.key.strip_prefix(prefix)?, entry)))
    }

    pub(crate) fn get(&self, prefix: &str, job: &str) -> Option<&str> {
        str::from_utf8(&self.watch.get(format!("{prefix}{job}"))?.value).ok()
    }

    pub(crate) fn host_of(&self, job: &str) -> Option<Id> {
        self.get(PLACEMENTS, job)?.parse().ok()
    }
}
