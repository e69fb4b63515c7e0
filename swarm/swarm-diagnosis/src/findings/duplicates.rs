//! Tracks clones: hosts that use another node's identity. The managers and the original node report them.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use swarm_state::NodeId;

use super::{Cause, Finding};
use crate::{clock, wording::wording};

/// A clone announces itself every few seconds, so one that is quiet for this long has gone away.
const RETENTION: Duration = Duration::from_secs(15);
/// The addresses come from other nodes, so their number has to be bounded.
const MAX_COPIES: usize = 16;

/// When each clone was last heard from, by node and address.
#[derive(Debug, Default)]
pub struct Duplicates(Mutex<BTreeMap<(NodeId, IpAddr), Instant>>);

impl Duplicates {
    /// Notes that the host at `copy` has just used the identity of `node`.
    pub fn record(&self, node: NodeId, copy: IpAddr) {
        let mut copies = self.recent();
        if copies.len() < MAX_COPIES || copies.contains_key(&(node, copy)) {
            copies.insert((node, copy), clock::instant());
        }
    }

    /// Returns a finding for each clone that was heard from recently.
    pub fn findings(&self) -> Vec<Finding> {
        let copies = self.recent();
        let findings = copies.keys().map(|(node, copy)| {
            Finding::new(
                Cause::DuplicateNode,
                format!(
                    "the host at {copy} is a clone of node {node}: it has a copy of that node's \
                     data directory, and is refused as a duplicate"
                ),
                // The address is only the peer's claim, so the operator must verify it before acting.
                wording().reset_clone(*copy),
            )
            .about(copy.to_string())
        });
        findings.collect()
    }

    fn recent(&self) -> MutexGuard<'_, BTreeMap<(NodeId, IpAddr), Instant>> {
        let mut copies = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let now = clock::instant();
        copies.retain(|_, last| now < *last + RETENTION);
        copies
    }
}
