//! Recoveries, and the greetings by which nodes learn of them.

use std::time::Duration;

use rand::RngExt;
use swarm_state::epochs::{Decision, EpochChain, LogPosition, Observer, RaftView, Role};
use swarm_state::object::Epoch;

use super::World;
use crate::check::{StateCheck, Violation};
use crate::manager::Manager;
use crate::message::Message;
use crate::{Mutation, NodeIndex};

impl World {
    /// Lets a manager continue alone after the others were lost, as `docker swarm init --force-new-cluster`.
    /// From now on, the invariants of the log concern only its group.
    pub fn force_new_cluster(&mut self, node: NodeIndex) {
        self.note(format!("{node} is forced to continue alone"));
        self.begin_epoch(node, false);

        // What only the other managers had is lost.
        self.chain = self.node(node).epochs.chain.clone();
        self.states = StateCheck::default();
        self.power_on(node);
    }

    /// Forces a new cluster on a manager, or restores its state as a backup, although the others still work.
    /// The invariants keep concerning them.
    pub fn recover_by_mistake(&mut self, node: NodeIndex, is_restore: bool) {
        self.note(format!("{node} is recovered beside the working cluster"));
        self.begin_epoch(node, is_restore);
        self.power_on(node);
    }

    /// The operator runs `join` on all nodes that are in the wrong epoch. Returns their number.
    pub fn resolve_conflict(&mut self) -> usize {
        let mut strays: Vec<NodeIndex> = self.nodes().collect();
        strays.retain(|node| self.is_up(*node) && !self.has_authority(*node));
        for node in &strays {
            self.enter_epoch(*node, self.chain.clone());
        }
        strays.len()
    }

    /// Whether a node is in the epoch that should be in charge.
    pub(super) fn has_authority(&self, node: NodeIndex) -> bool {
        self.epoch_of(node) == self.chain.epoch
    }

    /// Whether the assignment of a node comes from that epoch.
    pub(super) fn is_up_to_date(&self, node: NodeIndex) -> bool {
        self.node(node).epochs.obeyed == self.chain.epoch
    }

    /// Whether the handshake of this message's connection would have succeeded.
    pub(super) fn is_accepted(
        &mut self,
        from: NodeIndex,
        to: NodeIndex,
        message: &Message,
    ) -> bool {
        if self.epoch_of(from) != self.epoch_of(to) {
            return self.config.mutation == Some(Mutation::FormerManagersObeyed);
        }

        let leads = self
            .node(from)
            .manager()
            .is_some_and(|manager| manager.leads());
        if leads && matches!(message, Message::FromLeader(_)) {
            self.node_mut(to).epochs.memory.last_leader_message = Some(self.now);
        }
        true
    }

    /// Every node greets the managers of other epochs that it can reach.
    pub(super) fn greet_other_epochs(&mut self) {
        if self.now < self.next_greetings {
            return;
        }
        self.next_greetings = self.now + GREETING_INTERVAL;

        for node in self.nodes() {
            for manager in self.nodes() {
                if self.epoch_of(node) != self.epoch_of(manager) && self.can_greet(node, manager) {
                    self.greet(node, manager);
                }
            }
        }
    }

    /// A node has a new assignment.
    pub(super) fn check_epoch(&mut self, node: NodeIndex) {
        let worker = self.node(node).worker();
        let Some(epoch) = worker.and_then(|worker| Some(worker.assignment()?.epoch)) else {
            return;
        };

        let epochs = &mut self.node_mut(node).epochs;
        let former = std::mem::replace(&mut epochs.obeyed, epoch);
        if epoch != former && epochs.is_past(epoch) {
            self.check(Err(Violation::FormerManagerObeyed { node }));
        }
    }

    fn greet(&mut self, node: NodeIndex, manager: NodeIndex) {
        let epoch = self.epoch_of(manager);
        match self.decide(node, manager) {
            Decision::Follow => {
                if self.has_authority(node) {
                    self.check(Err(Violation::WorkingClusterLeft { node }));
                }
                self.enter_epoch(node, self.node(manager).epochs.chain.clone());
            }
            Decision::Refuse => {
                let refused = &mut self.node_mut(node).epochs.refused;
                if !refused.contains(&epoch) {
                    refused.push(epoch);
                }
            }
            Decision::Ignore | Decision::ExpectFollower | Decision::Wait => {}
        }
    }

    fn decide(&self, node: NodeIndex, other: NodeIndex) -> Decision {
        let epochs = &self.node(node).epochs;
        if self.config.mutation == Some(Mutation::RecoveriesObeyed)
            && !epochs.is_past(self.epoch_of(other))
        {
            return Decision::Follow;
        }

        let observer = Observer {
            status: &epochs.status(self.now),
            left: &epochs.left,
            refused: &epochs.refused,
            role: self.role_in_epoch(node),
        };
        let status = self.node(other).epochs.status(self.now);
        let manager = self
            .node(other)
            .manager()
            .expect("only managers are greeted");
        observer.decide(other.node_id(), &status, raft_view(manager))
    }

    fn role_in_epoch(&self, node: NodeIndex) -> Role<'_> {
        if let Some(manager) = self.node(node).manager() {
            return Role::Manager {
                state: manager.state(),
                raft: raft_view(manager),
            };
        }

        let epoch = self.epoch_of(node);
        let has_manager = self
            .nodes()
            .any(|manager| self.epoch_of(manager) == epoch && self.can_greet(node, manager));
        Role::Worker { has_manager }
    }

    fn can_greet(&self, node: NodeIndex, manager: NodeIndex) -> bool {
        let runs = |node| self.is_up(node) && !self.node(node).is_suspended();
        let is_cut = self.net.is_cut(node, manager) || self.net.is_cut(manager, node);
        runs(node) && runs(manager) && !is_cut && self.node(manager).manager().is_some()
    }

    fn begin_epoch(&mut self, node: NodeIndex, is_restore: bool) {
        self.stop_daemon(node);
        let at = self.time_of(node).at;
        let epoch = Epoch::from_random(self.rng.random());
        self.node_mut(node).begin_epoch(epoch, is_restore, at);
    }

    fn enter_epoch(&mut self, node: NodeIndex, chain: EpochChain) {
        self.note(format!("{node} enters the epoch {}", chain.epoch));
        let managers = self
            .managers()
            .into_iter()
            .filter(|manager| self.epoch_of(*manager) == chain.epoch)
            .map(|manager| self.manager_address(manager))
            .collect();

        self.stop_daemon(node);
        self.node_mut(node).enter_epoch(chain, managers);
        self.power_on(node);
    }

    fn epoch_of(&self, node: NodeIndex) -> Epoch {
        self.node(node).epochs.own()
    }
}

fn raft_view(manager: &Manager) -> RaftView {
    let status = manager.raft().status();
    RaftView {
        has_leader: status.leader.is_some(),
        committed: LogPosition {
            term: status.commit_term,
            index: status.commit,
        },
    }
}

const GREETING_INTERVAL: Duration = Duration::from_secs(2);
