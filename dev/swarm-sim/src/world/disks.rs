//! Slow and hanging disks, and the check that managers commit in spite of them.

use std::time::Duration;

use super::{Failure, World};
use crate::check::Violation;
use crate::{DiskSpeed, NodeIndex};

impl World {
    /// Changes the time that the disk of a node needs for a write to the Raft log.
    pub fn set_disk_speed(&mut self, node: NodeIndex, speed: DiskSpeed) {
        if self.node(node).disk_speed() == speed {
            return;
        }
        self.note(format!("the disk of {node} is {speed:?}"));
        self.node_mut(node).set_disk_speed(speed);

        // Otherwise the disk would stay slow for up to two writes, while the checks take it for
        // fast.
        let now = self.now;
        if speed == DiskSpeed::Fast
            && let Some(manager) = self.manager_mut(node)
        {
            manager.hurry_writes(now);
        }
    }

    /// The managers with a vote, according to the leader.
    pub fn voters(&self) -> Vec<NodeIndex> {
        let leader = self.leader().and_then(|leader| self.node(leader).manager());
        let voters = leader.map(|leader| leader.raft().status().voters);
        voters
            .into_iter()
            .flatten()
            .filter_map(NodeIndex::of_member)
            .collect()
    }

    /// The latest term of all running managers.
    pub fn term(&self) -> u64 {
        self.nodes
            .iter()
            .filter_map(|node| node.manager())
            .map(|manager| manager.raft().status().term)
            .max()
            .unwrap_or(0)
    }

    /// Proposes a command at each of these managers, and runs until all have applied theirs.
    ///
    /// # Errors
    ///
    /// That takes longer than `limit`, or another invariant is violated.
    pub fn expect_commits(
        &mut self,
        managers: &[NodeIndex],
        limit: Duration,
    ) -> Result<(), Failure> {
        for node in managers {
            // In a real swarm, the leader inserts its time.
            let time = self.time_of(self.leader().unwrap_or(*node));
            if let Some(manager) = self.manager_mut(*node) {
                manager.send_probe(time);
            }
            self.drain_outputs(*node);
        }

        let result = self.run_until(limit, |world| world.first_waiting(managers).is_none());
        if let (Err(Failure::TimedOut { .. }), Some(node)) = (result, self.first_waiting(managers))
        {
            return self.violate(Violation::NoCommit { node, limit });
        }
        self.failed()
    }

    /// The first of these managers that has not applied its probe yet.
    fn first_waiting(&self, managers: &[NodeIndex]) -> Option<NodeIndex> {
        managers.iter().copied().find(|node| {
            let manager = self.node(*node).manager();
            manager.is_some_and(|manager| manager.awaits_probe())
        })
    }

    /// Ends the run with this violation, unless there was an earlier one.
    pub(crate) fn violate(&mut self, violation: Violation) -> Result<(), Failure> {
        self.note_managers();
        self.check(Err(violation));
        self.failed()
    }
}
