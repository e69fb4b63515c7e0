//! The event loop: advances the clock and handles the outputs of nodes.

use std::net::SocketAddr;
use std::time::Instant;

use bytes::Bytes;
use overlay_gossip::{Action, Membership, Output, Phase, RecordKey, Transmit};
use overlay_raft::Consensus;
use swarm_state::{NetworkId, TaskId};

use super::deliver::DialRequest;
use super::{Failure, World};
use crate::NodeIndex;
use crate::check::{Applied, Violation};
use crate::manager::ManagerOutput;
use crate::message::{Message, Relayed};
use crate::node::{ENDPOINTS, Node};
use crate::worker::WorkerOutput;

impl World {
    /// Advances the clock to the next event. Returns whether there is one before `end`.
    pub(super) fn advance(&mut self, end: Instant) -> Result<bool, Failure> {
        self.failed()?;

        let message = self.queue.next_time();
        let timeouts = self.nodes.iter().filter_map(Node::poll_timeout);
        let request = self.poll_request_timeout();
        let next = timeouts
            .chain(message)
            .chain(request)
            .chain(self.poll_clone_timeout())
            .min()
            .filter(|next| *next < end);
        self.now = self.now.max(next.unwrap_or(end));
        if next.is_none() {
            return Ok(false);
        }

        while let Some(delivery) = self.queue.pop_due(self.now) {
            self.deliver(delivery.from, delivery.to, delivery.message);
        }
        self.send_next_request();
        self.handle_clone_timeout();
        self.greet_other_epochs();

        let now = self.now;
        for node in self.nodes() {
            if self.node(node).poll_timeout().is_some_and(|at| at <= now) {
                let time = self.time_of(node);
                self.node_mut(node).handle_timeout(time);
                self.drain_outputs(node);
            }
        }
        self.check_attachments();
        Ok(true)
    }

    /// Handles all outputs of a node.
    pub(super) fn drain_outputs(&mut self, node: NodeIndex) {
        loop {
            let time = self.time_of(node);
            let Some(running) = &mut self.node_mut(node).running else {
                return;
            };
            if let Some(output) = running.worker.poll_output() {
                self.handle_worker_output(node, output);
            } else if let Some(output) = running.manager.as_mut().and_then(|m| m.poll_output(time))
            {
                self.handle_manager_output(node, output);
            } else if let Some(output) = running.gossip.as_mut().and_then(Membership::poll_output) {
                self.handle_gossip_output(node, output);
            } else if !self.handle_changes(node)
                && !self.follow_role(node)
                && !self.check_hosts(node)
            {
                return;
            }
        }
    }

    /// Passes changes of the gossip to worker, manager and checks. Returns whether this can cause
    /// outputs.
    fn handle_changes(&mut self, node: NodeIndex) -> bool {
        let time = self.time_of(node);
        let Some(running) = &mut self.node_mut(node).running else {
            return false;
        };

        if running
            .manager
            .as_ref()
            .is_some_and(|manager| manager.is_due(time.now))
        {
            let absent = self.verdicts_for_leader(node);
            if let Some(manager) = self.manager_mut(node) {
                manager.run_leader(time, &absent);
            }
            return true;
        }

        if running.acknowledge_releases(time.now) {
            return true;
        }

        let Some(gossip) = &mut running.gossip else {
            return false;
        };
        let changes = gossip.take_changes();
        if !changes.members && changes.tables.is_empty() {
            return false;
        }

        let members = running.members();
        running.worker.set_members(time.now, members);
        if changes.members {
            self.apply_assignment(node);
        }
        for (network, table) in changes.tables {
            if table == ENDPOINTS {
                self.check_table(node, &network);
            }
        }
        true
    }

    fn check_table(&mut self, node: NodeIndex, network: &overlay_gossip::NetworkId) {
        let Some(gossip) = self.node(node).gossip() else {
            return;
        };
        let records = gossip.records(network, ENDPOINTS);
        let result = self.tables.check(node, network, &records);
        self.check(result);
    }

    fn apply_assignment(&mut self, node: NodeIndex) {
        let now = self.now;
        let left = match &mut self.node_mut(node).running {
            Some(running) => running.apply_assignment(node, now),
            None => return,
        };
        for network in left {
            self.tables.left(node, &network);
        }
        self.update_liveness(node);
    }

    pub(super) fn handle_worker_output(&mut self, node: NodeIndex, output: WorkerOutput) {
        match output {
            WorkerOutput::Dial(ip, session) => {
                if self.reaches_manager(node, ip)
                    && let Some(to) = self.host_at(ip)
                {
                    // TCP, TLS and the greeting take one round trip each.
                    let round_trip =
                        self.net.link.latency * 2 + self.net.queue_round_trip(node, to);
                    let connected = Message::Connected(self.node(node).incarnation(), session);
                    self.enqueue(self.now + round_trip * 3, node, node, connected);

                    let now = self.now;
                    if let Some(running) = self.running_mut(node) {
                        running.worker.extend_dial(now, round_trip * 2);
                    }
                }
            }
            WorkerOutput::SessionFailed => self.check_managers(node),
            WorkerOutput::Send(ip, frame) => {
                if let Some(to) = self.host_at(ip) {
                    self.send(node, to, Message::FromWorker(frame));
                }
            }
            WorkerOutput::SendThrough(ip, frame) => {
                if let Some(to) = self.host_at(ip) {
                    self.send(node, to, Message::Relayed(node, Relayed::FromWorker(frame)));
                }
            }
            WorkerOutput::Assigned => {
                self.check_epoch(node);
                self.apply_assignment(node);
            }
            WorkerOutput::Refused => self.check(Err(Violation::OriginalRefused { node })),
            // Two groups of managers assign addresses independently.
            WorkerOutput::TaskStarted { .. } if !self.is_up_to_date(node) => {}
            WorkerOutput::Publish {
                network,
                task,
                phase,
                value,
            } => self.publish(node, network, task, phase, value),
            WorkerOutput::TaskStarted { task, networks } => {
                let result = self.states.task_started(node, task, &networks);
                self.check(result);
            }
            WorkerOutput::TaskListens { task } => self.states.handovers.task_listens(task),
            WorkerOutput::TaskEnded { task } => self.states.task_ended(task),
            WorkerOutput::Answered(call, answer) => self.handle_answer(node, call, answer),
            WorkerOutput::Removed => {
                self.note(format!("{node} learns that it was removed from the swarm"));
                self.forget_swarm(node);
            }
            WorkerOutput::Note(text) => self.note(text),
        }
    }

    fn publish(
        &mut self,
        node: NodeIndex,
        network: NetworkId,
        task: TaskId,
        phase: Phase,
        value: Bytes,
    ) {
        let now = self.now;
        let Ok(network) = overlay_gossip::NetworkId::new(network.as_str()) else {
            return;
        };
        let Some(gossip) = self.gossip_mut(node) else {
            return;
        };

        // A node that leaves ends its gossip before it has stopped its tasks.
        if gossip.has_left() {
            return;
        }

        let key = RecordKey {
            network: &network,
            table: ENDPOINTS,
            key: task.as_str(),
        };
        let published = gossip.publish(now, key, phase, value);

        // `take_changes` does not report the node's own changes.
        self.check_table(node, &network);
        self.check(published.map_err(|error| Violation::PublishFailed {
            node,
            task,
            reason: error.to_string(),
        }));
    }

    fn handle_manager_output(&mut self, node: NodeIndex, output: ManagerOutput) {
        match output {
            ManagerOutput::Applied { .. }
            | ManagerOutput::Leads { .. }
            | ManagerOutput::Restored { .. }
            | ManagerOutput::GivesUp(_)
            | ManagerOutput::Suspects(_)
                if !self.has_authority(node) => {}
            ManagerOutput::Raft(transmit) => self.send_raft(node, transmit),
            ManagerOutput::Send(to, frame) => self.send_to_worker(node, to, frame),
            ManagerOutput::GivesUp(id) => self.check_down(node, id),
            ManagerOutput::Suspects(id) => self.check_replacement(node, id),
            ManagerOutput::Reply(id, result) if self.is_store_call(id.0) => {
                self.finish_store_write(id, result)
            }
            ManagerOutput::Read(id) if self.is_store_call(id.0) => self.finish_store_read(node, id),
            ManagerOutput::Reply(id, result) => self.handle_result(node, id, result),
            ManagerOutput::Read(id) => self.read_finished(node, id),
            ManagerOutput::Applied {
                index,
                command,
                reply,
                tasks_changed,
            } => {
                let Some(manager) = self.nodes.get(node.index()).and_then(Node::manager) else {
                    return;
                };

                let term = manager.raft().term_of(index).unwrap_or(0);
                let entry = Applied {
                    index,
                    term,
                    command: &command,
                    reply: &reply,
                    tasks_changed,
                };
                let applied = self.states.applied(node, entry, manager.state());
                self.check(applied);
            }
            ManagerOutput::Leads { term } => {
                self.note(format!("{node} leads in term {term}"));
                for other in self.nodes() {
                    self.note_session(node, other);
                }

                let Some(manager) = self.nodes.get(node.index()).and_then(Node::manager) else {
                    return;
                };

                let raft: &Consensus = manager.raft();
                let result = self.states.leader_elected(node, term, |index| {
                    raft.term_of(index).is_some() || raft.snapshot_index() >= index
                });
                self.check(result);
            }
            ManagerOutput::Restored { index } => {
                let restored = self.states.restored(node, index);
                self.check(restored);
            }
            ManagerOutput::LostConnection(to) => {
                let now = self.now;
                if let Some(gossip) = self.gossip_mut(node)
                    && let Ok(name) = to.as_str().parse()
                {
                    gossip.report_lost_connection(now, &name);
                }
            }
            ManagerOutput::Note(text) => self.note(text),
        }
    }

    /// The node that has this address now.
    fn node_at(&self, addr: SocketAddr) -> Option<NodeIndex> {
        let node = self.host_at(addr.ip())?;
        let known = self.nodes.get(node.index())?;
        (known.gossip_addr() == Some(addr)).then_some(node)
    }

    fn handle_gossip_output(&mut self, node: NodeIndex, output: Output) {
        match output {
            Output::Event(_) => {}
            Output::Transmit(Transmit { to, payload }) => {
                if let Some(to) = self.node_at(to)
                    && let Some(from) = self.node(node).gossip_addr()
                {
                    self.send_datagram(node, to, &Message::Datagram { from, payload });
                }
            }
            Output::Action(Action::Dial {
                id,
                to: addr,
                payload,
                reply,
                timeout,
            }) => {
                if let Some(to) = self.host_at(addr.ip()) {
                    let request = DialRequest {
                        id,
                        addr,
                        timeout,
                        payload,
                        reply,
                    };
                    self.dial(node, to, request);
                }
            }
            Output::Action(Action::Reply { id, payload }) => self.reply(node, id, payload),
        }
    }
}
