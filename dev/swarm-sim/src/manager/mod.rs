//! A manager: a Raft member with its replicated state; the leader also has sessions with workers
//! and runs the reconcilers.

mod disk;
mod leadership;
mod mutations;
mod raft_mutations;
mod requests;
mod sessions;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;
use overlay_raft::{
    Action as RaftAction, Consensus, Event, Input, LogStore, Output, Persist, ProposalId, Transmit,
};
use rand::SeedableRng;
use rand::rngs::StdRng;
use swarm_state::{
    Assignment, Command, NodeId, ObjectKind, Operation, Reply, RequestError, RequestErrorKind,
    State, Timestamp,
};
use swarm_state::{
    leader::{AddressBook, CHANGE_DEBOUNCE, Input as LeaderInput, Leader},
    worker::ManagerState,
};

use crate::message::{Frame, LeaderMessage};
use crate::request_id::{ReadId, RequestId};
use crate::{Config, Mutation, NodeIndex};
pub use disk::DiskSpeed;
pub(crate) use disk::ManagerDisk;
use leadership::Leadership;
pub(crate) use requests::{Request, RequestFailure};
use sessions::Connection;

/// Time for a new manager to get its vote, as in `swarm-node`. Then its join has stalled.
const JOIN_RAFT_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug)]
pub(crate) struct Manager {
    me: NodeIndex,
    raft: Consensus,
    disk: ManagerDisk,
    /// Unfinished writes, with the time of their completion.
    writes: VecDeque<(Instant, Persist)>,
    is_disk_full: bool,
    disk_speed: DiskSpeed,
    /// Whether the last probe is not applied yet.
    awaits_probe: bool,
    /// Whether it was removed from the Raft group or has lost its log.
    is_excluded: bool,
    /// The end of the time for a new member to get its vote.
    join_deadline: Option<Instant>,
    /// Whether it has had no vote at that time.
    is_late: bool,
    state: State,
    pub(crate) address_book: AddressBook,
    leader: Leader,
    leadership: Option<Leadership>,
    /// The connection of each node that has a session.
    connections: BTreeMap<NodeId, Connection>,
    proposals: BTreeMap<ProposalId, Purpose>,
    next_proposal: u64,
    /// Reads that wait until an entry is applied.
    reads: BTreeSet<(u64, ReadId)>,
    last_transfer: Option<Instant>,
    rng: StdRng,
    mutation: Option<Mutation>,
    out: VecDeque<ManagerOutput>,
}

#[derive(Debug)]
pub(crate) enum ManagerOutput {
    Raft(Transmit),
    Send(NodeIndex, Frame<LeaderMessage>),
    Reply(RequestId, Result<Reply, RequestFailure>),
    /// The state can be read.
    Read(ReadId),
    /// Must be handled before the next output, since the state changes with the next entry.
    Applied {
        index: u64,
        command: Bytes,
        reply: Bytes,
        tasks_changed: bool,
    },
    Leads {
        term: u64,
    },
    Restored {
        index: u64,
    },
    /// The connection to a node is lost, which is evidence for the gossip.
    LostConnection(NodeId),
    /// The leader gives up a node that has not left.
    GivesUp(NodeId),
    /// The leader proposes to start replacements for the tasks of this node.
    Suspects(NodeId),
    Note(String),
}

/// The purpose of a proposal.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Purpose {
    Barrier,
    /// A decision of the leader.
    Leader,
    Register(NodeId, u64),
    Statuses(NodeId, u64),
    Grants(NodeId, u64),
    User(RequestId),
    Read(ReadId),
    /// Removes the member that a node was before its request.
    ReplaceMember(RequestId),
    /// Shows that this manager can commit.
    Probe,
    /// Removes a demoted manager, then [`Purpose::UnsetManager`].
    Remove(NodeId),
    UnsetManager,
}

/// The present time, monotonic and as a date.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Time {
    pub(crate) now: Instant,
    pub(crate) at: Timestamp,
}

impl Manager {
    pub(crate) fn new(
        me: NodeIndex,
        mut disk: ManagerDisk,
        config: &Config,
        now: Instant,
        seed: u64,
    ) -> Self {
        let saved = disk
            .log
            .load()
            .ok()
            .flatten()
            .expect("a disk is created with a log");
        let mut raft_config = overlay_raft::Config::new(disk.member);
        raft_config.snapshot_every = config.snapshot_every;
        raft_config.keep_entries = 10;
        let raft =
            Consensus::new(raft_config, saved, now, seed).expect("a log in memory is not damaged");
        let join_deadline =
            (!raft.status().voters.contains(&disk.member)).then(|| now + JOIN_RAFT_TIMEOUT);

        Self {
            me,
            join_deadline,
            is_late: false,
            raft,
            disk,
            writes: VecDeque::new(),
            is_disk_full: false,
            disk_speed: DiskSpeed::Fast,
            awaits_probe: false,
            is_excluded: false,
            state: State::new(),
            address_book: AddressBook::default(),
            leader: Leader::new(me.node_id(), now),
            leadership: None,
            connections: BTreeMap::new(),
            proposals: BTreeMap::new(),
            next_proposal: 1,
            reads: BTreeSet::new(),
            last_transfer: None,
            rng: StdRng::seed_from_u64(seed),
            mutation: config.mutation,
            out: VecDeque::new(),
        }
    }

    pub(crate) const fn state(&self) -> &State {
        &self.state
    }

    pub(crate) const fn raft(&self) -> &Consensus {
        &self.raft
    }

    pub(crate) fn leads(&self) -> bool {
        self.raft.is_leader()
    }

    /// Its view of the Raft group, for the trace.
    pub(crate) fn describe(&self) -> String {
        let status = self.raft.status();
        format!(
            "member {} is {:?} in term {}, has applied {} of {}; members {:?}, voters {:?}; {:?}",
            status.id,
            status.role,
            status.term,
            status.applied,
            status.commit,
            status.members.keys(),
            status.voters,
            self.raft.health(),
        )
    }

    /// This manager as a member of the Raft group.
    pub(crate) fn member_state(&self, assignment: &Assignment) -> ManagerState {
        if self.is_excluded || assignment.excludes_member(&self.state, self.disk.member.get()) {
            ManagerState::Excluded
        } else if self.leads() {
            ManagerState::Leader
        } else if self.is_late && !self.has_vote() {
            ManagerState::JoinStalled
        } else {
            ManagerState::Follower
        }
    }

    fn has_vote(&self) -> bool {
        self.raft.status().voters.contains(&self.disk.member)
    }

    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        [
            self.raft.poll_timeout(),
            self.write_timeout(),
            self.leader_timeout(),
            self.join_deadline,
        ]
        .into_iter()
        .flatten()
        .min()
    }

    pub(crate) fn handle_timeout(&mut self, now: Instant) {
        self.finish_writes(now);
        if self
            .join_deadline
            .take_if(|deadline| *deadline <= now)
            .is_some()
        {
            self.is_late = !self.has_vote();
        }
        if self.raft.poll_timeout().is_some_and(|at| at <= now) {
            self.raft.handle_timeout(now);
        }
    }

    pub(crate) fn receive(&mut self, now: Instant, message: Bytes) {
        let _ = self.raft.handle_input(now, Input::Message(message)); // counted inside
    }

    pub(crate) fn poll_output(&mut self, time: Time) -> Option<ManagerOutput> {
        loop {
            if let Some(output) = self.out.pop_front() {
                return Some(output);
            }
            match self.raft.poll_output() {
                Some(Output::Transmit(transmit)) if self.withholds(&transmit) => {}
                Some(Output::Transmit(transmit)) => return Some(ManagerOutput::Raft(transmit)),
                Some(Output::Event(event)) => self.handle_event(time, &event),
                Some(Output::Action(action)) => self.handle_action(time, action),
                None if self.update_leadership(time) => {}
                None => {
                    self.complete_reads();
                    return self.out.pop_front();
                }
            }
        }
    }

    fn handle_event(&mut self, time: Time, event: &Event) {
        match event {
            Event::ProposalFailed { id, .. } => {
                if let Some(purpose) = self.proposals.remove(id) {
                    self.proposal_failed(time, purpose);
                }
            }
            Event::ReadConfirmed { id, index } => {
                let purpose = self.proposals.remove(id);
                if let Some(Purpose::Read(read)) = purpose {
                    self.reads.insert((*index, read));
                } else if purpose.is_some()
                    && let Some(leadership) = &mut self.leadership
                {
                    leadership.ready_at = Some(*index);
                    leadership.due = Some(time.now);
                }
            }
            Event::Removed | Event::LogLost => self.is_excluded = true,
            Event::LeaderChanged { .. } | Event::SnapshotTooLarge { .. } | _ => {}
        }
    }

    fn handle_action(&mut self, time: Time, action: RaftAction) {
        match action {
            RaftAction::Persist(persist) => self.begin_write(time.now, persist),
            RaftAction::Apply {
                index,
                command,
                proposal,
            } => self.apply(time, index, command, proposal),
            RaftAction::UpdateMembers { proposal, .. } => {
                if let Some(purpose) = proposal.and_then(|id| self.proposals.remove(&id)) {
                    self.proposal_finished(time, purpose, Ok(Reply::default()));
                }
            }
            RaftAction::Restore(snapshot) => {
                self.state =
                    State::from_json(&snapshot.data).expect("snapshots are written by `to_json`");
                self.out.push_back(ManagerOutput::Restored {
                    index: snapshot.index,
                });
            }
            RaftAction::TakeSnapshot { index } => {
                let data = Bytes::from(mutations::snapshot(&self.state, self.mutation));
                let _ = self
                    .raft
                    .handle_input(time.now, Input::SnapshotTaken { index, data });
            }
        }
    }

    fn apply(&mut self, time: Time, index: u64, command: Bytes, proposal: Option<ProposalId>) {
        let result = match Command::from_json(&command) {
            Ok(parsed) if self.mutation == Some(Mutation::LocalClockInApply) => self.state.apply(
                index,
                &Command {
                    at: time.at,
                    ..parsed
                },
            ),
            Ok(parsed) => self.state.apply(index, &parsed),
            Err(error) => Err(RequestError::new(
                RequestErrorKind::Internal,
                error.to_string(),
            )),
        };
        if let Some(mutation) = self.mutation {
            mutations::apply_mutation(&mut self.state, mutation);
        }

        let tasks_changed = result
            .iter()
            .flat_map(|reply| &reply.changes)
            .any(|change| change.kind == ObjectKind::Task);
        let reply = Bytes::from(serde_json::to_vec(&result).unwrap_or_default());
        self.out.push_back(ManagerOutput::Applied {
            index,
            command,
            reply,
            tasks_changed,
        });

        if let Some(leadership) = &mut self.leadership {
            leadership.due = Some(time.now);
            leadership
                .sessions_due
                .get_or_insert(time.now + CHANGE_DEBOUNCE);
        }

        if let Some(purpose) = proposal.and_then(|id| self.proposals.remove(&id)) {
            self.proposal_finished(time, purpose, result);
        }
    }

    fn propose(&mut self, time: Time, operation: Operation, purpose: Purpose) {
        let id = self.proposal(purpose);
        let command = Bytes::from(operation.at(time.at).to_entry().unwrap_or_default());
        let _ = self
            .raft
            .handle_input(time.now, Input::Proposal { id, command });
    }

    fn proposal(&mut self, purpose: Purpose) -> ProposalId {
        let id = ProposalId(self.next_proposal);
        self.next_proposal += 1;
        self.proposals.insert(id, purpose);
        id
    }

    fn proposal_finished(
        &mut self,
        time: Time,
        purpose: Purpose,
        result: Result<Reply, RequestError>,
    ) {
        match purpose {
            Purpose::User(id) => {
                self.out.push_back(ManagerOutput::Reply(
                    id,
                    result.map_err(RequestFailure::Rejected),
                ));
            }
            Purpose::Register(node, session) => {
                self.registered(time.now, node, session, result.is_ok())
            }
            Purpose::Leader => match result {
                Ok(reply) => self
                    .leader
                    .handle_input(time.now, LeaderInput::Applied(reply.value)),
                Err(_) => self.request_barrier(time),
            },
            Purpose::ReplaceMember(id) => {
                self.out
                    .push_back(ManagerOutput::Reply(id, Err(RequestFailure::Unavailable)));
            }
            Purpose::Remove(node) => {
                self.propose(
                    time,
                    Operation::UnsetManager { node },
                    Purpose::UnsetManager,
                );
            }
            Purpose::UnsetManager => self
                .leader
                .handle_input(time.now, LeaderInput::RemovalFinished),
            Purpose::Grants(node, session) => self.respond(node, session, result.ok()),
            Purpose::Probe => self.awaits_probe = false,
            Purpose::Barrier | Purpose::Statuses(..) | Purpose::Read(_) => {}
        }
    }

    fn proposal_failed(&mut self, time: Time, purpose: Purpose) {
        match purpose {
            Purpose::User(id) | Purpose::ReplaceMember(id) => {
                self.out
                    .push_back(ManagerOutput::Reply(id, Err(RequestFailure::Unavailable)));
            }
            Purpose::Remove(_) | Purpose::UnsetManager => {
                self.leader
                    .handle_input(time.now, LeaderInput::RemovalFinished);
            }
            Purpose::Grants(node, session) => self.respond(node, session, None),
            Purpose::Read(_) | Purpose::Probe => {}
            Purpose::Register(node, session) | Purpose::Statuses(node, session) => {
                self.close(time.now, node, session);
            }
            Purpose::Barrier | Purpose::Leader => self.request_barrier(time),
        }
    }
}
