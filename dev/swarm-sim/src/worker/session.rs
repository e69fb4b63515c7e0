//! Transports the worker's side of its session with the leader,
//! [`swarm_state::worker::WorkerSession`].

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use swarm_state::Timestamp;
use swarm_state::{
    leader::Claim,
    worker::{AssignmentSource, GossipMember, Report, Reports, WorkerInput},
};

use super::{Worker, WorkerOutput};
use crate::Mutation;
use crate::manager::Time;
use crate::message::{Frame, LeaderMessage, WorkerMessage};

/// The connection of the session.
#[derive(Debug)]
pub(super) struct Connection {
    manager: IpAddr,
    number: u64,
    /// When the attempt to connect fails; `None` once the manager has answered.
    dial_deadline: Option<Instant>,
    next_sent: u64,
    next_received: u64,
}

impl Worker {
    /// Connects to a manager if the session needs one, and sends all reports.
    pub(super) fn maintain_session(&mut self, now: Instant) {
        if self.has_left {
            return;
        }

        if self.dial_deadline().is_some_and(|deadline| deadline <= now) {
            self.session.handle_input(now, WorkerInput::Closed);
        }

        if let Some(manager) = self.session.poll_dial(now).map(|addr| addr.ip()) {
            if self.connection.is_some() {
                self.out.push_back(WorkerOutput::SessionFailed);
            }

            let timeout = self.session.dial_timeout(now).unwrap_or(DIAL_TIMEOUT);
            self.sessions += 1;
            self.is_registered = false;
            self.drive_attachments(now);
            self.connection = Some(Connection {
                manager,
                number: self.sessions,
                dial_deadline: Some(now + timeout),
                next_sent: 0,
                next_received: 0,
            });
            self.out
                .push_back(WorkerOutput::Dial(manager, self.sessions));
        }

        let reports = Reports {
            tasks: &self.statuses,
            release_seq: self.release_seq,
            routes: None,
        };
        let mut messages = Vec::new();
        while let Some(report) = self.session.poll_report(now, &reports) {
            messages.push(match report {
                Report::Register(_) if self.mutation == Some(Mutation::OldAddressReported) => {
                    WorkerMessage::Register(self.claim(self.me.ip()))
                }
                Report::Register(_) => WorkerMessage::Register(self.claim(self.ip)),
                Report::Statuses(updates) => WorkerMessage::Statuses(updates),
                Report::Released(release_seq) => WorkerMessage::Released(release_seq),
                Report::Routes(_) | Report::Heartbeat => WorkerMessage::Heartbeat,
            });
        }

        for message in messages {
            self.send(message);
        }
    }

    /// The manager has answered [`WorkerOutput::Dial`].
    pub(crate) fn handle_connected(&mut self, now: Instant, session: u64) {
        if let Some(connection) = &mut self.connection
            && connection.number == session
        {
            connection.dial_deadline = None;
            self.session.handle_input(now, WorkerInput::Connected);
            self.maintain_session(now);
        }
    }

    /// The end of the present attempt to connect.
    pub(super) fn dial_deadline(&self) -> Option<Instant> {
        self.session.manager()?;
        self.connection.as_ref()?.dial_deadline
    }

    /// The manager's host has accepted the connection, after which the default timeout applies to each
    /// further step of the handshake.
    pub(crate) fn extend_dial(&mut self, now: Instant, time: Duration) {
        if self.session.dial_timeout(now).is_none()
            && let Some(connection) = &mut self.connection
        {
            connection.dial_deadline = Some(now + DIAL_TIMEOUT + time);
        }
    }

    pub(crate) fn set_round_trips(&mut self, round_trips: BTreeMap<IpAddr, Duration>) {
        self.session.set_round_trips(round_trips);
    }

    /// Sets the members of the gossip.
    pub(crate) fn set_members(&mut self, now: Instant, members: Vec<GossipMember>) {
        self.session.set_members(now, members);
    }

    pub(crate) fn handle_leader_message(
        &mut self,
        now: Instant,
        at: Timestamp,
        frame: Frame<LeaderMessage>,
    ) {
        let Some(connection) = &mut self.connection else {
            return;
        };
        if connection.number != frame.session || self.session.manager().is_none() {
            return;
        }

        let input = match &frame.body {
            LeaderMessage::Redirect(leader) => WorkerInput::Redirected(*leader),
            LeaderMessage::Closed | LeaderMessage::Duplicate => WorkerInput::Closed,
            LeaderMessage::Undecided => WorkerInput::Undecided,
            LeaderMessage::Removed => WorkerInput::Removed,
            LeaderMessage::Assignment(_)
            | LeaderMessage::Heartbeat
            | LeaderMessage::Response(_)
                if frame.sequence != connection.next_received =>
            {
                WorkerInput::Closed
            }
            LeaderMessage::Assignment(_)
            | LeaderMessage::Heartbeat
            | LeaderMessage::Response(_) => WorkerInput::Received,
        };

        connection.next_received += 1;
        self.session.handle_input(now, input);
        if input == WorkerInput::Removed {
            self.out.push_back(WorkerOutput::Removed);
        }
        if matches!(frame.body, LeaderMessage::Duplicate) {
            self.out.push_back(WorkerOutput::Refused);
        }

        if let LeaderMessage::Response(refused) = &frame.body
            && input == WorkerInput::Received
        {
            self.handle_grant_response(now, refused.clone());
        }
        if let LeaderMessage::Assignment(update) = frame.body
            && input == WorkerInput::Received
            && let Some(assignment) = update.apply(self.assignment())
        {
            self.is_registered = true;
            self.session.set_assignment(&assignment);
            self.assign(Time { now, at }, assignment, AssignmentSource::Leader);
            self.maintain_session(now);
        }
        self.drive_attachments(now);
    }

    /// Informs the leader that the daemon will start again.
    pub(crate) fn announce_restart(&mut self) {
        self.send(WorkerMessage::Restarting);
    }

    /// Closes the connection, as the host does at the end of the daemon.
    pub(crate) fn end_session(&mut self) {
        self.send(WorkerMessage::Closed);
    }

    /// The node no longer uses any address that was released up to `release_seq`.
    pub(crate) fn acknowledge_releases(&mut self, now: Instant, release_seq: u64) {
        self.release_seq = release_seq;
        self.maintain_session(now);
    }

    /// The release sequence that the node has to acknowledge, if any.
    pub(crate) fn pending_release_seq(&self) -> Option<u64> {
        let release_seq = self.assignment()?.release_seq?;
        (release_seq > self.release_seq).then_some(release_seq)
    }

    /// Whether this is the number of the present session.
    pub(crate) fn has_session(&self, number: u64) -> bool {
        self.connection
            .as_ref()
            .is_some_and(|connection| connection.number == number)
    }

    fn claim(&self, addr: IpAddr) -> Claim {
        Claim {
            node: self.me.node_id(),
            addr,
            moved: self.disk.moved,
        }
    }

    pub(super) fn send(&mut self, mut body: WorkerMessage) {
        if self.session.manager().is_none() || self.dial_deadline().is_some() {
            return;
        }
        let Some(connection) = &mut self.connection else {
            return;
        };

        if let WorkerMessage::Statuses(updates) = &mut body
            && self.mutation == Some(Mutation::StatesNotRepeated)
        {
            updates.retain(|update| {
                self.reported
                    .insert(update.task, update.status.clone())
                    .as_ref()
                    != Some(&update.status)
            });
        }

        let frame = Frame {
            session: connection.number,
            sequence: connection.next_sent,
            body,
        };
        connection.next_sent += 1;
        self.out.push_back(if self.session.is_relayed() {
            WorkerOutput::SendThrough(connection.manager, frame)
        } else {
            WorkerOutput::Send(connection.manager, frame)
        });
    }
}

/// As in `swarm-node`.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
