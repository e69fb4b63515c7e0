//! Connects the decisions of [`swarm_state::leader::Leader`] with the simulated manager.

use std::time::Instant;

use overlay_raft::Input as RaftInput;
use rand::RngExt;
use swarm_state::{Operation, ReplyValue, TaskId};
use swarm_state::{
    leader::{Input, Output},
    worker::AbsentMembers,
};

use super::mutations::stop_tasks_early;
use super::{Manager, ManagerOutput, Purpose, Time};
use crate::Mutation;

/// The state of a leader.
#[derive(Debug)]
pub(super) struct Leadership {
    /// The leader acts after this entry is applied. It follows all entries of earlier leaders.
    pub(super) ready_at: Option<u64>,
    /// Whether the leader has begun to act.
    acts: bool,
    /// The time at which the leader has to handle a change of the state.
    pub(super) due: Option<Instant>,
    /// The time at which the sessions have to handle a change of the state.
    pub(super) sessions_due: Option<Instant>,
}

impl Manager {
    /// Whether [`Manager::run_leader`] has to be called now.
    pub(crate) fn is_due(&self, now: Instant) -> bool {
        self.leader_timeout().is_some_and(|at| at <= now)
    }

    pub(super) fn leader_timeout(&self) -> Option<Instant> {
        let leadership = self.leadership.as_ref()?;
        if !self.is_ready() {
            return leadership.due;
        }

        let mut next = None;
        if leadership.acts {
            next = self.leader.poll_timeout();
        }
        [
            leadership.due,
            leadership.sessions_due,
            next,
            self.next_heartbeat(),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// Does what the leader has to do now. `absent` are the verdicts on the other nodes.
    pub(crate) fn run_leader(&mut self, time: Time, absent: &AbsentMembers) {
        let is_ready = self.is_ready();
        let Some(leadership) = &mut self.leadership else {
            return;
        };
        leadership.due = None;
        if !is_ready {
            return;
        }

        let poll_sessions = leadership
            .sessions_due
            .take_if(|due| *due <= time.now)
            .is_some();
        if !leadership.acts {
            leadership.acts = true;
            self.leader.lead(time.now, self.raft.status().term);
        }
        self.expire_sessions(time.now);

        while let Some(output) = self.poll_leader(time) {
            match output {
                Output::ListAbsentMembers => {
                    let members = self.raft_members();
                    self.leader
                        .handle_input(time.now, Input::RaftMembers(members));
                    self.leader
                        .handle_input(time.now, Input::AbsentMembers(absent.clone()));
                }
                Output::ReportLostConnection(node) => {
                    self.out.push_back(ManagerOutput::LostConnection(node));
                }
                Output::RemoveManager(_) if self.mutation == Some(Mutation::DemotionsIgnored) => {
                    self.leader.handle_input(time.now, Input::RemovalFinished);
                }
                Output::RemoveManager(node) => self.remove_member(time, node),
                Output::Propose(operation) => {
                    self.propose_for_leader(time, operation);
                    break;
                }
            }
        }

        self.serve_sessions(time.now, poll_sessions);
    }

    /// Whether all entries that earlier leaders committed are applied.
    pub(crate) fn is_ready(&self) -> bool {
        let ready_at = self
            .leadership
            .as_ref()
            .and_then(|leadership| leadership.ready_at);
        ready_at.is_some_and(|index| self.raft.applied() >= index)
    }

    /// Updates the state after this manager was elected or has lost the leadership. Returns whether
    /// this happened.
    pub(super) fn update_leadership(&mut self, time: Time) -> bool {
        let leads = self.raft.is_leader();
        if leads == self.leadership.is_some() {
            return false;
        }
        if leads {
            let term = self.raft.status().term;
            self.out.push_back(ManagerOutput::Leads { term });
            self.request_barrier(time);
        } else {
            self.leadership = None;
            self.redirect_sessions(time.now);
            self.out.push_back(ManagerOutput::Note(format!(
                "{} has lost the leadership",
                self.me
            )));
        }
        true
    }

    /// Lets the leader act when it has applied everything that earlier leaders have committed.
    pub(super) fn request_barrier(&mut self, time: Time) {
        if self.raft.is_leader() {
            self.leadership = Some(Leadership {
                ready_at: None,
                acts: false,
                due: None,
                sessions_due: None,
            });
            let id = self.proposal(Purpose::Barrier);
            let _ = self.raft.handle_input(time.now, RaftInput::Read { id });
        }
    }

    fn poll_leader(&mut self, time: Time) -> Option<Output> {
        self.leader
            .poll_output(time.now, time.at, &self.state, &mut || {
                TaskId::from_random(self.rng.random())
            })
    }

    fn propose_for_leader(&mut self, time: Time, mut operation: Operation) {
        if let (Operation::Plan { steps }, Some(mutation)) = (&mut operation, self.mutation) {
            stop_tasks_early(&self.state, steps, mutation);
        }

        if let Operation::SetNodeSuspected {
            node,
            is_suspected: true,
        } = operation
        {
            self.out.push_back(ManagerOutput::Suspects(node));
        }
        if let Operation::SetNodeStatus { nodes } = &operation {
            if self.mutation == Some(Mutation::FailuresIgnored) {
                return self
                    .leader
                    .handle_input(time.now, Input::Applied(ReplyValue::Done));
            }

            for update in nodes {
                let host = self
                    .state
                    .node(update.id)
                    .map(|node| node.description.hostname.clone());
                let text = format!(
                    "{}: {} is down: {}",
                    self.me,
                    host.unwrap_or_default(),
                    update.message
                );
                self.out.push_back(ManagerOutput::Note(text));
                if update.message.starts_with("heartbeat failure") {
                    self.out.push_back(ManagerOutput::GivesUp(update.id));
                }
            }
        }

        self.propose(time, operation, Purpose::Leader);
    }
}
