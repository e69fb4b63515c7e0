//! Followers relay the sessions of workers that do not reach the leader.

use super::World;
use crate::message::{Frame, LeaderMessage, Message, Relayed};
use crate::{Mutation, NodeIndex};

impl World {
    /// Sends a message of a leader the way that the worker's messages have come.
    pub(super) fn send_to_worker(
        &mut self,
        leader: NodeIndex,
        worker: NodeIndex,
        frame: Frame<LeaderMessage>,
    ) {
        if matches!(frame.body, LeaderMessage::Heartbeat) {
            self.note_session(leader, worker);
        }

        match self.relays.get(&(worker, frame.session)) {
            Some(&follower) => {
                let message = Message::Relayed(worker, Relayed::FromLeader(frame));
                self.send(leader, follower, message);
            }
            None => self.send(leader, worker, Message::FromLeader(frame)),
        }
    }

    /// Handles a message of a relayed session that has arrived at `node`.
    pub(super) fn relay(
        &mut self,
        from: NodeIndex,
        node: NodeIndex,
        worker: NodeIndex,
        message: Relayed,
    ) {
        let Some(manager) = self.node(node).manager() else {
            return;
        };
        let leader = if self.config.mutation == Some(Mutation::SessionsNotRelayed) {
            None
        } else {
            manager
                .raft()
                .status()
                .leader
                .and_then(NodeIndex::of_member)
        };

        match (message, leader) {
            (Relayed::FromWorker(frame), Some(leader)) if leader != node => {
                let message = Message::Relayed(worker, Relayed::ToLeader(frame));
                self.send(node, leader, message);
            }
            // This manager answers by itself: it leads, or knows no leader.
            (Relayed::FromWorker(frame), _) => {
                self.relays.remove(&(worker, frame.session));
                self.deliver_to_swarm(worker, node, Message::FromWorker(frame));
            }
            (Relayed::ToLeader(frame), _) => {
                self.relays.insert((worker, frame.session), from);
                self.deliver_to_swarm(worker, node, Message::FromWorker(frame));
            }
            (Relayed::FromLeader(frame), _) => self.send(node, worker, Message::FromLeader(frame)),
        }
    }
}
