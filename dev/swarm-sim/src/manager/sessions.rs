//! Transports the leader's sessions with workers.

use std::net::SocketAddr;
use std::time::Instant;

use swarm_state::leader::{AddressHints, Admission, Claim, Input, SessionId, SessionOutput};
use swarm_state::spec::NodeDescription;
use swarm_state::{InstalledVersion, NodeId, Operation, Reply, ReplyValue, Timestamp};

use super::{Manager, ManagerOutput, Purpose, Time};
use crate::message::{Frame, LeaderMessage, WorkerMessage};
use crate::{Mutation, NodeIndex};

/// The connection of a session.
#[derive(Debug)]
pub(super) struct Connection {
    session: SessionId,
    worker: NodeIndex,
    number: u64,
    last_received: Instant,
    registered: bool,
    next_received: u64,
    next_sent: u64,
}

impl Manager {
    pub(crate) fn handle_worker_message(
        &mut self,
        time: Time,
        from: NodeIndex,
        frame: Frame<WorkerMessage>,
    ) {
        let node = from.node_id();
        let number = frame.session;

        if !self.is_ready() {
            let leader = self.other_leader();
            return self.send_control(from, number, LeaderMessage::Redirect(leader));
        }
        if let WorkerMessage::Register(claim) = frame.body {
            if self.state.was_removed(node) && self.mutation != Some(Mutation::RemovalsNotReported)
            {
                return self.send_control(from, number, LeaderMessage::Removed);
            }
            return self.admit(time, from, number, claim);
        }

        let connection = self
            .connections
            .get_mut(&node)
            .filter(|connection| connection.number == number);
        let Some(connection) = connection else {
            return self.send_control(from, number, LeaderMessage::Closed);
        };
        if connection.next_received != frame.sequence {
            return self.close(time.now, node, number);
        }

        connection.next_received += 1;
        connection.last_received = time.now;
        let session = connection.session;
        self.leader.handle_input(time.now, Input::Message(session));

        match frame.body {
            // With slow disks, the registration takes longer than a worker waits for a silent
            // leader.
            WorkerMessage::Heartbeat if !connection.registered => {
                let heartbeat = Frame {
                    session: number,
                    sequence: connection.next_sent,
                    body: LeaderMessage::Heartbeat,
                };
                connection.next_sent += 1;
                self.out
                    .push_back(ManagerOutput::Send(connection.worker, heartbeat));
            }
            WorkerMessage::Register(_) | WorkerMessage::Heartbeat => {}
            WorkerMessage::Released(_) if self.mutation == Some(Mutation::AcksIgnored) => {}
            WorkerMessage::Released(release_seq) => {
                self.leader.handle_input(
                    time.now,
                    Input::Released {
                        session,
                        release_seq,
                    },
                );
            }
            WorkerMessage::Restarting if self.mutation == Some(Mutation::RestartsIgnored) => {}
            WorkerMessage::Restarting => self
                .leader
                .handle_input(time.now, Input::Restarting(session)),
            WorkerMessage::Request(operation) => {
                self.propose(time, *operation, Purpose::Grants(node, number));
            }
            WorkerMessage::Closed => self.close(time.now, node, number),
            WorkerMessage::Statuses(updates) => {
                self.leader
                    .handle_input(time.now, Input::TasksReported(session));
                let operation = Operation::UpdateTaskStatuses { node, updates };
                self.propose(time, operation, Purpose::Statuses(node, number));
            }
        }
    }

    pub(super) fn registered(&mut self, now: Instant, node: NodeId, number: u64, accepted: bool) {
        if !accepted {
            return self.close(now, node, number);
        }
        let connection = self
            .connections
            .get_mut(&node)
            .filter(|connection| connection.number == number);
        if let Some(connection) = connection {
            connection.registered = true;
        }
    }

    /// Answers a request, unless its session has ended.
    pub(super) fn respond(&mut self, node: NodeId, session: u64, reply: Option<Reply>) {
        let connection = self.connections.get_mut(&node);
        let Some(connection) = connection.filter(|connection| connection.number == session) else {
            return;
        };

        let refused = reply.map(|reply| {
            let ReplyValue::Refused(refused) = reply.value else {
                return Vec::new();
            };
            refused
        });
        let frame = Frame {
            session,
            sequence: connection.next_sent,
            body: LeaderMessage::Response(refused),
        };
        connection.next_sent += 1;
        self.out
            .push_back(ManagerOutput::Send(connection.worker, frame));
    }

    /// Ends a session and informs the worker.
    pub(super) fn close(&mut self, now: Instant, node: NodeId, number: u64) {
        if self
            .connections
            .get(&node)
            .is_some_and(|connection| connection.number == number)
            && let Some(connection) = self.connections.remove(&node)
        {
            self.leader
                .handle_input(now, Input::Closed(connection.session));
            self.send_control(connection.worker, number, LeaderMessage::Closed);
        }
    }

    pub(super) fn expire_sessions(&mut self, now: Instant) {
        self.connections.retain(|node, connection| {
            let timeout = self.leader.session_timeout(*node, &self.state);
            let is_expired = connection.last_received + timeout <= now;
            if is_expired {
                self.leader
                    .handle_input(now, Input::Closed(connection.session));
            }
            !is_expired
        });
    }

    pub(super) fn redirect_sessions(&mut self, now: Instant) {
        let leader = self.other_leader();
        for connection in std::mem::take(&mut self.connections).into_values() {
            self.leader
                .handle_input(now, Input::Closed(connection.session));
            self.send_control(
                connection.worker,
                connection.number,
                LeaderMessage::Redirect(leader),
            );
        }
    }

    /// The time of the next heartbeat.
    pub(super) fn next_heartbeat(&self) -> Option<Instant> {
        let registered = self
            .connections
            .values()
            .filter(|connection| connection.registered);
        registered
            .filter_map(|connection| self.leader.next_heartbeat(connection.session))
            .min()
    }

    /// Sends assignments and heartbeats: in all sessions after a change of the state, otherwise in
    /// those with a timeout.
    pub(super) fn serve_sessions(&mut self, now: Instant, all: bool) {
        let mut closed = Vec::new();
        let mut removed = Vec::new();

        for (node, connection) in self
            .connections
            .iter_mut()
            .filter(|(_, connection)| connection.registered)
        {
            let session = connection.session;
            if !all
                && self
                    .leader
                    .next_heartbeat(session)
                    .is_some_and(|at| at > now)
            {
                continue;
            }

            let (assignment, heartbeat) = match self.leader.poll_session(now, session, &self.state)
            {
                SessionOutput::Send {
                    assignment,
                    heartbeat,
                } => (assignment, heartbeat),
                SessionOutput::Removed if self.mutation != Some(Mutation::RemovalsNotReported) => {
                    removed.push((connection.worker, connection.number));
                    continue;
                }
                SessionOutput::Removed | SessionOutput::Close => {
                    closed.push((*node, connection.number));
                    continue;
                }
            };

            let is_lost =
                self.mutation == Some(Mutation::AssignmentsNotUpdated) && connection.next_sent > 0;
            let mut messages = Vec::new();
            if !is_lost {
                messages.extend(assignment.map(LeaderMessage::Assignment));
            }
            if heartbeat {
                messages.push(LeaderMessage::Heartbeat);
            }

            for body in messages {
                let frame = Frame {
                    session: connection.number,
                    sequence: connection.next_sent,
                    body,
                };
                connection.next_sent += 1;
                self.out
                    .push_back(ManagerOutput::Send(connection.worker, frame));
            }
        }

        for (worker, number) in removed {
            self.connections.remove(&worker.node_id());
            self.send_control(worker, number, LeaderMessage::Removed);
        }
        for (node, number) in closed {
            self.close(now, node, number);
        }
    }

    /// The address of the leader, unless that is this manager.
    fn other_leader(&self) -> Option<SocketAddr> {
        let leader = NodeIndex::of_member(self.raft.status().leader?)?;
        let hints = AddressHints {
            recorded: leader.first_manager_addr(),
            gossip: None,
            managers: &[],
        };
        (leader != self.me).then(|| self.address_book.lookup(leader.node_id(), hints))
    }

    fn admit(&mut self, time: Time, from: NodeIndex, number: u64, claim: Claim) {
        if self.mutation == Some(Mutation::ClonesAdmitted) {
            return self.open(time, from, number, claim);
        }

        match self.leader.admit(time.now, claim, &self.state) {
            Admission::Admitted => self.open(time, from, number, claim),
            Admission::Undecided => self.send_control(from, number, LeaderMessage::Undecided),
            Admission::Duplicate { .. } => {
                self.send_control(from, number, LeaderMessage::Duplicate)
            }
        }
    }

    fn open(&mut self, time: Time, from: NodeIndex, number: u64, claim: Claim) {
        let Claim { node, addr, .. } = claim;
        let connection = Connection {
            session: self.leader.open_session(time.now, node),
            worker: from,
            number,
            last_received: time.now,
            registered: false,
            next_received: 1,
            next_sent: 0,
        };
        self.connections.insert(node, connection);

        let description = Box::new(NodeDescription {
            hostname: from.to_string(),
            installed: Some(InstalledVersion::current(Timestamp::default())),
            ..NodeDescription::default()
        });
        let register = Operation::RegisterNode {
            id: node,
            description,
            addr,
            data_path_addr: None,
        };
        self.propose(time, register, Purpose::Register(node, number));
    }

    fn send_control(&mut self, to: NodeIndex, session: u64, body: LeaderMessage) {
        self.out.push_back(ManagerOutput::Send(
            to,
            Frame {
                session,
                sequence: 0,
                body,
            },
        ));
    }
}
