//! Finds the nodes that have gone silent between receiving their certificate and their first session.

use std::time::{Duration, Instant};

use super::Leader;
use crate::{NodeId, State};

impl Leader {
    /// Returns a node whose join should be abandoned. It has never had a workload, so it loses nothing.
    pub(super) fn failed_join(&mut self, now: Instant, state: &State) -> Option<NodeId> {
        let last_seen = std::mem::take(&mut self.joining);
        for node in state.nodes().values() {
            if node.is_joining() && node.id != self.node {
                let seen = last_seen.get(&node.id).copied().unwrap_or(now);
                self.joining.insert(node.id, seen.max(self.since));
            }
        }

        let (failed, _) = self
            .joining
            .iter()
            .find(|(_, seen)| now > **seen + JOIN_SILENCE)?;
        Some(*failed)
    }
}

/// A joining node waits no longer than this for a session, so by then it has given up too.
const JOIN_SILENCE: Duration = Duration::from_secs(60);
