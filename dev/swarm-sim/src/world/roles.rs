//! Nodes that join, leave, get another role or are removed.

use std::time::Duration;

use rand::RngExt;
use swarm_state::Operation;
use swarm_state::spec::{Availability, NodeRole};
use swarm_state::worker::{ManagerState, RoleChange};

use super::{Failure, RequestId, World};
use crate::manager::{Manager, ManagerDisk, Request};
use crate::{Mutation, NodeIndex};

impl World {
    /// Starts all nodes except the late ones. The first one creates a swarm, the others join it.
    pub fn start(&mut self) {
        let first = NodeIndex(0);
        self.node_mut(first).set_up(
            vec![first.first_manager_addr()],
            Some(ManagerDisk::first_manager(first)),
        );
        self.power_on(first);
        self.request_cluster(first);

        let at_start = self
            .nodes
            .len()
            .saturating_sub(usize::from(self.config.late_nodes));
        for node in self.nodes().take(at_start).skip(1) {
            self.join(node);
        }
    }

    /// Starts a node, which joins the swarm.
    pub fn join(&mut self, node: NodeIndex) {
        if self.node(node).has_joined() {
            return;
        }

        let is_manager = node.0 < self.config.managers;
        let managers = self.manager_addresses();
        let disk = is_manager.then(|| ManagerDisk::new_manager(node.member_id(0)));
        self.node_mut(node).epochs.chain = self.chain.clone();
        self.node_mut(node).set_up(managers, disk);
        self.power_on(node);
        self.request_join(node, is_manager);
    }

    /// Lets a worker leave the swarm: its tasks end, and its gossip announces this. It does not
    /// start again.
    ///
    /// # Errors
    ///
    /// An invariant is violated.
    pub fn leave(&mut self, node: NodeIndex) -> Result<(), Failure> {
        self.note(format!("{node} leaves the swarm"));
        let now = self.now;
        if let Some(running) = self.running_mut(node) {
            running.worker.end_session();
            running.worker.leave();
            if let Some(gossip) = &mut running.gossip {
                gossip.leave(now);
            }
        }
        self.drain_outputs(node);
        self.run_for(LEAVE_TIME)?;
        self.forget_swarm(node);
        Ok(())
    }

    /// Makes a node a manager.
    pub fn promote(&mut self, node: NodeIndex) -> RequestId {
        self.note(format!("a user promotes {node}"));
        self.promoted.insert(node);
        self.queue_request(Request::SetRole {
            node,
            role: NodeRole::Manager,
        })
    }

    /// Makes a node a worker.
    pub fn demote(&mut self, node: NodeIndex) -> RequestId {
        self.note(format!("a user demotes {node}"));
        self.queue_request(Request::SetRole {
            node,
            role: NodeRole::Worker,
        })
    }

    /// Drains or pauses a node, or makes it active.
    pub fn set_availability(&mut self, node: NodeIndex, availability: Availability) -> RequestId {
        self.note(format!(
            "a user sets the availability of {node} to {availability}"
        ));
        self.queue_request(Request::SetAvailability { node, availability })
    }

    /// Whether a node runs, has completed its join, and has never been a manager or been asked to
    /// become one. Only such a node can [`leave`](Self::leave).
    pub fn can_leave(&self, node: NodeIndex) -> bool {
        let is_worker = node.0 >= self.config.managers && !self.promoted.contains(&node);
        is_worker && self.has_completed_join(node) && !self.node(node).is_suspended()
    }

    /// Whether a node runs and has got its first assignment.
    pub(crate) fn has_completed_join(&self, node: NodeIndex) -> bool {
        let worker = self.node(node).worker();
        worker.is_some_and(|worker| worker.assignment().is_some())
    }

    /// Removes a node that is down from the swarm. It learns this when it starts.
    pub fn remove_node(&mut self, node: NodeIndex) -> RequestId {
        self.note(format!("a user removes {node}"));
        self.request(Operation::RemoveNode {
            id: node.node_id(),
            force: false,
        })
    }

    /// The `swarm join` of a node that has never got an assignment has failed. The user repeats it
    /// with the present managers.
    pub(super) fn repeat_joins(&mut self) {
        let managers = self.manager_addresses();
        for node in self.nodes() {
            let is_waiting = self
                .node(node)
                .worker()
                .is_some_and(|worker| worker.assignment().is_none());
            if is_waiting {
                self.power_off(node);
                self.node_mut(node).set_managers(managers.clone());
                self.power_on(node);
            }
        }
    }

    pub(crate) fn managers(&self) -> Vec<NodeIndex> {
        self.nodes
            .iter()
            .filter(|node| node.has_manager())
            .map(|node| node.index)
            .collect()
    }

    pub(super) fn forget_swarm(&mut self, node: NodeIndex) {
        self.power_off(node);
        self.node_mut(node).forget_swarm();
    }

    /// Gives a node the role that the managers want. Returns whether it has changed.
    pub(super) fn follow_role(&mut self, node: NodeIndex) -> bool {
        let time = self.time_of(node);
        let Some(running) = self
            .nodes
            .get(node.index())
            .and_then(|node| node.running.as_ref())
        else {
            return false;
        };
        let Some(assignment) = running.worker.assignment() else {
            return false;
        };

        if assignment.epoch != self.node(node).epochs.own() {
            return false;
        }

        let manager = running.manager.as_ref();
        let state = manager.map(|manager| manager.member_state(assignment));
        match RoleChange::next(assignment, state) {
            None => return false,
            Some(RoleChange::Promote) => {
                let member = self.node_mut(node).next_member();
                self.note(format!("{node} becomes a manager"));
                let disk = ManagerDisk::new_manager(member);
                let seed = self.rng.random();
                let config = self.config.clone();
                self.node_mut(node).start_manager(disk, &config, time, seed);
                self.request_manager(node, member);
            }
            Some(RoleChange::TransferLeadership) => {
                let successor = manager.and_then(Manager::successor);
                return successor
                    .zip(self.manager_mut(node))
                    .is_some_and(|(to, manager)| manager.hand_over(time.now, to));
            }
            Some(RoleChange::Demote) => {
                if state != Some(ManagerState::Excluded) && !self.is_exclusion_confirmed(node) {
                    return false;
                }

                self.note(format!("{node} becomes a worker"));
                if let Some(running) = self.running_mut(node) {
                    running.manager = None;
                }
                self.states.daemon_ended(node);
            }
        }
        true
    }

    /// Whether a leader with the newest state confirms that a node is not in the Raft group. A real
    /// node learns this when it renews its certificate.
    fn is_exclusion_confirmed(&self, node: NodeIndex) -> bool {
        if self.config.mutation == Some(Mutation::DemotionNotConfirmed) {
            return true;
        }

        let leader = self.leader().and_then(|leader| self.node(leader).manager());
        leader.is_some_and(|leader| {
            let is_current = leader.is_ready() && leader.state().index() >= self.states.newest();
            is_current && !leader.raft_members().contains(&node.node_id())
        })
    }
}

/// Time in which the gossip distributes that a node leaves.
const LEAVE_TIME: Duration = Duration::from_secs(1);
