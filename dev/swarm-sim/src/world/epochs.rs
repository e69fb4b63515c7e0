//! Forced new clusters, and the greetings by which nodes learn of them.

use swarm_state::object::Epoch;

use super::World;
use crate::check::{StateCheck, Violation};
use crate::message::Message;
use crate::{Mutation, NodeIndex};

impl World {
    /// Lets a manager continue alone, as `docker swarm init --force-new-cluster`. From now on, the
    /// invariants of the log concern only its group.
    pub fn force_new_cluster(&mut self, node: NodeIndex) {
        if self.node(node).manager().is_none() {
            return;
        }
        self.note(format!("{node} is forced to continue alone"));
        self.stop_daemon(node);

        let at = self.time_of(node).at;
        let known = self.node(node).epochs.known;
        self.epoch = known.next(at, self.manager_address(node));
        let epoch = self.epoch;
        self.node_mut(node).begin_epoch(epoch, at);

        // What only the other managers had is lost.
        self.states = StateCheck::default();
        self.power_on(node);
    }

    /// Whether the manager of a node belongs to the newest epoch.
    pub(super) fn has_authority(&self, node: NodeIndex) -> bool {
        self.node(node).epochs.manager == self.epoch
    }

    /// Whether the assignment of a node comes from the newest epoch.
    pub(super) fn is_up_to_date(&self, node: NodeIndex) -> bool {
        self.node(node).epochs.obeyed == self.epoch
    }

    /// Both ends of a connection learn the greater of their epochs. Returns whether the message is
    /// accepted.
    pub(super) fn greet(&mut self, from: NodeIndex, to: NodeIndex, message: &Message) -> bool {
        if self.config.mutation == Some(Mutation::FormerManagersObeyed) {
            return true;
        }

        let newest = self.node(from).epochs.known.max(self.node(to).epochs.known);
        for node in [from, to] {
            self.learn_epoch(node, newest);
        }
        matches!(message, Message::FromWorker(_)) || self.node(from).epochs.manager == newest
    }

    /// A node has a new assignment.
    pub(super) fn check_epoch(&mut self, node: NodeIndex) {
        let worker = self.node(node).worker();
        let Some(epoch) = worker.and_then(|worker| Some(worker.assignment()?.epoch)) else {
            return;
        };

        let former = std::mem::replace(&mut self.node_mut(node).epochs.obeyed, epoch);
        if epoch < former {
            self.check(Err(Violation::FormerManagerObeyed { node }));
        }
    }

    fn learn_epoch(&mut self, node: NodeIndex, epoch: Epoch) {
        if !self.is_up(node) {
            return;
        }
        self.node_mut(node).epochs.known = epoch;

        let is_replaced = self.node(node).epochs.manager < epoch;
        if is_replaced
            && let Some(running) = self.running_mut(node)
            && running.manager.take().is_some()
        {
            self.note(format!("{node} learns that it is a former manager"));
        }
    }
}
