//! The disk of a manager. Writes take time; a power failure loses unfinished ones, and a full or
//! hanging disk finishes none.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use overlay_raft::{
    ApplyError, Input, LogStore, MemberId, MemoryLog, Persist, PersistentState, RestoreError,
    SoleMember, StateMachine,
};
use rand::RngExt;
use swarm_state::epochs::LogPosition;
use swarm_state::object::Epoch;
use swarm_state::{Command, Operation, State, Timestamp};

use super::Manager;
use crate::{Mutation, NodeIndex};

/// How long a disk needs for a write.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum DiskSpeed {
    /// A few milliseconds.
    Fast,
    /// This time. Requests that arrive during a write share the next one.
    Slow(Duration),
    /// No write is finished until the speed changes.
    Hanging,
}

/// The content of a manager's disk.
#[derive(Clone, Debug)]
pub(crate) struct ManagerDisk {
    /// The manager's id in the Raft group.
    pub(super) member: MemberId,
    pub(super) log: MemoryLog,
    /// The content before the first start.
    first: MemoryLog,
}

impl ManagerDisk {
    pub(crate) fn first_manager(me: NodeIndex) -> Self {
        let member = me.member_id(0);
        let context = me.manager_addr().into_bytes();
        let data = Bytes::from(State::new().to_json());
        Self::new(member, PersistentState::bootstrap(member, context, data, 1))
    }

    pub(crate) fn new_manager(member: MemberId) -> Self {
        Self::new(member, PersistentState::empty(member))
    }

    /// Rewrites the log, so that this manager is the only member of its group. Returns where it ended.
    pub(crate) fn continue_alone(
        &mut self,
        me: NodeIndex,
        addr: SocketAddr,
        epoch: Epoch,
        at: Timestamp,
    ) -> LogPosition {
        let operation = Operation::ForceNewCluster {
            node: me.node_id(),
            raft_id: self.member.get(),
            addr,
            epoch,
            rehearsal: None,
        };
        let member = SoleMember {
            id: self.member,
            context: addr.to_string().into_bytes(),
            command: operation.at(at).to_entry().unwrap_or_default().into(),
        };

        member
            .rewrite_log(&mut self.log, Replay(State::new()))
            .expect("the log of a manager contains a state");

        let stored = self.log.load().ok().flatten();
        let snapshot = stored
            .and_then(|stored| stored.snapshot)
            .expect("the log was just rewritten");
        LogPosition {
            term: snapshot.term,
            index: snapshot.index,
        }
    }

    fn new(member: MemberId, state: PersistentState) -> Self {
        let log = MemoryLog::from(state);
        Self {
            member,
            first: log.clone(),
            log,
        }
    }
}

/// Applies a log outside of a manager.
struct Replay(State);

impl StateMachine for Replay {
    fn apply(&mut self, index: u64, command: &[u8]) -> Result<Vec<u8>, ApplyError> {
        let command = Command::from_json(command)
            .map_err(|error| ApplyError::new(index, error.to_string()))?;
        let _ = self.0.apply(index, &command);
        Ok(Vec::new())
    }

    fn snapshot(&self) -> Vec<u8> {
        self.0.to_json()
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
        self.0 =
            State::from_json(snapshot).map_err(|error| RestoreError::new(error.to_string()))?;
        Ok(())
    }
}

impl Manager {
    /// The content of the disk after a power failure. Unfinished writes are lost.
    pub(crate) fn into_disk(mut self) -> ManagerDisk {
        if self.mutation == Some(Mutation::DiskLosesWrites) {
            self.disk.log = self.disk.first.clone();
        }
        self.disk
    }

    /// Whether the disk has no space. Its writes are repeated until it has.
    pub(crate) const fn set_disk_full(&mut self, is_full: bool) {
        self.is_disk_full = is_full;
    }

    pub(crate) const fn set_disk_speed(&mut self, speed: DiskSpeed) {
        self.disk_speed = speed;
    }

    /// Lets the writes that a slow disk has accepted end now.
    pub(crate) fn hurry_writes(&mut self, now: Instant) {
        for (end, _) in &mut self.writes {
            *end = now.min(*end);
        }
    }

    /// The time at which the next write is finished.
    pub(super) fn write_timeout(&self) -> Option<Instant> {
        let is_full = self.is_disk_full && self.mutation != Some(Mutation::FullDiskIgnored);
        if is_full || self.disk_speed == DiskSpeed::Hanging {
            return None;
        }
        self.writes.front().map(|(at, _)| *at)
    }

    pub(super) fn begin_write(&mut self, now: Instant, persist: Persist) {
        let end = match self.disk_speed {
            DiskSpeed::Slow(takes) => self.writes.front().map_or(now, |(at, _)| *at) + takes,
            DiskSpeed::Fast | DiskSpeed::Hanging => {
                now + Duration::from_micros(self.rng.random_range(500..5_000))
            }
        };
        let behind = self.writes.back().map_or(now, |(at, _)| *at);
        if self.mutation == Some(Mutation::ConfirmsBeforeWriting) {
            let _ = self
                .raft
                .handle_input(now, Input::Persisted { id: persist.id });
        }
        self.writes.push_back((behind.max(end), persist));
    }

    pub(super) fn finish_writes(&mut self, now: Instant) {
        let mut batch = Vec::new();
        while self.write_timeout().is_some_and(|at| at <= now) {
            batch.extend(self.writes.pop_front().map(|(_, persist)| persist));
        }
        let Some(last) = batch.last().map(|persist| persist.id) else {
            return;
        };

        if !self.is_disk_full {
            self.disk
                .log
                .save(&batch)
                .expect("a log in memory accepts all writes");
        }
        if self.mutation != Some(Mutation::ConfirmsBeforeWriting) {
            let _ = self.raft.handle_input(now, Input::Persisted { id: last });
        }
    }
}
